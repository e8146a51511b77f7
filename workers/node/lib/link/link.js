// The WebSocket to a node: reads frames one by one, and writes all frames of one turn of the event loop as one message.
"use strict";

const { DIAL_TIMEOUT_MS, NO_ANSWER } = require("./dialer");
const { Heartbeat } = require("./heartbeat");
const { Lease } = require("./lease");
const { NO_ATTACHMENTS, decode } = require("./payload");
const { Role } = require("../standby/role");
const {
  clearInterval,
  clearTimeout,
  delay,
  nextTick,
  performance,
  setImmediate,
  setInterval,
  setTimeout,
} = require("../timers");
const { warn } = require("../warnings");
const { NO_LISTENER } = require("./websocket");

/** @import { WebSocketClient } from "./websocket" */
/** @import { NodeFrame, Welcome, WorkerFrame } from "./frames" */
/**
 * @typedef {import("./websocket").Failure} Failure
 * @typedef {{ receive(frame: NodeFrame): void, receiveSettings(offer: any): void, isUrgent(frame: NodeFrame): boolean, dropBacklog(backlog: NodeFrame[]): void, finishMessage(): void, noteDropped(): void, noteWorkers(count: number): void, checkSilence(): void, worker: { outbound: { isFenced: boolean, role: string, numberDone(): number } } }} Receiver
 */

