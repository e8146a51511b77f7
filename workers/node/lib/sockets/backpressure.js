// Follows the packets that one client has not received yet, for `drain` and `writeBuffer` of `socket.conn`.
//
// A packet is first *unmarked*. The worker then sends a mark behind it, in the frame `watch_outbox`. When the node
// reports that mark, the packet is part of the reported size. One mark is under way at a time, which limits the cost.
"use strict";

/** @import { Dispatcher } from "./dispatcher" */
/** @import { Connection } from "./engine" */
/** @import { SocketHandle } from "./handle" */
/** @typedef {{ packets: number, bytes: number }} Size */

/** @returns {Size} */
const noPackets = () => ({ packets: 0, bytes: 0 });

class Backpressure {
  /** Whether the application has read a size. Only then do broadcasts count, because that needs their recipients. */
  isMeasured = false;
  #unmarked = noPackets();
  #marked = noPackets();
  #reported = noPackets();
  #mark = 0;
  /** Whether the node has reported a mark since the last `drain`. */
  #isDrainDue = false;
  /** @type {Set<SocketHandle>} the sockets that need the next mark */
  #due = new Set();
  /** @type {Set<SocketHandle>} the sockets whose node has not reported the last mark */
  #awaited = new Set();
  /** @type {object[]} */
  #writeBuffer = [];
  #placeholder;
  #connection;
  #dispatcher;

  /**
   * @param {Connection} connection
   * @param {Dispatcher} dispatcher
   * @param {Size} written the packets that the running code has just written
   */
  constructor(connection, dispatcher, written) {
    this.#connection = connection;
    this.#dispatcher = dispatcher;
    this.#unmarked = written;
    // Applications also add up the lengths of `data`. The worker keeps no packet, so each has the average length.
    const averageData = () => " ".repeat(this.packets === 0 ? 0 : Math.round(this.bytes / this.packets));
    this.#placeholder = Object.defineProperty({ type: "message" }, "data", { get: averageData, enumerable: true });
    for (const handle of connection.handles) this.watch(handle);
  }

  get packets() {
    return this.#unmarked.packets + this.#marked.packets + this.#reported.packets;
  }

  get bytes() {
    return this.#unmarked.bytes + this.#marked.bytes + this.#reported.bytes;
  }

  /** A producer reads this after each emit, so one array is reused. */
  get writeBuffer() {
    const { packets } = this;
    const buffer = this.#writeBuffer;
    while (buffer.length < packets) buffer.push(this.#placeholder);
    buffer.length = packets;
    return buffer;
  }

  /**
   * @param {SocketHandle} handle
   * @param {number} bytes
   */
  noteWrite(handle, bytes) {
    if (handle.hasEnded) return;
    this.#unmarked.packets += 1;
    this.#unmarked.bytes += bytes;
    this.watch(handle);
  }

  /** @param {SocketHandle} handle */
  watch(handle) {
    this.#due.add(handle);
    this.#scheduleMark();
  }

  #scheduleMark() {
    if (this.#awaited.size > 0 || this.#due.size === 0) return;
    this.#dispatcher.dueMarks.add(this);
    this.#dispatcher.link.scheduleFlush();
  }

  /** Called at the end of a message. A socket in the middleware gets its mark when it is connected. */
  sendMark() {
    const handles = [...this.#due].filter(({ socket }) => socket?.connected);
    this.#due.clear();
    if (handles.length === 0) return;
    const mark = ++this.#mark;
    this.#awaited = new Set(handles);
    this.#marked = this.#unmarked;
    this.#unmarked = noPackets();
    for (const handle of handles) handle.send("watch_outbox", mark);
  }

  /**
   * @param {SocketHandle} handle
   * @param {number} mark
   * @param {Size} size of the whole connection's outbox
   */
  report(handle, mark, size) {
    if (handle.hasEnded) return;
    this.#reported = size;
    if (mark === this.#mark) this.#confirm(handle);
    // Newer packets do not delay the event, because a steady flow of other emits would then suppress it.
    if (size.packets > 0 || (this.#awaited.size > 0 && !this.#isDrainDue)) return;
    this.#isDrainDue = false;
    this.#connection.emitDrain();
  }

  /** @param {SocketHandle} handle */
  #confirm(handle) {
    if (!this.#awaited.delete(handle) || this.#awaited.size > 0) return;
    this.#marked = noPackets();
    this.#isDrainDue = true;
    this.#scheduleMark();
  }

  /** @param {SocketHandle} handle that has ended, and gets no further report */
  remove(handle) {
    this.#due.delete(handle);
    this.#confirm(handle);
    const others = [...this.#connection.handles].filter(({ socket }) => socket?.connected);
    for (const other of others) this.watch(other);
    if (others.length > 0) return;
    this.#unmarked = noPackets();
    this.#reported = noPackets();
  }
}

exports.Backpressure = Backpressure;
