// The WebSocket to one node: reads frames one by one, and writes all frames of one turn of the event loop as one message.
"use strict";

const { Lease } = require("./lease");
const { NO_ATTACHMENTS, decode } = require("./payload");
const {
  clearInterval,
  clearTimeout,
  nextTick,
  performance,
  setImmediate,
  setInterval,
  setTimeout,
} = require("./timers");
const { warn } = require("./warnings");
const { WebSocketClient } = require("./websocket");

/**
 * @typedef {{ heartbeat_ms: number, timeout_ms: number, max_message_bytes: number, max_data_bytes: number }} Limits
 * @typedef {Limits & { port: number, tls: boolean, path: string, settings?: Record<string, unknown>, features?: string[], placement?: string | null, presence?: boolean, compatibility?: string | null }} Welcome
 * @typedef {import("./websocket").Failure} Failure
 * @typedef {{ receive(frame: any[]): void, saveData(): void }} Receiver
 */

const DIAL_TIMEOUT_MS = 10_000;
const CLOSE_TIMEOUT_MS = 5000;
/** Room in a message for its brackets and its `done` frame. */
const ENVELOPE_BYTES = 64;
/** The highest value of `gateway.max_message_bytes`. */
const MAX_MESSAGE_BYTES = 16 * 1024 * 1024;
const RESOLVED = Promise.resolve();
const NO_MESSAGE = [0];

/**
 * @param {string} frame
 * @param {readonly Buffer[]} attachments
 */
function frameBytes(frame, attachments) {
  let bytes = Buffer.byteLength(frame) + 1;
  if (attachments.length > 0) for (const attachment of attachments) bytes += attachment.length;
  return bytes;
}

