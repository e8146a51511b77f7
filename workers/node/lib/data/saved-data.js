// The nodes' copy of `socket.data`, and the notes that this package keeps in it for other workers.
"use strict";

const { checkRoot, encodeField, fitTypes, textOf } = require("./data-fields");
const { isPlain, restoreTypes } = require("./typed-values");
const { warnOnce } = require("../warnings");

/** @import { Field } from "./data-fields" */
/** @import { CacheLookup } from "./shared-collections" */

const NOTES_KEY = "$flotilla";
/** The bytes that the note `types` needs besides its items, if it is the only note. */
const TYPES_BYTES = `"${NOTES_KEY}":{"types":[]},`.length;

/**
 * @typedef {object} Notes
 * @property {object} [handshake] the fields of the handshake that middleware or `connection` handlers have changed
 * @property {string} [connection] the connection on which a worker has served the socket
 * @property {boolean} [isConnecting] whether the first run of the `connection` handlers is unfinished
 * @property {boolean} [isPartial] whether only the socket's worker has the whole data and handshake, so that a fetch must ask it
 * @property {unknown} [types] a list of `TypeNote`, for the values that JSON has changed
 */

/**
 * Removes the notes from the `data` that a node has sent.
 * @param {any} data
 * @returns {Notes | undefined}
 */
function takeNotes(data) {
  const notes = data?.[NOTES_KEY];
  if (notes) delete data[NOTES_KEY];
  return notes;
}

class SavedData {
  /** Whether the last `update` has found data that cannot be saved. */
  isOutdated = false;
  /** The last `data` that could be saved, as JSON text. */
  #text;
  /** The note `types` for that text as JSON, or "". */
  #types;
  /** @type {Notes | undefined} all but `types` */
  #notes;
  #hasNewNotes = false;
  /** Whether the costly encoding key by key has exceeded the limit. Only exact saves then repeat it. */
  isOversized = false;
  #rules;
  #needsTypes;

  /**
   * Restores the types of the values in `data`.
   * @param {object} data as the node has it, without the notes
   * @param {import("./data-fields").DataRules} rules
   * @param {unknown} [types] the note
   * @param {boolean} [needsTypes] false if no worker will restore the data, so that only its JSON is read
   */
  constructor(data, rules, types, needsTypes = true) {
    this.#text = JSON.stringify(data);
    this.#types = Array.isArray(types) ? JSON.stringify(types) : "";
    this.#rules = rules;
    this.#needsTypes = needsTypes;
    restoreTypes(data, types);
  }

  /** @param {Notes} notes */
  addNotes(notes) {
    this.#notes = { ...this.#notes, ...notes };
    this.#hasNewNotes = true;
  }

