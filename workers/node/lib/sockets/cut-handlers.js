// Collects the handlers that a handover cannot wait for, and tells the node, the log and their clients.
"use strict";

const { warn } = require("../warnings");

/** @import { Connection } from "./engine" */
/** @import { SocketHandle } from "./handle" */

class CutHandlers {
  #count = 0;
  /** @type {Set<Connection>} the connections that stay open, and whose clients wait for an ack */
  #waiting = new Set();
  #dispatcher;
  #drainTimeout;

  /**
   * @param {import("./dispatcher").Dispatcher} dispatcher
   * @param {number} drainTimeout
   */
  constructor(dispatcher, drainTimeout) {
    this.#dispatcher = dispatcher;
    this.#drainTimeout = drainTimeout;
  }

  /**
   * Call it when these sockets can no longer send.
   * @param {Iterable<SocketHandle>} handles
   * @param {number} [until] leaves out the events that were read after this time
   */
  note(handles, until = Infinity) {
    // The handover has not waited for older acks, because the application seems to ignore them.
    const since = this.#dispatcher.stoppedAt - this.#drainTimeout;
    for (const handle of handles) {
      const { withAck, withoutAck } = handle.unfinishedEvents(since, until);
      for (const event of [...withAck, ...withoutAck]) handle.reportDropped("cut", event);
      this.#count += withAck.length + withoutAck.length;
      if (withAck.length > 0 && handle.connection.readyState === "open") this.#waiting.add(handle.connection);
    }
  }

  /** Also closes the connections of the waiting clients, which makes their acks fail. */
  report() {
    const { link, runningHandlers } = this.#dispatcher;
    const count = Math.max(this.#count, runningHandlers);
    // If the link has broken, the timeout is not the cause.
    if (count === 0 || !link.isOpen) return;
    for (const { number } of this.#waiting) link.send("close", number, true);
    warn(
      `This worker has stopped with ${count} running ${count === 1 ? "handler" : "handlers"}, whose acks and remaining emits are lost. ` +
        `Raise FLOTILLA_WORKER_DRAIN_TIMEOUT, which is ${this.#drainTimeout} ms`,
    );
  }
}

exports.CutHandlers = CutHandlers;