const CLOSE_TIMEOUT_MS = 5000;
/** A backlog is handled in slices of this length. Between them, the process reads, writes and runs its timers. */
const SLICE_MS = 50;
/** See `noteProgress`. */
const REPORT_INTERVAL_MS = 250;
/** Room in a message for its brackets and its `done` frame. */
const ENVELOPE_BYTES = 64;
/** Room for the number of a call, and its comma. */
const NUMBER_BYTES = 17;
/** The highest value of `gateway.max_message_bytes`. */
const MAX_MESSAGE_BYTES = 16 * 1024 * 1024;
/** The kernel takes a write of this size at once, although TLS still counts it as unsent. */
const KERNEL_BYTES = 64 * 1024;
/** Longer frames go to the WebSocket one by one. Joining 40 frames of 7 kB took ten times as long as encoding them. */
const MAX_JOINED_LENGTH = 2048;
/** So many joins and leaves of one tick get a write of their own. The rest of a longer loop shares one, after the tick. */
const MAX_EARLY_WRITES = 32;
const RESOLVED = Promise.resolve();
const NO_MESSAGE = [0];
/** @type {NodeFrame} replaces a frame that must only count for `done` */
const IGNORED = ["ignored"];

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
  /** The last step whose calls were immediate effects. */
  immediateStep = -1;
  /** How many frames were dropped because they were too large. */
  oversizedFrames = 0;
  /** When the last message was read, or the last slice of a backlog began, by `performance.now()`. */
  readAt = 0;
  /** See `linger`. */
  isLingering = false;
  #ws;
  /** @type {WebSocketClient | undefined} during a move: the previous WebSocket, until its last frame is read */
  #previous;
  /** @type {Heartbeat | undefined} */
  #heartbeat;
  #welcomeTimer;
  /** @type {(failure: Failure) => void} */
  #resolveClosed = () => {};
  #resolveFinished = this.#resolveClosed;
  #lease = new Lease(
    () => this.#ws.fail({ reason: "it has not renewed the lease, so this worker has given up its placement keys" }),
    (question) => this.send("confirm", question),
  );
  /** @type {PromiseWithResolvers<void> | undefined} see `untilLease` */
  #renewal;
  /** Whether the bytes that were just read have completed a message or a ping. */
  #hasCompleted = false;
  /** Counts the reads that have completed nothing. */
  #partialReads = 0;
  #receiver;
  #maxBytes = Infinity;
  /** @type {any[]} the last text message, which may wait for its attachments */
  #message = NO_MESSAGE;
  /** @type {Buffer[]} */
  #messageAttachments = [];
  /** @type {NodeFrame[]} */
  #inbox = [];
  #position = 0;
  /** @type {number[]} the indexes of the unhandled `request` frames that were in the inbox when the slice began */
  #requests = [];
  #handled = 0;
  /** The frames of the next message, each after a comma. */
  #frames = "";
  /** @type {string[]} the text before `#frames`, if the message has long frames */
  #earlierParts = [];
  /** @type {Buffer[]} */
  #attachments = [];
  #bytes = 0;
  #isFlushScheduled = false;
  #isReportScheduled = false;
  /** The calls of `writeEarly` in this tick. */
  #earlyWrites = 0;
  /** The slices cover this time, so writes need not read the clock. */
  #isReceiving = false;
  #slices = 0;
  #isSliceScheduled = false;
  /** Times by `performance.now()`. */
  #sliceEndsAt = 0;
  #reportAt = 0;

  /**
   * @param {WebSocketClient} ws open
   * @param {object} hello
   * @param {Receiver} receiver
   */
  constructor(ws, hello, receiver) {
    this.#receiver = receiver;
    /** @type {Promise<Failure>} */
    this.closed = new Promise((resolve) => (this.#resolveClosed = resolve));
    /** @type {Promise<Failure>} resolves when the link closes or lingers */
    this.finished = Promise.race([this.closed, new Promise((resolve) => (this.#resolveFinished = resolve))]);
    this.#ws = ws;
    this.#listen(ws);
    ws.send(JSON.stringify(hello));
    this.#welcomeTimer = setTimeout(() => this.#ws.fail(NO_ANSWER), DIAL_TIMEOUT_MS);
  }

  /** @param {WebSocketClient} ws */
  #listen(ws) {
    ws.listener = {
      open() {},
      message: (data) => this.#read(data),
      ping: () => (this.#hasCompleted = true),
      bytes: () => this.#noteBytes(),
      close: (failure) => this.#end(failure),
    };
  }

  /** @param {Failure} failure */
  #end(failure) {
    for (const ws of [this.#ws, this.#previous]) {
      ws?.fail(failure);
      if (ws) ws.listener = NO_LISTENER;
    }
    clearTimeout(this.#welcomeTimer);
    const reason = this.#heartbeat?.stop() ?? failure.reason;
    this.#endLeaseWait();
    const closeAfterBacklog = () => {
      if (this.#isSliceScheduled) return void setImmediate(closeAfterBacklog);
      this.#lease.cancel();
      this.#resolveClosed({ ...failure, reason });
    };
    setImmediate(closeAfterBacklog);
  }

  /**
   * Continues the link on another WebSocket. That one brings no frame until the previous one is closed.
   * @param {WebSocketClient} ws
   * @param {string | undefined} arrival the token of its `welcome`
   */
  move(ws, arrival) {
    this.flush(`,${JSON.stringify(["moved", arrival])}`);
    this.#previous = this.#ws;
    this.#ws = ws;
    ws.listener = { ...NO_LISTENER, close: (failure) => this.#end(failure) };
  }

  /**
   * @param {NodeFrame} frame of the previous WebSocket
   * @returns {NodeFrame} the frame to handle
   */
  #filterPrevious(frame) {
    if (frame[0] === "moved") {
      this.#previous?.abandon();
      this.#previous = undefined;
      this.#listen(this.#ws);
    }
    // The worker has left the node that stops.
    return frame[0] === "stopping" || frame[0] === "move" ? IGNORED : frame;
  }

  get isOpen() {
    return this.#ws.isOpen;
  }

  /**
   * Whether a call is an immediate effect now. The next worker would repeat it, because it shares a message with the
   * `done` of its frame. This includes the frame's ticks and settled promises, in which frameworks run their handlers.
   */
  get isImmediate() {
    return this.immediateStep === this.step;
  }

  get hasLease() {
    return this.#lease.isValid;
  }

  /** Resolves when the worker has a valid lease again, or the link has ended. Call it only while the link is open. */
  untilLease() {
    return (this.#renewal ??= Promise.withResolvers()).promise;
  }

  #endLeaseWait() {
    this.#renewal?.resolve();
    this.#renewal = undefined;
  }

  /** The size of all messages for the present WebSocket. */
  get queuedBytes() {
    return this.#ws.queuedBytes;
  }

  /** The part of `queuedBytes` that still waits in this process. */
  get unsentBytes() {
    return this.#ws.socket.writableLength;
  }

  get localAddress() {
    return this.#ws.socket.localAddress;
  }

  /** @returns {() => boolean} tells whether a large message or a backlog has made progress since the last call */
  watchTransfers() {
    const read = () => {
      // Only the handle shows the progress within one write. The timeouts of Node.js read it, too.
      const handle = /** @type {any} */ (this.#ws.socket)._handle;
      return `${this.#partialReads} ${this.#slices} ${(handle?._parent ?? handle)?.writeQueueSize}`;
    };
    let last = read();
    return () => last !== (last = read());
  }

  /** @param {Welcome} welcome */
  configure(welcome) {
    this.#maxBytes = welcome.max_message_bytes - ENVELOPE_BYTES;
    this.#lease.noteNode(Boolean(welcome.confirms_leases));
    clearTimeout(this.#welcomeTimer);
    this.#heartbeat?.stop();
    let partialReads = this.#partialReads;
    const heartbeat = new Heartbeat(welcome, () => {
      const { timeout } = heartbeat;
      // The node's pings wait behind its large message, so they get an answer in advance.
      if (partialReads !== this.#partialReads) (this.#previous ?? this.#ws).pong();
      partialReads = this.#partialReads;
      if (timeout) this.#ws.fail({ reason: timeout });
      else if (!this.isLingering) this.#receiver.checkSilence();
    });
    this.#heartbeat = heartbeat;
  }

  /** Whether the node has been silent for so long that the cluster may have given it up. */
  get isOverdue() {
    return Boolean(this.#heartbeat?.isOverdue);
  }

  get mayBeDead() {
    return this.#ws.isOpen && !this.isLingering && Boolean(this.#heartbeat?.mayBeDead);
  }

  noteFenced() {
    this.#heartbeat?.noteFenced();
  }

  #noteBytes() {
    this.#heartbeat?.noteBytes();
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
        const frame = this.#previous ? this.#filterPrevious(message[index]) : message[index];
        // This frame does not count for `done`.
        if (frame[0] === "settings") {
          nextTick(() => this.#receiver.receiveSettings(frame[1]));
          continue;
        }
        if (frame[0] === "lease") this.#lease.renew(frame[1]);
        else if (frame[0] === "confirmed") this.#lease.confirm(frame[1]);
        else if (frame[0] === "released") this.#lease.release();
        // Without a lease, no frame is handled. A stop signal must still know of a standby.
        else if (frame[0] === "workers") this.#receiver.noteWorkers(frame[1]);
        if ((frame[0] === "event" || frame[0] === "answer") && frame[3] > 0)
          decode(frame[2], this.#messageAttachments.splice(0, frame[3]));
        this.#inbox.push(frame);
      }
    } catch {
      return this.#ws.fail({ reason: "it sent a malformed message" });
    }
    if (this.#renewal && this.hasLease) this.#endLeaseWait();
    if (wasIdle && this.#inbox.length > 0) this.#handleInTick();
  }

  /**
   * Each frame has a tick of its own, and waits for the ticks and settled promises of the previous one. So it cannot
   * overtake a handler, and `done` is exact when a handler crashes the process.
   */
  #handleNext = () => {
    const { hasLease } = this;
    if (!hasLease || (this.#handled > 0 && performance.now() > this.#sliceEndsAt)) {
      this.flush();
      this.#isSliceScheduled = true;
      // Without a lease, another worker may have this one's keys, so no handler may start.
      if (!hasLease && this.isOpen) return void this.untilLease().then(() => this.#beginSlice());
      return void setImmediate(() => this.#beginSlice());
    }
    // Without a quorum, an ack waits for the calls in its message, so each event gets a message of its own.
    if (this.#bytes > this.#maxBytes / 2 || this.#receiver.worker.outbound.isFenced) this.flush();
    this.step += 1;
    this.scheduleFlush();
    const frame = (this.#requests.length > 0 && this.#takeRequest()) || this.#takeFrame();
    const next = this.#inbox.length === 0 ? this.#finishInTick : this.#handleInTick;
    // Socket.IO runs the `connection` handlers in a tick that follows settled promises.
    RESOLVED.then(frame[0] === "connect" ? () => nextTick(() => RESOLVED.then(next)) : next);
    this.#isReceiving = true;
    this.#receiver.receive(frame);
    this.#isReceiving = false;
  };

  #takeFrame() {
    if (this.#requests[0] === this.#position) this.#requests.shift();
    const frame = this.#inbox[this.#position++];
    this.#handled += 1;
    if (this.#position === this.#inbox.length) {
      this.#inbox = [];
      this.#position = 0;
    }
    return frame;
  }

  /**
   * Handshakes overtake a backlog, because a client's handshake times out after 20 s. Their `done` stays in order.
   * @returns {NodeFrame | undefined}
   */
  #takeRequest() {
    // A standby would drop the emits of HTTP middleware. An earlier frame will make it active.
    if (this.#receiver.worker.outbound.role !== Role.ACTIVE) return;
    // Each slice also handles the oldest frame, so that the backlog advances.
    if (performance.now() > this.readAt + SLICE_MS) return;
    const index = /** @type {number} */ (this.#requests.shift());
    return this.#inbox.splice(index, 1, IGNORED)[0];
  }

  #handleInTick = () => nextTick(this.#handleNext);
  #finishInTick = () => nextTick(this.#finishFrames);
  /** Runs behind the ticks and settled promises of the last frame. Timers and I/O can still add to the message. */
  #finishFrames = () => (this.immediateStep = -1);

  #beginSlice() {
    this.#isSliceScheduled = false;
    const backlog = this.#inbox.slice(this.#position);
    if (!this.isOpen) this.#receiver.dropBacklog(backlog);
    this.#inbox = this.isOpen ? backlog : [];
    this.#position = 0;
    this.#slices += 1;
    this.#requests = [];
    for (const [index, frame] of this.#inbox.entries()) {
      if (frame[0] === "request") this.#requests.push(index);
      if (!this.#receiver.isUrgent(frame)) continue;
      this.#inbox[index] = IGNORED;
      this.#receiver.receive(frame);
    }
    this.readAt = performance.now();
    if (this.#inbox.length > 0) this.#handleInTick();
  }

  /** @returns {() => boolean} tells whether the frames that wait now have been handled */
  watchBacklog() {
    /** @param {NodeFrame} frame */
    const mayOvertake = (frame) => frame === IGNORED || frame[0] === "request" || this.#receiver.isUrgent(frame);
    const last = this.#inbox.findLast((frame) => !mayOvertake(frame));
    return () => !last || !this.#inbox.includes(last, this.#position);
  }

  /**
   * Call it when the application has finished a piece of work. Handlers that have waited can continue one after the
   * other in a single turn of the event loop, and the node must not take that for a hang.
   */
  noteProgress() {
    if (this.#isReceiving) return;
    const now = performance.now();
    if (now < this.#reportAt) return;
    this.#reportAt = now + REPORT_INTERVAL_MS;
    (this.#previous ?? this.#ws).pong();
    // Otherwise a handler may be in the middle of the effects that belong to its `done`.
    if (this.#handled === 0) this.flush();
  }

  /** @param {WorkerFrame} frame */
  send(...frame) {
    this.write(JSON.stringify(frame));
  }

  /**
   * @param {string} frame as JSON text
   * @param {number} [number] the sequence number of a call
   * @returns {number} the bytes that were written, or 0 if the frame is too large
   */
  write(frame, attachments = NO_ATTACHMENTS, number = 0) {
    const bytes = frameBytes(frame, attachments) + (number > 0 ? NUMBER_BYTES : 0);
    if (bytes > this.#maxBytes) {
      const fix = bytes + ENVELOPE_BYTES > MAX_MESSAGE_BYTES ? "Send it in parts, or by HTTP" : "Raise it on the nodes";
      const limit = this.#maxBytes + ENVELOPE_BYTES;
      warn(`A packet of ${bytes} bytes was dropped, because gateway.max_message_bytes is ${limit}. ${fix}`);
      this.#receiver.noteDropped();
      this.oversizedFrames += 1;
      // The flush ends the step.
      this.scheduleFlush();
      return 0;
    }
    if (this.#bytes + bytes > this.#maxBytes) this.#sendMessage();
    this.#bytes += bytes;
    if (number > 0) this.#frames += `,${number}`;
    if (frame.length <= MAX_JOINED_LENGTH) this.#frames += `,${frame}`;
    else {
      this.#earlierParts.push(`${this.#frames},`, frame);
      this.#frames = "";
    }
    if (attachments.length > 0) for (const attachment of attachments) this.#attachments.push(attachment);
    this.scheduleFlush();
    if (!this.#isReceiving && !this.#isReportScheduled && performance.now() >= this.#reportAt) this.#scheduleReport();
    return bytes;
  }

  /** A write shows progress only if its caller returns, which an endless loop does not. */
  #scheduleReport() {
    this.#isReportScheduled = true;
    nextTick(() => {
      this.#isReportScheduled = false;
      this.noteProgress();
    });
  }

  scheduleFlush() {
    if (this.#isFlushScheduled) return;
    this.#isFlushScheduled = true;
    const now = performance.now();
    this.#sliceEndsAt = now + SLICE_MS;
    this.#reportAt = now + REPORT_INTERVAL_MS;
    setImmediate(this.#flushScheduled);
  }

  #flushScheduled = () => {
    this.flush();
    this.#isFlushScheduled = false;
    this.#isReceiving = false; // A handler may have thrown.
  };

  /**
   * Sends effects, `socket.data` and `done` together: the node applies all of them or none.
   * @param {string} [last] a comma and a frame that follows `done`
   */
  flush(last = "") {
    this.step += 1;
    this.#receiver.finishMessage();
    if (this.#handled > 0) {
      const sequence = this.#receiver.worker.outbound.numberDone();
      this.#frames += `${sequence > 0 ? `,${sequence}` : ""},["done",${this.#handled}]`;
    }
    this.#handled = 0;
    this.#frames += last;
    if (this.#frames !== "" || this.#earlierParts.length > 0) this.#sendMessage();
  }

  /** Whether the next `writeEarly` can flush, which also saves the `data` of the sockets. */
  get mayFlushEarly() {
    return !this.isImmediate && this.#handled > 0 && this.#earlyWrites < MAX_EARLY_WRITES;
  }

  /**
   * Sends the frames so far, before the caller starts other I/O or blocks. Immediate effects stay with their `done`.
   * @param {boolean} isSeamless whether the frames may include immediate effects of earlier handlers
   */
  writeEarly(isSeamless) {
    if (this.isImmediate || (this.#frames === "" && this.#earlierParts.length === 0)) return;
    if (this.#earlyWrites === 0)
      nextTick(() => {
        const hasSkipped = this.#earlyWrites > MAX_EARLY_WRITES;
        this.#earlyWrites = 0;
        if (hasSkipped) this.writeEarly(isSeamless);
      });
    if (++this.#earlyWrites > MAX_EARLY_WRITES) return;
    if (!isSeamless || this.#handled === 0) return this.#sendMessage();
    // The running handler continues in its step.
    const { step } = this;
    this.flush();
    this.step = step;
  }

  #sendMessage() {
    const head = `[${this.#attachments.length}`;
    // A waiting frame needs memory of its own, which costs more than a write if it is large.
    const isCorked = this.#attachments.length > 0 && this.#bytes < KERNEL_BYTES;
    if (isCorked) this.#ws.socket.cork();
    if (this.#earlierParts.length === 0) this.#ws.send(`${head}${this.#frames}]`);
    else this.#ws.send([head, ...this.#earlierParts.splice(0), `${this.#frames}]`]);
    if (this.#attachments.length > 0) for (const attachment of this.#attachments.splice(0)) this.#ws.send(attachment);
    if (isCorked) this.#ws.socket.uncork();
    this.#frames = "";
    this.#bytes = 0;
  }

  /** @param {Failure} failure */
  fail(failure) {
    this.#ws.fail(failure);
  }

  /** Keeps a released link open for the last calls of the process, without keeping the process alive. */
  linger() {
    this.flush();
    this.isLingering = true;
    this.#ws.socket.unref();
    this.#heartbeat?.unref();
    this.#resolveFinished({ reason: "the worker has stopped" });
  }

  /**
   * Sends the last message of the process in one write, because with TLS a second one would wait for the event loop.
   * @param {boolean} [isAwaited] leaves the close to the system, because later `exit` listeners may still save
   * @returns {boolean} false if a part of it cannot leave any more
   */
  flushAtExit(isAwaited) {
    const waiting = this.unsentBytes;
    this.#ws.socket.cork();
    this.flush();
    const isBehind = waiting > 0 && this.unsentBytes > waiting;
    if (this.isLingering && !isAwaited) this.#ws.close();
    this.#ws.socket.uncork();
    return !isBehind && this.unsentBytes < KERNEL_BYTES;
  }

  /** Resolves when the written frames have left the process, or the link has ended. */
  async untilSent() {
    this.flush();
    while (this.isOpen && this.unsentBytes > 0) await delay(2);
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

exports.Link = Link;
exports.frameBytes = frameBytes;
