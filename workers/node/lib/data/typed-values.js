// Describes the values of `socket.data` that JSON would change, and restores them from that description.
"use strict";

const { isBoxedPrimitive, isDate, isMap, isSet } = require("node:util").types;

/**
 * The place of a value in the JSON, its type, and what the JSON lacks. For a `Set` or a `Map`, that is an array of its
 * items, and the notes for this array. The type "missing" removes the value.
 * @typedef {[path: (string | number)[], type: string, contents?: any, notes?: TypeNote[]]} TypeNote
 */

/**
 * A `TypeNote` as JSON text, so that sockets can share the costly part.
 * @typedef {{ path: TypeNote[0], type: string, json: string, bytes: number }} EncodedNote
 */

/**
 * @typedef {Set<unknown> | Map<unknown, unknown>} Collection
 * @typedef {object} EncodedCollection
 * @property {string} json the last elements of its `TypeNote`, or "" if it cannot be saved
 * @property {number} bytes
 * @property {string} [className] the first class whose methods are lost
 */

const MISSING = "missing";
/** `isPlain` has no check for cycles, and leaves deeper values to `Encoder`. */
const MAX_PLAIN_DEPTH = 32;
/** `Encoder` skips plain values down to this depth. A check at each depth would walk a value many times. */
const MAX_SKIP_DEPTH = 2;
/** A note takes at least this much, besides its path. */
const NOTE_BYTES = 10;
/** Ends a walk. This is no `Error`, because a stack trace for each event would be expensive. */
const UNSAVABLE = Symbol("unsavable");

/**
 * Whether JSON returns the object as it is. This runs for each event, so it allocates nothing.
 * @param {any} object
 * @returns {boolean}
 */
function isPlain(object, depth = 0) {
  if (depth > MAX_PLAIN_DEPTH) return false;
  if (Array.isArray(object)) {
    for (let index = 0; index < object.length; index += 1) if (!isPlainItem(object[index], depth)) return false;
    return true;
  }
  if (object.constructor !== Object && !isLiteral(object)) return false;
  for (const key in object) if (!isPlainItem(object[key], depth)) return false;
  return true;
}

/** @type {(item: unknown, depth: number) => boolean} */
function isPlainItem(item, depth) {
  if (typeof item === "object") return item === null || isPlain(item, depth + 1);
  return typeof item === "number" ? Number.isFinite(item) : typeof item !== "bigint";
}

/**
 * Also true for an object of another realm, as in Jest.
 * @param {object} value
 */
function isLiteral(value) {
  const prototype = Object.getPrototypeOf(value);
  return prototype === null || Object.getPrototypeOf(prototype) === null;
}

/** @param {object} value */
const classOf = (value) =>
  Array.isArray(value) || isLiteral(value) ? undefined : String(value.constructor?.name || "a class");

/**
 * @param {TypeNote[0]} path
 * @param {string} type
 * @param {string} [contents] the further elements as JSON
 * @returns {EncodedNote}
 */
function encodeNote(path, type, contents = "", contentBytes = Buffer.byteLength(contents)) {
  const head = `${JSON.stringify([path, type]).slice(0, -1)}${contents ? "," : ""}`;
  return { path, type, json: `${head}${contents}]`, bytes: Buffer.byteLength(head) + contentBytes + 1 };
}

/** @param {EncodedNote[]} notes */
const joinNotes = (notes) => `[${notes.map(({ json }) => json).join()}]`;

/** Turns one value into what `JSON.stringify` would write, and notes what that loses. */
class Encoder {
  /** @type {EncodedNote[]} */
  notes = [];
  /** @type {string | undefined} the first class whose methods are lost */
  className;
  /** Whether `notes` lacks a value, because the notes would not fit. */
  hasLostNotes = false;
  /** @type {(string | number)[]} */
  #path = [];
  /** @type {Set<object>} */
  #ancestors;
  /** For the notes: their paths, and the contents of collections. The walk charges less than their real size. */
  #bytesLeft;
  #isInCollection = false;
  #maxBytes;
  #cache;

