// Caches the encoded form of each `Set` and `Map` that several sockets have in `socket.data`, or that cannot be saved.
// Without the cache, a room with 100 players would be encoded for each event, at 20 times the event's own cost.
"use strict";

/** @import { Collection, EncodedCollection } from "./typed-values" */

/**
 * Identifies a synchronous loop of saves. No handler runs during it, so one encoding is exact for all its sockets.
 * @typedef {symbol} Pass
 */

/**
 * @typedef {object} Entry
 * @property {string} firstSocket
 * @property {boolean} isShared
 * @property {{ encoded: EncodedCollection, size: number, epoch: number, pass?: Pass }} [cached]
 */

class SharedCollections {
  /** @type {WeakMap<Collection, Entry>} */
  entries = new WeakMap();
  epoch = 0;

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
  #socketId;
  #pass;

  /**
   * @param {SharedCollections} cache
   * @param {string} socketId
   * @param {Pass} [pass] nothing if the save may lag
   */
  constructor(cache, socketId, pass) {
    this.#cache = cache;
    this.#socketId = socketId;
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
    const { entries, epoch } = this.#cache;
    let entry = entries.get(collection);
    if (!entry) entries.set(collection, (entry = { firstSocket: this.#socketId, isShared: false }));
    entry.isShared ||= entry.firstSocket !== this.#socketId;
    let encoded = this.#reuse(entry, collection.size);
    if (!encoded) {
      encoded = encode();
      const isKept = entry.isShared || !encoded.json;
      entry.cached = isKept ? { encoded, size: collection.size, epoch, pass: this.#pass } : undefined;
    }
    if (entry.cached) this.hasCached = true;
    if (entry.isShared && encoded.json) this.sharedCount += 1;
    return encoded;
  }

  /**
   * @param {Entry} entry
   * @param {number} size of the collection now
   */
  #reuse({ cached, isShared }, size) {
    if (!cached) return undefined;
    if (this.#pass) return cached.pass === this.#pass ? cached.encoded : undefined;
    if (cached.epoch !== this.#cache.epoch || (!isShared && size < cached.size)) return undefined;
    this.isLagging = true;
    return cached.encoded;
  }
}

module.exports = { CacheLookup, SharedCollections };
