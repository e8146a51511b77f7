// Tells the node and the log when frames pile up in this worker, or when it drops some.
"use strict";

const { performance } = require("../timers");
const { warn } = require("../warnings");

const MIN_BYTES = 64 * 1024;
const REPORT_INTERVAL_MS = 1000;
/** About 5 s. This counts checks, so that a blocked event loop does not look like a slow node. */
const CHECKS_UNTIL_WARNING = 20;
const WARNING_INTERVAL_MS = 60_000;

class BacklogReports {
  /** @type {{ at: number, queuedBytes: number }[]} the checks whose bytes are not all sent, the oldest first */
  #checks = [];
  #hasReportedBytes = false;
  /** Times by `performance.now()`. */
  #reportedAt = -Infinity;
  #warnedAt = -Infinity;

  /** Called for each new WebSocket, which counts its own bytes. */
  restart() {
    this.#checks = [];
  }

  /** @param {import("../sockets/dispatcher").Dispatcher} dispatcher */
  check({ link, url, worker: { outbound } }) {
    if (!link.isOpen) return;
    const now = performance.now();
    const { queuedBytes, unsentBytes } = link;
    this.#checks.push({ at: now, queuedBytes });
    while (this.#checks[0]?.queuedBytes <= queuedBytes - unsentBytes) this.#checks.shift();
    const ageMs = Math.round(now - (this.#checks[0]?.at ?? now));
    const isPiling = unsentBytes >= MIN_BYTES;
    if (isPiling && this.#checks.length > CHECKS_UNTIL_WARNING && now - this.#warnedAt >= WARNING_INTERVAL_MS) {
      this.#warnedAt = now;
      warn(
        `Emits pile up in this worker: ${unsentBytes} bytes wait for the node at ${url.host}, the oldest for ${Math.round(ageMs / 1000)} s. ` +
          "Acks are queued behind them. Emit less, or add nodes or bandwidth",
      );
    }
    const hasNews = isPiling || this.#hasReportedBytes || outbound.dropped > 0;
    if (!hasNews || now - this.#reportedAt < REPORT_INTERVAL_MS) return;
    link.send("backlog", unsentBytes, ageMs, outbound.dropped);
    outbound.dropped = 0;
    this.#hasReportedBytes = isPiling;
    this.#reportedAt = now;
  }
}

module.exports = { BacklogReports };
