// Keeps the numbered calls of a worker until the cluster has settled them, so that the next link can send them again.
// It does no I/O. See "Calls that outlive a link" in PROTOCOL.md.
"use strict";

const { randomUUID } = require("node:crypto");

/** A transient frame gets no number. A removal is a leave or a disconnect. */
const Kind = { TRANSIENT: 0, EFFECT: 1, REMOVAL: 2 };

/**
 * @typedef {object} Call
 * @property {string} frame as JSON text
 * @property {readonly Buffer[]} attachments
 * @property {number} kind
 * @property {number} bytes
 * @property {{ namespace: string, id: string, claim: string | null }} [socket] if the frame has a socket's number
 */

/**
 * The number of a socket is valid only on its link.
 * @param {Call} call
 */
function frameForNextLink({ frame, socket }) {
  return socket
    ? frame.replace(/,\d+/, () => `,${JSON.stringify([socket.namespace, socket.id, socket.claim])}`)
    : frame;
}

class KeptCalls {
  /** Whether the cluster counts the calls. It does not below feature level 11. */
  isCounted = false;
  /** From a frame `fenced` until the next `settled`. */
  isFenced = false;
  /** The number of the last call. */
  sent = 0;
  bytes = 0;
  /** @type {Call[]} the last one has the number `sent` */
  #calls = [];
  #process = randomUUID();
  #links = 0;

  get size() {
    return this.#calls.length;
  }

  /** Returns the field `calls` for the hello of a new link. */
  nextHello() {
    return { process: this.#process, link: ++this.#links, sent: this.sent };
  }

  /** @param {Call} call that was written with the number `sent + 1` */
  add(call) {
    this.sent += 1;
    this.bytes += call.bytes;
    this.#calls.push(call);
  }

  /** @param {number} number of the last call that the cluster has */
  settle(number) {
    this.isCounted = true;
    this.isFenced = false;
    for (const { bytes } of this.#calls.splice(0, this.size - (this.sent - number))) this.bytes -= bytes;
  }

  /** Drops all calls, because the cluster cannot tell which of them it has. */
  stopCounting() {
    this.settle(this.sent);
    this.isCounted = false;
  }

  /** @param {(frame: string, attachments: readonly Buffer[], number: number) => void} write */
  resend(write) {
    let number = this.sent - this.size;
    for (const call of this.#calls) write(frameForNextLink(call), call.attachments, ++number);
  }
}

module.exports = { KeptCalls, Kind, frameForNextLink };
