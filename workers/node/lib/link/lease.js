// The time for which a worker may keep its placement keys.
"use strict";

const { clearTimeout, performance, setImmediate, setTimeout } = require("../timers");

/** The next renewal can wait behind a large message. Its bytes may pause this long: the keys stay for a second more. */
const TRANSFER_PAUSE_MS = 750;

/**
 * A lease counts from the time at which the worker reads it. After a block or a pause, the frames that wait may be
 * older than a takeover. So once the lease has run out, it is *in doubt* until the node has answered a `confirm`.
 */
class Lease {
  /** By `performance.now()`. */
  #endsAt = Infinity;
  /** The number of the last `confirm`. */
  #question = 0;
  /** @type {"trusted" | "in doubt" | "confirmed"} after `confirmed`, the next lease is trusted */
  #trust = "trusted";
  #canConfirm = false;
  #hasRead = false;
  #isCancelled = false;
  /** @type {NodeJS.Timeout | undefined} */
  #timer;
  #expire;
  #ask;

  /**
   * @param {() => void} expire
   * @param {(question: number) => void} ask sends `confirm`
   */
  constructor(expire, ask) {
    this.#expire = expire;
    this.#ask = ask;
  }

  /** After a pause of the process, this is false before the timer has run. */
  get isValid() {
    return this.#endsAt === Infinity || (this.#trust === "trusted" && performance.now() < this.#endsAt);
  }

  /** @param {boolean} canConfirm false for a node of 0.2.0, whose leases the worker can only trust */
  noteNode(canConfirm) {
    this.#canConfirm = canConfirm;
    if (!canConfirm) this.#trust = "trusted";
  }

  /** @param {number} ms */
  renew(ms) {
    if (this.#isCancelled) return;
    if (this.#trust === "confirmed") this.#trust = "trusted";
    this.#extendTo(performance.now() + ms);
    this.#schedule();
  }

  /** @param {number} question of the frame `confirmed` */
  confirm(question) {
    if (question === this.#question) this.#trust = "confirmed";
  }

  /** @param {boolean} isTransfer whether the bytes are a part of a large message */
  noteBytes(isTransfer) {
    this.#hasRead = true;
    if (isTransfer && !this.#isCancelled) this.#extendTo(Math.max(this.#endsAt, performance.now() + TRANSFER_PAUSE_MS));
  }

  /** The worker has given up its keys, so it needs no lease. */
  release() {
    this.cancel();
    this.#endsAt = Infinity;
  }

  /** The link has ended. The present lease still runs out. */
  cancel() {
    this.#isCancelled = true;
    clearTimeout(this.#timer);
  }

  /** @param {number} time */
  #extendTo(time) {
    if (this.#canConfirm && performance.now() >= this.#endsAt) {
      this.#trust = "in doubt";
      this.#ask(++this.#question);
    }
    this.#endsAt = time;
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
    setImmediate(() =>
      now >= this.#endsAt && !this.#hasRead && !this.#isCancelled ? this.#expire() : this.#schedule(),
    );
  }
}

module.exports = { Lease };
