// Waits until joins and leaves have taken effect on all nodes, for `confirmRooms`.
// The promise never rejects: a join cannot fail on npm's server, so applications do not catch a rejection.
"use strict";

const { ATTEMPT_MS } = require("./questions");
const { warn } = require("../warnings");

/** A `fetch` waits for the worker's earlier changes. Nobody is in this room, so the result is small. */
const EMPTY_ROOM = "$flotilla:nobody";

class RoomChanges {
  /** The namespace of the last join or leave. */
  lastNamespace = "/";
  #hasWarned = false;
  #worker;

  /** @param {import("../worker").Worker} worker */
  constructor(worker) {
    this.#worker = worker;
  }

  /** Holds the later frames of the calling handler's connection meanwhile. */
  async confirmAll() {
    const caller = this.#worker.dispatcher?.runningConnection;
    const confirmation = this.#confirm();
    // A connection of a closed link must not wait for the next link.
    if (caller?.link.isOpen) caller.holdUntil(confirmation);
    await confirmation;
    this.#worker.dispatcher?.noteRunning(caller);
  }

  async #confirm() {
    const isConfirmed = await this.#ask(this.lastNamespace);
    if (!isConfirmed && !this.#hasWarned)
      warn(
        "The cluster has not confirmed an awaited join or leave, which may have failed. The await has resolved anyway",
      );
    this.#hasWarned = !isConfirmed;
  }

  /**
   * @param {string} namespace
   * @returns {Promise<boolean>} whether all changes so far have taken effect
   */
  #ask(namespace) {
    const { fetches, isStarted, isStopped, link, questions } = this.#worker;
    if (link) {
      // A join of no rooms confirms the changes before it.
      return new Promise((end) =>
        link.send("sockets_join", namespace, [], [], [], questions.ask({ answer() {}, end }, ATTEMPT_MS)),
      );
    }
    // A server that has not started sends its changes when it starts, and the application may start it after the `await`.
    if (!isStarted) return Promise.resolve(!isStopped);
    // The change waits for the next link, and so does this call.
    const target = JSON.stringify(["fetch", namespace, [EMPTY_ROOM], []]).slice(0, -1);
    return fetches.fetch(target, ATTEMPT_MS).then(Boolean, () => false);
  }
}

exports.RoomChanges = RoomChanges;