  /**
   * @param {number} maxBytes of the notes
   * @param {import("./shared-collections").CacheLookup} [cache]
   * @param {Set<object>} [ancestors] of the value
   */
  constructor(maxBytes, cache, ancestors = new Set()) {
    this.#ancestors = ancestors;
    this.#maxBytes = maxBytes;
    this.#cache = cache;
    this.#bytesLeft = maxBytes;
  }

  /**
   * Throws for a timer, a cycle, and the exception of a getter or of `toJSON`.
   * @param {any} value
   * @param {string | number} key
   * @returns {unknown}
   */
  encode(value, key) {
    if (typeof key === "string" && value !== undefined && !isLostInArray(value)) this.#charge(key.length + 3);
    this.#path.push(key);
    const json = typeof value === "object" && value !== null ? this.#object(value, key) : this.#primitive(value);
    this.#path.pop();
    return json;
  }

  /** @param {any} value */
  #primitive(value) {
    this.#charge(typeof value === "string" ? value.length + 2 : 1);
    if (typeof value === "number" && !Number.isFinite(value)) this.#note("Number", String(value));
    // JSON would write `null`.
    if (value === undefined && this.#isInCollection && typeof this.#path.at(-1) === "number") this.#note("undefined");
    if (typeof value === "function") return value.toJSON?.();
    if (typeof value !== "bigint") return value;
    this.#note("BigInt", String(value));
    // Applications add this method, because `JSON.stringify` throws without it.
    return /** @type {any} */ (value).toJSON?.() ?? String(value);
  }

