// Holds back the frames of one connection while its handlers await a change of rooms. On npm's server, that `await`
// ends before the next packet is read, so applications add listeners and set variables after it.
// The frames also wait for a slow login at a handover.
"use strict";

const { nextTick, performance } = require("../timers");
const { warnOnce } = require("../warnings");

/** The node counts a held frame as handled, and sends more. So beyond these limits, the oldest frame goes on. */
const MAX_FRAMES = 1024;
const MAX_HOLD_MS = 30_000;
/** Behind a login, this limit replaces both, because an event that goes on is dropped. */
const MAX_LOGIN_FRAMES = 10_000;

/**
 * Calls `next` when the ticks and the settled promises of the running code are over.
 * @param {() => void} next
 */
const afterReactions = (next) => void Promise.resolve().then(() => nextTick(next));

class HeldFrames {
  #waits = 0;
  #logins = 0;
  /** @type {{ heldAt: number, handle: () => void }[]} */
  #frames = [];
  #isHandling = false;
  #link;

  /** @param {Pick<import("../link/link").Link, "hasLease" | "isOpen" | "untilLease">} link */
  constructor(link) {
    this.#link = link;
  }

  /** Whether the next frame of the connection must go through `add`. */
  get isHolding() {
    return this.#waits + this.#logins > 0 || this.#isHandling || this.#frames.length > 0;
  }

  get size() {
    return this.#frames.length;
  }

  /** @param {Promise<void>} change never rejects */
  async holdUntil(change) {
    this.#waits += 1;
    await change;
    afterReactions(() => {
      this.#waits -= 1;
      this.#handleNext();
    });
  }

  /** @param {Promise<void>} verdict never rejects */
  async holdForLogin(verdict) {
    this.#logins += 1;
    await verdict;
    afterReactions(() => {
      this.#logins -= 1;
      this.#handleNext();
    });
  }

  /** @param {() => void} handle handles the frame */
  add(handle) {
    this.#frames.push({ heldAt: performance.now(), handle });
    this.#handleNext();
  }

  #handleNext() {
    if (this.#isHandling || this.#frames.length === 0) return;
    if (this.#logins > 0) {
      if (this.#frames.length <= MAX_LOGIN_FRAMES) return;
      warnOnce(
        "slow login",
        `A client's events are dropped, because more than ${MAX_LOGIN_FRAMES} are waiting for its middleware to finish`,
      );
    } else if (this.#waits > 0) {
      if (this.#frames.length <= MAX_FRAMES && performance.now() - this.#frames[0].heldAt < MAX_HOLD_MS) return;
      warnOnce(
        "held frames",
        `A client's events no longer wait for an awaited join or leave, because more than ${MAX_FRAMES} wait, or one has waited ${MAX_HOLD_MS} ms`,
      );
    } else if (!this.#link.hasLease && this.#link.isOpen) return void this.holdUntil(this.#link.untilLease());
    this.#isHandling = true;
    afterReactions(() => {
      this.#isHandling = false;
      this.#handleNext();
    });
    this.#frames.shift()?.handle();
  }
}

exports.HeldFrames = HeldFrames;
