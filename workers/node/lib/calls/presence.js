// Runs the handler of `io.onPresence` for one batch of events at a time, across all links of a worker.
"use strict";

const { inspect } = require("node:util");
const { warn } = require("../warnings");

/** @import { Dispatcher } from "../sockets/dispatcher" */
/** @import { PresenceEvent } from "../../index" */
/** @typedef {(events: PresenceEvent[]) => unknown} Handler */
/** @typedef {{ dispatcher: Dispatcher, q: number, events: PresenceEvent[] }} Batch */

/** A node logs no more of a refusal. */
const MAX_REFUSAL_CHARS = 100;

/**
 * @param {Batch} batch
 * @param {string | null} refusal
 */
function answer({ dispatcher: { link }, q }, refusal) {
  if (link.isOpen) link.send("verdict", q, refusal && refusal.slice(0, MAX_REFUSAL_CHARS).toWellFormed());
}

class Presence {
  /** @type {Handler | undefined} */
  #handler;
  /** @type {import("../link/frames").Welcome | undefined} of the last link */
  #welcome;
  /** @type {Batch | undefined} the newest one that has come while the handler runs */
  #waiting;
  #isRunning = false;
  #hasWarned = false;

  get hasHandler() {
    return this.#handler !== undefined;
  }

  /** @param {Handler} handler */
  setHandler(handler) {
    this.#handler = handler;
    this.#checkNode();
  }

  /** @param {import("../link/frames").Welcome} welcome */
  linked(welcome) {
    this.#welcome = welcome;
    this.#checkNode();
  }

  #checkNode() {
    if (this.#hasWarned || !this.#handler || !this.#welcome || this.#welcome.presence) return;
    this.#hasWarned = true;
    warn('The handler of onPresence gets no events until all nodes have presence.notify = "application"');
  }

  /**
   * A batch comes during another one only if the cluster has given up on the earlier ones.
   * @param {Batch} batch
   */
  receive(batch) {
    if (!this.#handler) return answer(batch, "its worker has no handler; call io.onPresence");
    if (this.#waiting) answer(this.#waiting, "its handler is still busy with an earlier batch");
    this.#waiting = batch;
    if (!this.#isRunning) this.#runWaiting();
  }

  async #runWaiting() {
    this.#isRunning = true;
    while (this.#waiting) {
      const batch = this.#waiting;
      this.#waiting = undefined;
      // Otherwise no verdict can count, and the cluster repeats the batch.
      if (batch.dispatcher.link.isOpen) await this.#run(batch);
    }
    this.#isRunning = false;
  }

  /** @param {Batch} batch */
  async #run(batch) {
    const handler = /** @type {Handler} */ (this.#handler);
    batch.dispatcher.runningHandlers += 1;
    try {
      await handler(batch.events);
      answer(batch, null);
    } catch (error) {
      warn(`The handler of onPresence has failed, so the cluster repeats its events: ${inspect(error)}`);
      answer(batch, error instanceof Error ? `${error.name}: ${error.message}` : inspect(error));
    } finally {
      batch.dispatcher.runningHandlers -= 1;
    }
  }
}

module.exports = { Presence };