  /**
   * @param {any} value
   * @param {string | number} key
   */
  #object(value, key) {
    if (!this.#isInCollection && this.#path.length <= MAX_SKIP_DEPTH && !value.toJSON && isPlain(value)) return value;
    this.#charge(ArrayBuffer.isView(value) ? value.byteLength : 2);
    const className = classOf(value);
    const type = className && typeOf(value);
    if (type !== className) this.className ??= className;
    if (type === "Timer" || this.#ancestors.has(value)) throw UNSAVABLE;
    if (type === "Set" || type === "Map") this.#collection(value, type);
    else if (type === "Date") this.#note(type, value.getTime());
    else if (type === "Buffer") this.#note(type);
    if (type) return value;

    const json = typeof value.toJSON === "function" ? value.toJSON(String(key)) : value;
    if (typeof json !== "object" || json === null || isBoxedPrimitive(json)) return json;
    this.#ancestors.add(value);
    /** @type {any} without a prototype, so that `__proto__` is an ordinary key */
    const copy = Array.isArray(json) ? [] : Object.create(null);
    for (const name of Array.isArray(json) ? json.keys() : Object.keys(json))
      copy[name] = this.encode(json[name], name);
    this.#ancestors.delete(value);
    return copy;
  }

  /**
   * JSON has none of the items. So an item that cannot be saved costs only its collection.
   * @param {Collection} collection
   * @param {"Set" | "Map"} type
   */
  #collection(collection, type) {
    if (!this.#chargePath()) return;
    const encode = () => this.#encodeItems(collection, type);
    const { json, bytes, className } = this.#cache ? this.#cache.get(collection, encode) : encode();
    this.className ??= className;
    if (json && bytes <= this.#bytesLeft) {
      this.#bytesLeft -= bytes;
      this.notes.push(encodeNote([...this.#path], type, json, bytes));
      return;
    }
    if (this.#isInCollection) throw UNSAVABLE;
    // The next collection of this key needs at least its note "missing".
    this.#bytesLeft -= Math.min(bytes, Math.ceil(this.#bytesLeft / 2));
    this.notes.push(encodeNote([...this.#path], MISSING));
  }

  /**
   * The result does not depend on the collection's place, so other sockets can use it.
   * @param {Collection} collection
   * @param {"Set" | "Map"} type
   * @returns {EncodedCollection}
   */
  #encodeItems(collection, type) {
    // A failure leaves entries behind. Inside another collection, it also ends that walk, so no copy is needed.
    const ancestors = this.#isInCollection ? this.#ancestors : new Set(this.#ancestors);
    const inner = new Encoder(this.#maxBytes, this.#cache, ancestors.add(collection));
    inner.#isInCollection = true;
    try {
      inner.#charge(collection.size);
      /** @type {unknown[]} */
      const items = [];
      for (const item of /** @type {Iterable<any>} */ (collection)) {
        if (type === "Map" ? item.some(isLostInArray) : isLostInArray(item)) throw UNSAVABLE;
        items.push(inner.encode(item, items.length));
      }
      ancestors.delete(collection);
      const json = JSON.stringify(items) + (inner.notes.length > 0 ? `,${joinNotes(inner.notes)}` : "");
      const bytes = Buffer.byteLength(json);
      return { json: bytes <= this.#maxBytes ? json : "", bytes, className: inner.className };
    } catch {
      return { json: "", bytes: this.#maxBytes - inner.#bytesLeft, className: inner.className };
    }
  }

  /** Returns whether a further note may fit. Without this limit, a client's input could cost quadratic time. */
  #chargePath() {
    if (this.#bytesLeft <= 0) {
      if (this.#isInCollection) throw UNSAVABLE;
      this.hasLostNotes = true;
      return false;
    }
    this.#bytesLeft -= this.#path.join().length + NOTE_BYTES;
    return true;
  }

  /** @param {number} bytes */
  #charge(bytes) {
    if (this.#isInCollection && (this.#bytesLeft -= bytes) < 0) throw UNSAVABLE;
  }

  /**
   * @param {string} type
   * @param {unknown} [contents]
   */
  #note(type, contents) {
    if (!this.#chargePath()) return;
    this.notes.push(encodeNote([...this.#path], type, JSON.stringify(contents)));
  }
}

/** @param {unknown} item JSON would write `null` for these, and a handler would then call `null` */
const isLostInArray = (item) => typeof item === "function" || typeof item === "symbol";

/** @param {any} value an instance of a class */
function typeOf(value) {
  if (isDate(value)) return "Date";
  // A program that adds `toJSON` to a collection expects its result after a recovery.
  if (isSet(value) && !("toJSON" in value)) return "Set";
  if (isMap(value) && !("toJSON" in value)) return "Map";
  if (Buffer.isBuffer(value)) return "Buffer";
  return isTimer(value) ? "Timer" : undefined;
}

/** @param {any} value */
const isTimer = (value) => typeof value?.hasRef === "function" && "_destroyed" in value;

/**
 * Each returns nothing if the note does not fit the JSON at its place.
 * @type {Record<string, (json: any, contents: any) => unknown>}
 */
const RESTORERS = {
  Set: (_, items) => (Array.isArray(items) ? new Set(items) : undefined),
  Map: (_, pairs) => (Array.isArray(pairs) ? new Map(pairs) : undefined),
  Date: (_, time) => new Date(typeof time === "number" ? time : NaN),
  Buffer: (json) => (Array.isArray(json?.data) ? Buffer.from(json.data) : undefined),
  BigInt: (_, digits) => (typeof digits === "string" ? BigInt(digits) : undefined),
  Number: (json, name) => (json === null && typeof name === "string" ? Number(name) : undefined),
};

/**
 * Applications copy the input of clients into `socket.data`, so anything can stand in place of the notes.
 * @param {object} json is changed, and shares values with the notes afterwards
 * @param {unknown} notes
 */
function restoreTypes(json, notes) {
  if (!Array.isArray(notes)) return;
  for (const note of notes) {
    try {
      restoreValue(json, note);
    } catch {
      // The note is malformed, so the value stays JSON.
    }
  }
}

/**
 * @param {object} json
 * @param {TypeNote} note
 */
function restoreValue(json, [path, type, contents, notes]) {
  /** @type {any} */
  let [owner, value] = [undefined, json];
  for (const key of path) {
    if (typeof key === "object" || key === "__proto__" || classOf(value) || !Object.hasOwn(value, key)) return;
    if (Array.isArray(value) && typeof key !== "number") return;
    [owner, value] = [value, value[key]];
  }
  const key = path[path.length - 1];
  if (type === MISSING) return void delete owner[key];
  if (type === "undefined" && value === null) return void (owner[key] = undefined);
  if (Array.isArray(contents)) restoreTypes(contents, notes);
  const restored = Object.hasOwn(RESTORERS, type) ? RESTORERS[type](value, contents) : undefined;
  if (restored !== undefined) owner[key] = restored;
}

module.exports = { Encoder, MISSING, classOf, encodeNote, isPlain, joinNotes, restoreTypes };
