// Decides whether the last active worker may still save, after it has lost contact with the cluster. No I/O.
"use strict";

/** @param {string} token names a tenure */
function parseTenure(token) {
  const [number, process] = token.split(".");
  return { number: Number(number), process };
}

class LastTenure {
  /** Whether no other process is known to have been active since this one. */
  isOwn = false;
  /** @type {string | undefined} a node of 0.2.0 sends none */
  #token;
  #neededWitnesses = Infinity;
  /** @type {Set<string>} the URLs of the nodes that are down, or refuse links and know of no later tenure */
  #witnesses = new Set();
  #workerCount = 1;
  #hadStandby = false;

  /** @param {import("../link/frames").FrameOf<"lease">} lease */
  noteLease([, , isActive, , token, neededWitnesses = Infinity]) {
    this.isOwn = Boolean(isActive || token);
    this.#token = token;
    this.#neededWitnesses = neededWitnesses;
    this.#witnesses.clear();
    this.noteWorkers(this.#workerCount);
  }

  /** @param {number} count includes this worker. A frame that was read after the lease has expired counts too */
  noteWorkers(count) {
    this.#workerCount = count;
    this.#hadStandby ||= this.isOwn && count > 1;
  }

  /**
   * @param {string} url of a node that has not opened a link
   * @param {{ isRefused?: boolean, status?: number, tenure?: string }} failure `tenure` is the latest one that the node knows
   */
  noteFailedDial(url, { isRefused, status, tenure }) {
    if (tenure && this.#token) {
      const [latest, own] = [parseTenure(tenure), parseTenure(this.#token)];
      if (latest.number > own.number && latest.process !== own.process) this.isOwn = false;
    }
    // A node that accepts workers can activate a standby at any moment, so it is not a witness.
    if (isRefused || (tenure && status !== 101)) this.#witnesses.add(url);
    else this.#witnesses.delete(url);
  }

  get maySave() {
    return this.isOwn && (!this.#hadStandby || this.#witnesses.size >= this.#neededWitnesses);
  }
}

module.exports = { LastTenure };
