// Completes the rows of a fetch whose `data` or `handshake` the nodes do not have in full, by asking the other workers.
"use strict";

const { ATTEMPT_MS } = require("./questions");
const { NOTES_KEY, takeNotes } = require("../data/saved-data");
const { PROBE_EVENT } = require("./server-events");
const { delay } = require("../timers");
const { warnOnce } = require("../warnings");

/** @import { Worker } from "../worker" */
/** @typedef {{ namespace: string, sockets: string[] }} DataQuestion the argument of the probe event */
/**
 * For each socket that a worker has: `{ data, handshake }` as JSON text, `LATER` or `TOO_LARGE`.
 * A node would refuse deeply nested values, but not their text.
 * @typedef {Record<string, string>} DataAnswer
 */

const LATER = "later";
const TOO_LARGE = "too large";
const SOCKETS_PER_QUESTION = 500;
/** A node that has just started may not know the socket's worker yet, and a socket can be between two workers. */
const MAX_ATTEMPTS = 8;
const FIRST_PAUSE_MS = 20;
/** An answer has further sockets only up to this size, so that other frames can pass. */
const ANSWER_BYTES = 1024 * 1024;
/** For the frame around the sockets, and for the entries `LATER`. */
const RESERVED_BYTES = SOCKETS_PER_QUESTION * 40;

/** @param {any} row */
const isPartial = (row) => row?.data?.[NOTES_KEY]?.isPartial === true;

/**
 * @param {Worker} worker
 * @param {DataQuestion} question
 * @param {number} maxMessageBytes
 * @returns {DataAnswer}
 */
function answerDataQuestion({ server }, { namespace, sockets }, maxMessageBytes) {
  const maxBytes = maxMessageBytes - RESERVED_BYTES;
  const handles = server._nsps.get(namespace)?.adapter.handles;
  /** @type {DataAnswer} */
  const answer = {};
  let usedBytes = 0;
  let isFull = false;
  for (const id of sockets.filter((id) => handles?.has(id))) {
    answer[id] = LATER;
    if (isFull) continue;
    const text = handles.get(id).fullData();
    const bytes = Buffer.byteLength(JSON.stringify(text));
    isFull = usedBytes > 0 && usedBytes + bytes > Math.min(ANSWER_BYTES, maxBytes);
    if (isFull) continue;
    answer[id] = bytes > maxBytes ? TOO_LARGE : text;
    if (bytes <= maxBytes) usedBytes += bytes;
  }
  return answer;
}

/**
 * @param {Worker} worker
 * @param {unknown[]} frame without its `ask`
 * @param {(values: any[]) => boolean} take returns whether further answers are needless
 * @returns {Promise<boolean>} whether the answers are complete
 */
function ask({ link, questions }, frame, take) {
  return new Promise((resolve) => {
    if (!link) return resolve(false);
    const answer = (/** @type {any[]} */ values) => void (take(values) && questions.end(number, true));
    /** @type {number} */
    const number = questions.ask({ answer, end: resolve }, ATTEMPT_MS, link.watchTransfers());
    if (!link.write(JSON.stringify([...frame, number]))) questions.end(number, false);
  });
}

/** @param {string} reason */
const warnOfOldData = (reason) =>
  warnOnce(reason, `fetchSockets() lacks a socket's current data or handshake, because ${reason}`);

/**
 * @param {any} row
 * @param {string} text
 */
function fillRow(row, text) {
  if (text === TOO_LARGE) return warnOfOldData("they exceed gateway.max_message_bytes");
  const { data = {}, handshake } = JSON.parse(text);
  // A client's input must not pass for the notes of this package.
  takeNotes(data);
  row.data = data;
  for (const [key, value] of Object.entries(handshake ?? {})) if (key !== "__proto__") row.handshake[key] = value;
}

/** The rows of one fetch. */
class Completion {
  /** @type {Map<string, any>} by socket id */
  #rows;
  #worker;
  #namespace;
  #noteProgress;

  /**
   * @param {Worker} worker
   * @param {string} namespace
   * @param {any[]} rows of the frame `sockets`
   * @param {() => void} noteProgress
   */
  constructor(worker, namespace, rows, noteProgress) {
    this.#rows = new Map(rows.map((row) => [row.id, row]));
    this.#worker = worker;
    this.#namespace = namespace;
    this.#noteProgress = noteProgress;
  }

  /** @returns {Promise<any[] | undefined>} nothing if a worker or a node has not answered, so the fetch must be repeated */
  async run() {
    let ids = this.#lacking([...this.#rows.keys()]);
    for (let attempt = 0; ids.length > 0 && attempt < MAX_ATTEMPTS; attempt++) {
      if (attempt > 0) await delay(FIRST_PAUSE_MS * 2 ** (attempt - 1));
      const unanswered = await this.#askWorkers(ids);
      if (!unanswered || !(await this.#refresh(unanswered))) return undefined;
      ids = this.#lacking(unanswered);
    }
    if (ids.length > 0) warnOfOldData("no worker has that socket");
    return [...this.#rows.values()];
  }

  /** @param {string[]} ids */
  #lacking(ids) {
    const ownSockets = this.#worker.server._nsps.get(this.#namespace)?.sockets;
    return ids.filter((id) => isPartial(this.#rows.get(id)) && !ownSockets?.has(id));
  }

  /**
   * @param {string[]} ids
   * @returns {Promise<string[] | undefined>} the sockets that no worker has
   */
  async #askWorkers(ids) {
    const waiting = [...ids];
    const unanswered = [];
    while (waiting.length > 0) {
      const sockets = waiting.splice(0, SOCKETS_PER_QUESTION);
      const frame = ["server_emit", "/", [PROBE_EVENT, { namespace: this.#namespace, sockets }]];
      /** @type {Map<string, string>} */
      const texts = new Map();
      const isComplete = await ask(this.#worker, frame, ([answer]) => {
        for (const id of sockets) if (typeof answer?.[id] === "string") texts.set(id, answer[id]);
        // So a blocked worker delays only the fetches of its own sockets.
        return texts.size === sockets.length;
      });
      if (!isComplete) return undefined;
      this.#noteProgress();
      for (const id of sockets) {
        const text = texts.get(id);
        if (!text) unanswered.push(id);
        else if (text === LATER) waiting.push(id);
        else fillRow(this.#rows.get(id), text);
      }
    }
    return unanswered;
  }

  /**
   * Fetches these rows again, and removes those of the sockets that have ended.
   * @param {string[]} ids
   */
  async #refresh(ids) {
    for (let start = 0; start < ids.length; start += SOCKETS_PER_QUESTION) {
      const missing = new Set(ids.slice(start, start + SOCKETS_PER_QUESTION));
      const isComplete = await ask(this.#worker, ["fetch", this.#namespace, [...missing], []], (rows) => {
        for (const row of rows) if (missing.delete(row.id)) this.#rows.set(row.id, row);
        return false;
      });
      if (!isComplete) return false;
      for (const id of missing) this.#rows.delete(id);
    }
    return true;
  }
}

module.exports = { Completion, answerDataQuestion, isPartial };
