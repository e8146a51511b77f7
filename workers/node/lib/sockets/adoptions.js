// Follows the logins of sockets that were connected before they came to this worker. A handover starts all of them at
// once, so a login can wait for long behind the others. It counts as hanging only when the others no longer finish.
"use strict";

const { wholeMilliseconds } = require("./handle");
const timers = require("../timers");

/** @import { SocketHandle } from "./handle" */
/** @typedef {{ timer?: NodeJS.Timeout, releaseFrames?: () => void }} Adoption */

class Adoptions {
  /** @type {Map<SocketHandle, Adoption>} the sockets without a verdict */
  #open = new Map();
  #lastLoginAt = -Infinity;
  #worker;

  /** @param {import("../worker").Worker} worker */
  constructor(worker) {
    this.#worker = worker;
  }

  get #timeoutMs() {
    return wholeMilliseconds(this.#worker.server.connectTimeout());
  }

  /** The time from which the remaining logins count as hanging. */
  get #deadline() {
    return this.#lastLoginAt + this.#timeoutMs;
  }

  /** @param {SocketHandle} handle */
  begin(handle) {
    this.#open.set(handle, {});
  }

  /**
   * Called when a socket has passed or failed its middleware. New clients do not count, because they never stop coming.
   * @param {SocketHandle} handle
   */
  noteLogin(handle) {
    if (this.#open.has(handle)) this.#lastLoginAt = timers.performance.now();
  }

  /** @param {SocketHandle} handle that has got its verdict, or has ended */
  end(handle) {
    const adoption = this.#open.get(handle);
    if (!adoption) return;
    this.#open.delete(handle);
    timers.clearTimeout(adoption.timer);
    adoption.releaseFrames?.();
  }

  /**
   * Replaces the `connectTimeout` of Socket.IO, which ignores the other logins.
   * @param {SocketHandle} handle
   */
  replaceTimeout(handle) {
    const adoption = this.#open.get(handle);
    if (!adoption) return;
    // Socket.IO has used the global timers.
    clearTimeout(handle.socket.client.connectTimeout);
    this.#watch(handle, adoption, this.#timeoutMs);
  }

  /**
   * Holds the connection's frames until the socket's verdict. The node holds them for only 30 to 45 s.
   * @param {SocketHandle | undefined} handle
   */
  holdFrames(handle) {
    const adoption = handle && this.#open.get(handle);
    if (!adoption || adoption.releaseFrames) return;
    // A middleware of the engine hangs, so the event closes the connection.
    if (!handle.socket && timers.performance.now() >= this.#deadline) return;
    handle.connection.holdForLogin(new Promise((resolve) => (adoption.releaseFrames = resolve)));
    this.#watch(handle, adoption, this.#timeoutMs);
  }

  /** Called before the sockets leave this worker. The next worker would not get the held events. */
  stopHolding() {
    for (const [handle, { releaseFrames }] of this.#open) {
      if (!releaseFrames) continue;
      if (handle.socket?.connected) this.end(handle);
      else handle.reconnect();
    }
  }

  /**
   * @param {SocketHandle} handle
   * @param {Adoption} adoption
   * @param {number} delayMs
   */
  #watch(handle, adoption, delayMs) {
    // A timer that is late because the process was paused must not count that pause.
    const dueAt = timers.performance.now() + delayMs;
    const check = () => {
      adoption.timer = undefined;
      const { socket } = handle;
      if (socket?.connected) return;
      const remainingMs = this.#deadline - dueAt;
      if (remainingMs > 0) this.#watch(handle, adoption, Math.ceil(remainingMs));
      // As in Socket.IO, a socket in another namespace keeps the connection open, unless events wait.
      else if (adoption.releaseFrames || socket.client.nsps.size === 0) handle.reconnect();
    };
    adoption.timer ??= timers.setTimeout(check, delayMs).unref();
  }
}

module.exports = { Adoptions };
