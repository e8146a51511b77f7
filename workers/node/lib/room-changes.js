// Waits until joins and leaves have taken effect on all nodes: for `confirmRooms`, and for the awaited joins of 0.1.5.
// The promises never reject: a join cannot fail on npm's server, so applications do not catch a rejection.
"use strict";

const { Origin } = require("./life-cycle");
const official = require("./official");
const { ATTEMPT_MS } = require("./questions");
const { warn } = require("./warnings");

/** @import { Connection } from "./engine" */
/** @import { SocketHandle } from "./handle" */

/** A `fetch` waits for the worker's earlier changes. Nobody is in this room, so the result is small. */
const EMPTY_ROOM = "$flotilla:nobody";

/**
 * Starts its work at the first `await` or `then`. So a join that nobody awaits costs no question, and delays no event.
 * @extends {Promise<void>}
 */
class LazyPromise extends Promise {
  #start;
  /** @type {Promise<void> | undefined} */
  #started;

  /** @param {() => Promise<void>} start */
  constructor(start) {
    super((resolve) => resolve());
    this.#start = start;
  }

  static get [Symbol.species]() {
    return Promise;
  }

  /** @type {Promise<void>["then"]} */
  then(onResolved, onRejected) {
    return (this.#started ??= this.#start()).then(onResolved, onRejected);
  }
}

class RoomChanges {
  /** @type {Promise<void> | undefined} the last question, unless a change has followed it */
  #confirmation;
  #lastNamespace = "/";
  #hasWarned = false;
  #worker;

  /** @param {import("./worker").Worker} worker */
  constructor(worker) {
    this.#worker = worker;
  }

  /**
   * Call it after the frame of a change.
   * @param {string} namespace
   * @param {SocketHandle} [handle] if the change concerns one socket
   * @returns {Promise<void> | undefined} the result of the application's call
   */
  promise(namespace, handle) {
    const { behaviours } = this.#worker;
    this.#lastNamespace = namespace;
    if (behaviours.has("immediate_rooms") || !behaviours.has("awaited_rooms")) return undefined;
    // A change in the middleware of a new socket takes effect with the connect.
    if (handle?.origin === Origin.NEW && !handle.hasVerdict) return Promise.resolve();
    // A socket ends with its link.
    if (handle && (handle.hasEnded || !handle.link.isOpen)) return Promise.resolve();
    this.#confirmation = undefined;
    const caller = this.#worker.dispatcher?.runningConnection;
    return new LazyPromise(() => this.#await(namespace, caller, handle?.connection));
  }

  /** An earlier answer does not cover the joins of a middleware whose socket has connected since, so this always asks. */
  confirmAll() {
    this.#confirmation = undefined;
    return this.#await(this.#lastNamespace, this.#worker.dispatcher?.runningConnection, undefined);
  }

  /**
   * @param {string} namespace
   * @param {Connection | undefined} caller whose handler has made the change
   * @param {Connection | undefined} target
   */
  async #await(namespace, caller, target) {
    const confirmation = (this.#confirmation ??= this.#confirm(namespace));
    // A connection of a closed link must not wait for the next link.
    for (const connection of new Set([caller, target])) if (connection?.link.isOpen) connection.holdUntil(confirmation);
    await confirmation;
    this.#worker.dispatcher?.noteRunning(caller);
  }

  /** @param {string} namespace */
  async #confirm(namespace) {
    const isConfirmed = await this.#ask(namespace);
    if (!isConfirmed && !this.#hasWarned)
      warn("The cluster has not confirmed an awaited join or leave, which may have failed. The application goes on");
    this.#hasWarned = !isConfirmed;
  }

  /**
   * @param {string} namespace
   * @returns {Promise<boolean>} whether all changes so far have taken effect
   */
  #ask(namespace) {
    const { dispatcher, fetches, isStarted, link, questions } = this.#worker;
    const fetch = ["fetch", namespace, [EMPTY_ROOM], []];
    // A server that has not started sends its changes when it starts, and the application may start it after the `await`.
    if (!isStarted && !link) return Promise.resolve(!this.#worker.isStopped);
    // The change waits for the next link, and so does this call.
    if (!link) return fetches.fetch(JSON.stringify(fetch).slice(0, -1), ATTEMPT_MS).then(Boolean, () => false);
    // A join of no rooms confirms the changes before it.
    const frame = dispatcher?.features.has("confirmed_rooms") ? ["sockets_join", namespace, [], [], []] : fetch;
    return new Promise((end) => link.send(...frame, questions.ask({ answer() {}, end }, ATTEMPT_MS)));
  }
}

// Socket.IO's operator drops the result of the adapter. It exports only the type of that class.
const operator = Object.getPrototypeOf(official.Namespace.prototype.except.call({}, []));
for (const name of ["socketsJoin", "socketsLeave"]) {
  const change = operator[name];
  operator[name] = function (/** @type {unknown[]} */ ...args) {
    change.apply(this, args);
    return this.adapter.promiseOfChange?.();
  };
}

module.exports = { RoomChanges };
