// Caches the encoded form of each large `Set` and `Map` that several sockets have in `socket.data`, or that cannot be saved.
// Without the cache, a room with 100 players would be encoded for each event, at 20 times the event's own cost.
"use strict";

/** @import { Collection, EncodedCollection } from "./typed-values" */

/** A collection up to this size is encoded for each event, so that a crash loses none of its acknowledged changes. */
const MAX_EXACT_BYTES = 1024;

/**
 * Identifies a synchronous loop of saves. No handler runs during it, so one encoding is exact for all its sockets.
 * @typedef {symbol} Pass
 */

/**
 * @typedef {[collection: Collection, size: number][]} Sizes of a collection and of those inside it, when it was encoded
 * @typedef {{ encoded: EncodedCollection, sizes: Sizes, epoch: number, pass?: Pass }} Cached
 */

/**
 * @typedef {object} Entry
 * @property {number} lastSocket that has saved the collection
 * @property {number} [otherSocket] the one before that
 * @property {Cached} [cached]
 */

class SharedCollections {
  /** @type {WeakMap<Collection, Entry>} */
  entries = new WeakMap();
  epoch = 0;

  /** @param {(socket: number) => boolean} [isOpen] an ended socket shares nothing, as after the reload of a page */
  constructor(isOpen = () => true) {
    this.isOpen = isOpen;
  }

  expire() {
    this.epoch += 1;
  }
}

/** The use of the cache by one save of one socket. */
class CacheLookup {
  /** Whether the data has a collection that the cache holds. */
  hasCached = false;
  /** Whether the save has used an encoding that may be old. The socket then needs another save. */
  isLagging = false;
  /** How many shared collections the save has met. */
  sharedCount = 0;
  #cache;
  #socket;
  #pass;
  /** @type {Sizes | undefined} of the collection that is being encoded */
  #sizes;

  /**
   * @param {SharedCollections} cache
   * @param {number} socket
   * @param {Pass} [pass] nothing if the save may lag
   */
  constructor(cache, socket, pass) {
    this.#cache = cache;
    this.#socket = socket;
    this.#pass = pass;
  }

  get mayLag() {
    return !this.#pass;
  }

  /**
   * @param {Collection} collection
   * @param {() => EncodedCollection} encode
   */
  get(collection, encode) {
    const entry = this.#noteUse(collection);
    const isShared = entry.otherSocket !== undefined && this.#cache.isOpen(entry.otherSocket);
    let { cached } = entry;
    if (cached && this.#mayReuse(cached, isShared)) this.isLagging ||= this.mayLag;
    else cached = this.#encode(collection, encode);
    const { encoded, sizes } = cached;
    entry.cached = isShared || !encoded.json ? cached : undefined;
    if (this.#sizes) for (const size of sizes) this.#sizes.push(size);
    if (entry.cached) this.hasCached = true;
    if (isShared && encoded.json) this.sharedCount += 1;
    return encoded;
  }

  /** @param {Collection} collection */
  #noteUse(collection) {
    const { entries } = this.#cache;
    let entry = entries.get(collection);
    if (!entry) entries.set(collection, (entry = { lastSocket: this.#socket }));
    if (entry.lastSocket !== this.#socket) entry.otherSocket = entry.lastSocket;
    entry.lastSocket = this.#socket;
    return entry;
  }

  /**
   * @param {Collection} collection
   * @param {() => EncodedCollection} encode calls `get` for each collection inside
   * @returns {Cached}
   */
  #encode(collection, encode) {
    const outerSizes = this.#sizes;
    /** @type {Sizes} */
    const sizes = (this.#sizes = [[collection, collection.size]]);
    const encoded = encode();
    this.#sizes = outerSizes;
    return { encoded, sizes, epoch: this.#cache.epoch, pass: this.#pass };
  }

  /**
   * @param {Cached} cached
   * @param {boolean} isShared
   */
  #mayReuse({ encoded, sizes, epoch, pass }, isShared) {
    if (this.#pass) return pass === this.#pass;
    if (epoch !== this.#cache.epoch || encoded.bytes <= MAX_EXACT_BYTES) return false;
    // More items do not make a collection savable.
    if (!encoded.json) return sizes.every(([collection, size]) => collection.size >= size);
    return isShared && sizes.every(([collection, size]) => collection.size === size);
  }
}

exports.CacheLookup = CacheLookup;
exports.SharedCollections = SharedCollections;
