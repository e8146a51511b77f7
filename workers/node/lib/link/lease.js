// The time for which a worker may keep its placement keys.
"use strict";

const { clearTimeout, performance, setImmediate, setTimeout } = require("../timers");

/** The next renewal can wait behind a large message. Its bytes may pause this long: the keys stay for a second more. */
const TRANSFER_PAUSE_MS = 750;

class Lease {
  /** By `performance.now()`. */
  #endsAt = Infinity;
  #hasRead = false;
  #isCancelled = false;
  /** @type {NodeJS.Timeout | undefined} */
  #timer;
  #expire;

  /** @param {() => void} expire */
  constructor(expire) {
    this.#expire = expire;
  }

  /** After a pause of the process, this is true before the timer has run. */
  get hasRunOut() {
    return performance.now() >= this.#endsAt;
  }

  /** @param {number} ms */
  renew(ms) {
    if (this.#isCancelled) return;
    this.#endsAt = performance.now() + ms;
    this.#schedule();
  }

  /** @param {boolean} isTransfer whether the bytes are a part of a large message */
  noteBytes(isTransfer) {
    this.#hasRead = true;
    if (isTransfer) this.#endsAt = Math.max(this.#endsAt, performance.now() + TRANSFER_PAUSE_MS);
  }

  cancel() {
    this.#isCancelled = true;
    this.#endsAt = Infinity;
    clearTimeout(this.#timer);
  }

  #schedule() {
    clearTimeout(this.#timer);
    if (this.#isCancelled) return;
    this.#timer = setTimeout(() => this.#check(), Math.max(this.#endsAt - performance.now(), 1));
  }

  /** After a blocked event loop, timers run before reads. So only a later poll that finds nothing ends the lease. */
  #check() {
    const now = performance.now();
    this.#hasRead = false;
    setImmediate(() => (now >= this.#endsAt && !this.#hasRead ? this.#expire() : this.#schedule()));
  }
}

module.exports = { Lease };
