// The acks that the application has not sent yet for one socket. A handover waits for them.
"use strict";

/** @typedef {{ name: unknown, time: number }} PendingEvent `time` is when the event was read */

/** Beyond this number, the oldest ack is forgotten. */
const MAX_OLDER = 1024;

class PendingAcks {
  /** The newest ack, or 0. Most acks are sent before the next event, so they never enter the map, which is slower. */
  #newest = 0;
  #newestTime = 0;
  /** @type {unknown} */
  #newestEvent;
  /** @type {Map<number | undefined, PendingEvent> | undefined} the other acks */
  #older;

  /**
   * @param {number} ack
   * @param {number} time
   * @param {unknown} event its name
   */
  add(ack, time, event) {
    if (this.#newest !== 0) {
      const older = (this.#older ??= new Map());
      older.set(this.#newest, { name: this.#newestEvent, time: this.#newestTime });
      if (older.size > MAX_OLDER) older.delete(older.keys().next().value);
    }
    this.#newest = ack;
    this.#newestTime = time;
    this.#newestEvent = event;
  }

  /** @param {number | undefined} ack */
  delete(ack) {
    if (ack === this.#newest) this.#newest = 0;
    else this.#older?.delete(ack);
  }

  /** @returns {PendingEvent[]} */
  events() {
    const newest = this.#newest === 0 ? [] : [{ name: this.#newestEvent, time: this.#newestTime }];
    return [...(this.#older?.values() ?? []), ...newest];
  }

  /**
   * @param {number} since
   * @param {number} until
   */
  hasAnyBetween(since, until) {
    return this.events().some(({ time }) => time >= since && time <= until);
  }

  /** @param {number} since */
  hasAnySince(since) {
    if (this.#newest !== 0) return this.#newestTime >= since;
    return [...(this.#older?.values() ?? [])].some(({ time }) => time >= since);
  }
}

module.exports = { PendingAcks };