class Link {
  /** Changes with each frame read and each flush. Two writes in the same step follow each other at once. */
  step = 0;
  /** When the last message was read, by `performance.now()`. */
  readAt = 0;
  #ws;
  #lease = new Lease(() =>
    this.#ws.fail({ reason: "it has not renewed the lease, so this worker has given up its placement keys" }),
  );
  /** Whether the bytes that were just read have completed a message or a ping. */
  #hasCompleted = false;
  /** Counts the reads that have completed nothing. */
  #partialReads = 0;
  #receiver;
  #maxBytes = Infinity;
  #silentMs = 0;
  /** @type {any[]} the last text message, which may wait for its attachments */
  #message = NO_MESSAGE;
  /** @type {Buffer[]} */
  #messageAttachments = [];
  /** @type {any[][]} */
  #inbox = [];
  #position = 0;
  #handled = 0;
  #frames = "";
  /** @type {Buffer[]} */
  #attachments = [];
  #bytes = 0;
  #isFlushScheduled = false;

  /**
   * @param {URL} url
   * @param {import("./options").Options} options
   * @param {object} hello
   * @param {Receiver} receiver
   */
  constructor(url, { key, tls }, hello, receiver) {
    this.#receiver = receiver;
    /** @type {(failure: Failure) => void} */
    let resolveClosed;
    /** @type {Promise<Failure>} */
    this.closed = new Promise((resolve) => (resolveClosed = resolve));
    this.#ws = new WebSocketClient(
      url,
      { authorization: `Bearer ${key}`, tls },
      {
        open: () => this.#ws.send(JSON.stringify(hello)),
        message: (data) => this.#read(data),
        ping: () => (this.#hasCompleted = true),
        bytes: () => this.#noteBytes(),
        close: (failure) => {
          clearTimeout(this.timer);
          this.#lease.cancel();
          // The frames that were read before are handled first.
          setImmediate(resolveClosed, failure);
        },
      },
    );
    this.timer = setTimeout(() => this.#ws.fail({ reason: "it does not answer" }), DIAL_TIMEOUT_MS);
  }

  get isOpen() {
    return this.#ws.isOpen;
  }

  get localAddress() {
    return this.#ws.socket.localAddress;
  }

  /** @returns {() => boolean} tells whether a large message has made progress since the last call, in either direction */
  watchTransfers() {
    const read = () => {
      // Only the handle shows the progress within one write. The timeouts of Node.js read it, too.
      const handle = /** @type {any} */ (this.#ws.socket)._handle;
      return `${this.#partialReads} ${(handle?._parent ?? handle)?.writeQueueSize}`;
    };
    let last = read();
    return () => last !== (last = read());
  }

  /**
   * @param {Welcome} welcome
   * @param {boolean} obeysLease
   */
  configure({ heartbeat_ms, timeout_ms, max_message_bytes }, obeysLease) {
    if (!obeysLease) this.#lease.cancel();
    this.#maxBytes = max_message_bytes - ENVELOPE_BYTES;
    clearTimeout(this.timer);
    let partialReads = 0;
    // Counts intervals and reads no clock, so that a blocked event loop does not look like a silent node.
    this.timer = setInterval(() => {
      // The node's pings wait behind its large message, so they get an answer in advance.
      if (partialReads !== this.#partialReads && this.isOpen) this.#ws.pong();
      partialReads = this.#partialReads;
      this.#silentMs += heartbeat_ms;
      if (this.#silentMs > timeout_ms) this.#ws.fail({ reason: `it was silent for ${timeout_ms} ms` });
    }, heartbeat_ms);
  }

  #noteBytes() {
    this.#silentMs = 0;
    if (!this.#hasCompleted) this.#partialReads += 1;
    this.#lease.noteBytes(!this.#hasCompleted);
    this.#hasCompleted = false;
  }

  /**
   * Takes a message of the node. None comes once the link is closing: no `done` could follow, so the node gives these
   * frames to another worker.
   * @param {string | Buffer} data
   */
  #read(data) {
    this.readAt = performance.now();
    const wasIdle = this.#inbox.length === 0;
    try {
      if (typeof data === "string") this.#message = JSON.parse(data);
      else this.#messageAttachments.push(data);
      if (this.#messageAttachments.length < this.#message[0]) return;
      this.#hasCompleted = true;
      const message = this.#message;
      this.#message = NO_MESSAGE;
      for (let index = 1; index < message.length; index++) {
        const frame = message[index];
        if (frame[0] === "lease") this.#lease.renew(frame[1]);
        else if (frame[0] === "released") this.#lease.cancel();
        if ((frame[0] === "event" || frame[0] === "answer") && frame[3] > 0)
          decode(frame[2], this.#messageAttachments.splice(0, frame[3]));
        this.#inbox.push(frame);
      }
    } catch {
      return this.#ws.fail({ reason: "it sent a malformed message" });
    }
    if (wasIdle && this.#inbox.length > 0) this.#handleInTick();
  }

  /**
   * Each frame has a tick of its own, and waits for the ticks and settled promises of the previous one. So it cannot
   * overtake a handler, and `done` is exact when a handler crashes the process.
   */
  #handleNext = () => {
    if (this.#bytes > this.#maxBytes / 2) this.flush();
    this.step += 1;
    this.#handled += 1;
    this.scheduleFlush();
    const frame = this.#inbox[this.#position++];
    if (this.#position < this.#inbox.length) RESOLVED.then(this.#handleInTick);
    else {
      this.#inbox = [];
      this.#position = 0;
    }
    this.#receiver.receive(frame);
  };

  #handleInTick = () => nextTick(this.#handleNext);

  /** @param {unknown[]} frame */
  send(...frame) {
    this.write(JSON.stringify(frame));
  }

  /**
   * @param {string} frame as JSON text
   * @returns {boolean} false if the frame is too large
   */
  write(frame, attachments = NO_ATTACHMENTS) {
    const bytes = frameBytes(frame, attachments);
    if (bytes > this.#maxBytes) {
      const fix = bytes + ENVELOPE_BYTES > MAX_MESSAGE_BYTES ? "Send it in parts, or by HTTP" : "Raise it on the nodes";
      const limit = this.#maxBytes + ENVELOPE_BYTES;
      warn(`A packet of ${bytes} bytes was dropped, because gateway.max_message_bytes is ${limit}. ${fix}`);
      return false;
    }
    if (this.#bytes + bytes > this.#maxBytes) this.#sendMessage();
    this.#bytes += bytes;
    this.#frames += `,${frame}`;
    if (attachments.length > 0) for (const attachment of attachments) this.#attachments.push(attachment);
    this.scheduleFlush();
    return true;
  }

  scheduleFlush() {
    if (this.#isFlushScheduled) return;
    this.#isFlushScheduled = true;
    setImmediate(() => {
      this.flush();
      this.#isFlushScheduled = false;
    });
  }

  /** Sends effects, `socket.data` and `done` together: the node applies all of them or none. */
  flush() {
    this.step += 1;
    this.#receiver.saveData();
    if (this.#handled > 0) this.#frames += `,["done",${this.#handled}]`;
    this.#handled = 0;
    if (this.#frames !== "") this.#sendMessage();
  }

  #sendMessage() {
    this.#ws.send(`[${this.#attachments.length}${this.#frames}]`);
    if (this.#attachments.length > 0) for (const attachment of this.#attachments.splice(0)) this.#ws.send(attachment);
    this.#frames = "";
    this.#bytes = 0;
  }

  /** @param {Failure} failure */
  fail(failure) {
    this.#ws.fail(failure);
  }

  async close() {
    this.flush();
    this.#ws.close();
    const hasMoved = this.watchTransfers();
    const timer = setInterval(() => hasMoved() || this.#ws.fail({ reason: "it does not close" }), CLOSE_TIMEOUT_MS);
    await this.closed;
    clearInterval(timer);
  }
}

module.exports = { Link, frameBytes };
