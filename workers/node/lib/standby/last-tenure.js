// Decides whether the last active worker may still save, after it has lost contact with the cluster. No I/O.
"use strict";

/** The key moves at the earliest this long after the lease or the link has ended. */
const MOVE_DELAY_MS = 1000;

/** @param {string} token names a tenure */
function parseTenure(token) {
  const [number, process] = token.split(".");
  return { number: Number(number), process };
}

/** Times are by `performance.now()`. */
class LastTenure {
  /** Whether no other process is known to have been active since this one. */
  isOwn = false;
  /** @type {string | undefined} a node of 0.2.0 sends none */
  #token;
  #neededWitnesses = Infinity;
  /** @type {Set<string>} the URLs of the nodes that are down, or know of no later tenure */
  #witnesses = new Set();
  #hadStandby = false;
  #exclusiveUntil = -Infinity;

  /**
   * @param {import("../link/frames").FrameOf<"lease">} lease
   * @param {number} workerCount includes this worker
   * @param {number} now
   */
  noteLease([, ms, isActive, , token, neededWitnesses = Infinity], workerCount, now) {
    this.isOwn = Boolean(isActive || token);
    this.#token = token;
    this.#neededWitnesses = neededWitnesses;
    this.#witnesses.clear();
    this.#hadStandby ||= this.isOwn && workerCount > 1;
    this.#exclusiveUntil = now + ms + MOVE_DELAY_MS;
  }

  /** @param {number} now */
  noteEndOfLink(now) {
    this.#exclusiveUntil = Math.min(this.#exclusiveUntil, now + MOVE_DELAY_MS);
  }

  /**
   * @param {string} url of a node that has not opened a link
   * @param {{ isRefused?: boolean, tenure?: string }} failure `tenure` is the latest one that the node knows
   */
  noteFailedDial(url, { isRefused, tenure }) {
    if (tenure && this.#token) {
      const [latest, own] = [parseTenure(tenure), parseTenure(this.#token)];
      if (latest.number > own.number && latest.process !== own.process) this.isOwn = false;
    }
    if (isRefused || tenure) this.#witnesses.add(url);
    else this.#witnesses.delete(url);
  }

  /** @param {number} now */
  maySave(now) {
    const hasNoSuccessor = !this.#hadStandby || this.#witnesses.size >= this.#neededWitnesses;
    return this.isOwn && (hasNoSuccessor || now < this.#exclusiveUntil);
  }
}

module.exports = { LastTenure };
