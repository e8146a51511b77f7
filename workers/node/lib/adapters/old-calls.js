// Orders the calls that come through a kept adapter. A join or leave of another worker travels through the cluster,
// and its copy through Redis is faster. The calls behind that copy wait until the change has arrived here.
"use strict";

const { clearTimeout, nextTick, performance, setTimeout } = require("../timers");

/** The change never arrives if it has failed, or if a later change has undone it before its copy came. */
const MAX_WAIT_MS = 2000;

/** @typedef {{ isJoin: boolean, rooms: Map<string, Set<string>> }} Change the names of the rooms, by socket id */

class OldCalls {
  /** @type {{ endsAt: number, run: () => Change | void }[]} */
  #queue = [];
  /** @type {Change | undefined} */
  #awaited;
  /** @type {NodeJS.Timeout | undefined} */
  #timer;

  /** @param {() => Change | void} run carries a call out, or returns the change for which later calls must wait */
  add(run) {
    this.#queue.push({ endsAt: performance.now() + MAX_WAIT_MS, run });
    if (!this.#timer) this.#resume();
  }

  /**
   * @param {string} id
   * @param {string} room
   * @param {boolean} isJoin
   */
  noteChange(id, room, isJoin) {
    const awaited = this.#awaited;
    const rooms = awaited?.rooms.get(id);
    if (!awaited || !rooms) return;
    if (isJoin === awaited.isJoin) rooms.delete(room);
    const hasEnded = !isJoin && room === id;
    if (rooms.size === 0 || hasEnded) awaited.rooms.delete(id);
    // The adapter is in the middle of a change, and the next frame of the node comes later than this tick.
    if (awaited.rooms.size === 0) nextTick(() => this.#awaited === awaited && this.#resume());
  }

  #resume() {
    this.#timer = void clearTimeout(this.#timer);
    this.#awaited = undefined;
    for (let call = this.#queue.shift(); call; call = this.#queue.shift()) {
      const change = call.run();
      if (!change || change.rooms.size === 0 || call.endsAt <= performance.now()) continue;
      this.#awaited = change;
      this.#timer = setTimeout(() => this.#resume(), call.endsAt - performance.now()).unref();
      return;
    }
  }
}

module.exports = { OldCalls };
