// Keeps the numbered calls of a worker until the cluster has settled them, so that the next link can send them again.
// It does no I/O. See "Calls that outlive a link" in PROTOCOL.md.
"use strict";

const { randomUUID } = require("node:crypto");

/** A transient frame gets no number. A removal is a leave or a disconnect. */
const Kind = { TRANSIENT: 0, EFFECT: 1, REMOVAL: 2 };

/** @typedef {{ namespace: string, id: string, claim: string | null }} SocketName */

/**
 * The number of a socket is valid only on its link.
 * @param {string} frame as JSON text
 * @param {SocketName} [socket] if the frame has the number of a socket
 */
function frameForNextLink(frame, socket) {
  if (!socket) return frame;
  return frame.replace(/,\d+/, () => `,${JSON.stringify([socket.namespace, socket.id, socket.claim])}`);
}

class KeptCalls {
  /** From a frame `fenced` until the next `settled`. */
  isFenced = false;
  /** The number of the last call. */
  sent = 0;
  bytes = 0;
  // One list for each field of a call. With an object for each call, a dense series of emits took 5 % more CPU time.
  /** @type {string[]} the last one has the number `sent` */
  #frames = [];
  /** @type {(readonly Buffer[])[]} */
  #attachments = [];
  /** @type {(SocketName | undefined)[]} */
  #sockets = [];
  /** @type {number[]} */
  #sizes = [];
  #process = randomUUID();
  #links = 0;

  get size() {
    return this.#frames.length;
  }

  /** Returns the field `calls` for the hello of a new link. */
  nextHello() {
    return { process: this.#process, link: ++this.#links, sent: this.sent };
  }

  /**
   * Keeps the call that was written with the number `sent + 1`.
   * @type {(frame: string, attachments: readonly Buffer[], bytes: number, socket?: SocketName) => void}
   */
  add(frame, attachments, bytes, socket) {
    this.sent += 1;
    this.bytes += bytes;
    this.#frames.push(frame);
    this.#attachments.push(attachments);
    this.#sockets.push(socket);
    this.#sizes.push(bytes);
  }

  /** @param {number} number of the last call that the cluster has */
  settle(number) {
    this.isFenced = false;
    const count = this.size - Math.max(this.sent - number, 0);
    if (count <= 0) return;
    for (let index = 0; index < count; index++) this.bytes -= this.#sizes[index];
    this.#frames = this.#frames.slice(count);
    this.#attachments = this.#attachments.slice(count);
    this.#sockets = this.#sockets.slice(count);
    this.#sizes = this.#sizes.slice(count);
  }

  /** @param {(frame: string, attachments: readonly Buffer[], number: number) => void} write */
  resend(write) {
    const first = this.sent - this.size + 1;
    for (const [index, frame] of this.#frames.entries())
      write(frameForNextLink(frame, this.#sockets[index]), this.#attachments[index], first + index);
  }
}

module.exports = { KeptCalls, Kind };
