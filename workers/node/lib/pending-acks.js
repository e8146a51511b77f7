// The acks that the application has not sent yet for one socket. A handover waits for them.
"use strict";

/** Beyond this number, the oldest ack is forgotten. */
const MAX_OLDER = 1024;

class PendingAcks {
  /** The newest ack, or 0. Most acks are sent before the next event, so they never enter the map, which is slower. */
  #newest = 0;
  #newestTime = 0;
  /** @type {Map<number | undefined, number> | undefined} the other acks, with the times of their events */
  #older;

  /**
   * @param {number} ack
   * @param {number} time
   */
  add(ack, time) {
    if (this.#newest !== 0) {
      const older = (this.#older ??= new Map());
      older.set(this.#newest, this.#newestTime);
      if (older.size > MAX_OLDER) older.delete(older.keys().next().value);
    }
    this.#newest = ack;
    this.#newestTime = time;
  }

  /** @param {number | undefined} ack */
  delete(ack) {
    if (ack === this.#newest) this.#newest = 0;
    else this.#older?.delete(ack);
  }

  /**
   * @param {number} since
   * @param {number} until
   */
  hasAnyBetween(since, until) {
    const times = [...(this.#older?.values() ?? []), ...(this.#newest === 0 ? [] : [this.#newestTime])];
    return times.some((time) => time >= since && time <= until);
  }

  /** @param {number} since */
  hasAnySince(since) {
    if (this.#newest !== 0) return this.#newestTime >= since;
    return [...(this.#older?.values() ?? [])].some((time) => time >= since);
  }
}

module.exports = { PendingAcks };