  /**
   * @param {unknown} data
   * @param {CacheLookup} [cache]
   * @returns {string | undefined} the text for the node, if it or `isOutdated` has changed
   */
  update(data, cache) {
    if (this.isOversized && cache?.mayLag && !this.#hasNewNotes) {
      cache.isLagging = true;
      return undefined;
    }
    this.isOversized = false;
    const wasOutdated = this.isOutdated;
    const oldText = this.#text;
    const oldTypes = this.#types;
    this.isOutdated = false;
    try {
      this.#encode(data ?? {}, cache);
    } catch (error) {
      this.#keepLast("data: JSON", `Keep only JSON in it: ${error}`);
    }
    const mustReport = this.#hasNewNotes || this.isOutdated !== wasOutdated;
    if (this.#text === oldText && this.#types === oldTypes && !mustReport) return undefined;
    this.#hasNewNotes = false;
    return this.isOutdated ? this.#outdatedText() : this.#withNotes(this.#text, this.#types);
  }

  /** Keeps the last saved value for readers that do not ask the worker of the socket. */
  #outdatedText() {
    const notes = { connection: this.#notes?.connection, isPartial: true };
    const text = JSON.stringify({ [NOTES_KEY]: notes, ...JSON.parse(this.#text) });
    return isWithin(text, this.#rules.maxDataBytes) ? text : JSON.stringify({ [NOTES_KEY]: notes });
  }

  /**
   * The data and the changes of the handshake as JSON text, without a limit.
   * @param {any} data
   */
  fullText(data) {
    const handshake = this.#notes?.handshake;
    try {
      return JSON.stringify({ data, handshake });
    } catch {
      const fields = typeof data === "object" ? this.#encodeFields(data) : [];
      return `{"data":${textOf(fields)},"handshake":${JSON.stringify(handshake ?? {})}}`;
    }
  }

  /**
   * Sets `#text` and `#types`, or else `isOutdated`.
   * @param {any} data
   * @param {CacheLookup} [cache]
   */
  #encode(data, cache) {
    const json = typeof data.toJSON === "function" ? data.toJSON("") : data;
    if (typeof json !== "object" || json === null || Array.isArray(json))
      return this.#keepLast("data: type", "It must be an object");
    const plain = json === data ? plainText(data, this.#needsTypes) : undefined;
    if (plain !== undefined) {
      if (plain !== this.#text && !this.#fits(plain)) return;
      this.#text = plain;
      this.#types = "";
      return;
    }
    checkRoot(data, this.#rules);
    const fields = this.#encodeFields(json, cache);
    const text = textOf(fields);
    this.isOversized = !this.#fits(text);
    if (this.isOversized) return;
    const fitted = this.#needsTypes ? this.#fitTypes(fields, text) : { fields, types: "" };
    this.#text = fitted.fields === fields ? text : textOf(fitted.fields);
    this.#types = fitted.types;
  }

  /**
   * @param {Field[]} fields
   * @param {string} text their JSON
   */
  #fitTypes(fields, text) {
    const bytes = Buffer.byteLength(this.#withNotes(text, ""));
    return fitTypes(fields, this.#rules.maxDataBytes - bytes - TYPES_BYTES);
  }

  /**
   * @param {object} data
   * @param {CacheLookup} [cache]
   */
  #encodeFields(data, cache) {
    const fields = [];
    for (const key of Object.keys(data)) {
      // A client's input must not pass for the notes of this package.
      const field = key === NOTES_KEY ? undefined : encodeField(data, key, this.#rules, this.#needsTypes, cache);
      if (field) fields.push(field);
    }
    return fields;
  }

  /** @param {string} text */
  #fits(text) {
    const { maxDataBytes } = this.#rules;
    if (isWithin(text, maxDataBytes)) return true;
    const bytes = Buffer.byteLength(text);
    this.#keepLast("data: size", `It has ${bytes} bytes, and gateway.max_data_bytes is ${maxDataBytes}`);
    return false;
  }

  /**
   * @param {string} kind
   * @param {string} reason
   */
  #keepLast(kind, reason) {
    if (this.#needsTypes)
      warnOnce(kind, `socket.data is not saved, so a recovery or a handover gives the client a new socket. ${reason}`);
    this.isOutdated = true;
  }

  /**
   * @param {string} text
   * @param {string} types
   */
  #withNotes(text, types) {
    const { maxDataBytes } = this.#rules;
    const hasNotes = this.#notes && Object.values(this.#notes).some((note) => note !== undefined);
    if (!hasNotes && !types) return text;
    /** @param {Notes | undefined} notes */
    const join = (notes) => {
      let json = JSON.stringify(notes ?? {});
      if (types) json = `${json.slice(0, -1)}${json === "{}" ? "" : ","}"types":${types}}`;
      return `{"${NOTES_KEY}":${json}${text === "{}" ? "" : ","}${text.slice(1)}`;
    };
    // The application's data comes first.
    const withoutHandshake = { ...this.#notes, handshake: undefined };
    const partial = { ...withoutHandshake, isPartial: this.#notes?.handshake && true };
    for (const notes of [this.#notes, partial, withoutHandshake]) {
      const all = join(notes);
      if (isWithin(all, maxDataBytes)) return all;
      if (!this.#notes?.handshake || notes !== partial) continue;
      warnOnce(
        "handshake",
        `Other workers do not see what middleware wrote into socket.handshake, because socket.data fills gateway.max_data_bytes (${maxDataBytes})`,
      );
    }
    return types ? join(undefined) : text;
  }
}

/**
 * A code unit takes at most three bytes. Counting the bytes would cost as much as `isPlain`.
 * @type {(text: string, maxBytes: number) => boolean}
 */
const isWithin = (text, maxBytes) => text.length * 3 <= maxBytes || Buffer.byteLength(text) <= maxBytes;

/**
 * The fast path. Encoding plain data key by key would take several times as long.
 * @param {object} data
 * @param {boolean} needsTypes
 */
function plainText(data, needsTypes) {
  try {
    return (!needsTypes || isPlain(data)) && !(NOTES_KEY in data) ? JSON.stringify(data) : undefined;
  } catch {
    // `encodeField` finds the key that cannot be saved.
    return undefined;
  }
}

module.exports = { NOTES_KEY, SavedData, takeNotes };
