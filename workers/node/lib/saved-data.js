// The nodes' copy of `socket.data`, and the notes that this package keeps in it for other workers.
"use strict";

const { printWarning, warnOnce } = require("./warnings");

const NOTES_KEY = "$flotilla";

/**
 * @typedef {object} Notes
 * @property {object} [handshake] the fields of the handshake that middleware has changed
 * @property {string} [connection] the connection on which a worker has served the socket
 * @property {boolean} [isConnecting] whether the first run of the `connection` handlers is unfinished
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

let hasAdvised = false;

/** For nodes that have recovery, but keep no copies of `socket.data`. */
function adviseCopies() {
  if (hasAdvised) return;
  hasAdvised = true;
  printWarning(
    'If a node crashes, its clients recover without socket.data. To keep it, set compatibility = "0.1.8" on the nodes',
  );
}

class SavedData {
  /** Whether the last `update` has found data that cannot be saved. */
  isOutdated = false;
  /** The last `data` that could be saved, as JSON text. */
  #text;
  /** @type {Notes | undefined} */
  #notes;
  #hasNewNotes = false;
  #maxBytes;

  /**
   * @param {unknown} data as the node has it, without the notes
   * @param {number} maxBytes
   */
  constructor(data, maxBytes) {
    this.#text = JSON.stringify(data);
    this.#maxBytes = maxBytes;
  }

  get isEmpty() {
    return this.#text === "{}" && !this.isOutdated;
  }

  /** @param {Notes} notes */
  addNotes(notes) {
    this.#notes = { ...this.#notes, ...notes };
    this.#hasNewNotes = true;
  }

  /**
   * @param {unknown} data
   * @param {boolean} [isCopied] whether the node must also learn of each change of `isOutdated`
   * @returns {string | undefined} the text for the node, if it has changed
   */
  update(data, isCopied = false) {
    const wasOutdated = this.isOutdated;
    this.isOutdated = false;
    const text = this.#checkedText(data);
    const mustReport = this.#hasNewNotes || (isCopied && this.isOutdated !== wasOutdated);
    if (text === this.#text && !mustReport) return undefined;
    this.#text = text;
    this.#hasNewNotes = false;
    if (!this.#notes || Object.values(this.#notes).every((note) => note === undefined)) return text;
    // The application's data comes first.
    for (const notes of [this.#notes, { ...this.#notes, handshake: undefined }]) {
      const all = `{"${NOTES_KEY}":${JSON.stringify(notes)}${text === "{}" ? "" : ","}${text.slice(1)}`;
      if (Buffer.byteLength(all) <= this.#maxBytes) return all;
      if (!notes.handshake) continue;
      warnOnce(
        "handshake",
        `Other workers do not see what middleware wrote into socket.handshake. With socket.data, it exceeds gateway.max_data_bytes (${this.#maxBytes})`,
      );
    }
    return text;
  }

  /** @param {unknown} data */
  #checkedText(data) {
    /** @type {(kind: string, reason: string) => string} */
    const keepLast = (kind, reason) => {
      warnOnce(
        kind,
        `socket.data is not saved, so other workers and fetchSockets() see its last saved value. ${reason}`,
      );
      this.isOutdated = true;
      return this.#text;
    };
    let text;
    try {
      text = JSON.stringify(data ?? {});
    } catch (error) {
      return keepLast("data: JSON", `Keep only JSON in it: ${error}`);
    }
    if (text === this.#text) return text;
    if (!text?.startsWith("{")) return keepLast("data: type", "It must be an object");
    const bytes = Buffer.byteLength(text);
    if (bytes <= this.#maxBytes) return text;
    return keepLast("data: size", `It has ${bytes} bytes, and gateway.max_data_bytes is ${this.#maxBytes}`);
  }
}

module.exports = { NOTES_KEY, SavedData, adviseCopies, takeNotes };
