// Measures how long the node of a link has been silent, and how long this process has been blocked.
"use strict";

const { clearInterval, performance, setInterval } = require("../timers");

/** A link that ends later than this after a block has another cause. */
const RECENT_MS = 5000;

/** A node without a lease repeats the frame `fenced` twice in this time. */
const FENCED_MS = 1000;

/** @param {number} ms */
const seconds = (ms) => Math.round(ms / 100) / 10;

class Heartbeat {
  /** Counts intervals and reads no clock, so that a blocked event loop does not look like a silent node. */
  #silentMs = 0;
  /** Times by `performance.now()`: of the last interval, and of the end of the last long block. */
  #tickedAt = performance.now();
  #blockEndedAt = -Infinity;
  #blockMs = 0;
  #fencedAt = -Infinity;
  #intervalMs;
  #overdueMs;
  #timeoutMs;
  #timer;

  /**
   * @param {import("./frames").Limits} limits
   * @param {() => void} tick called after each interval
   */
  constructor({ heartbeat_ms, timeout_ms, silence_ms = Infinity }, tick) {
    this.#overdueMs = silence_ms;
    this.#intervalMs = heartbeat_ms;
    this.#timeoutMs = timeout_ms;
    this.#timer = setInterval(() => {
      this.#silentMs += heartbeat_ms;
      this.#noteBlock();
      tick();
    }, heartbeat_ms);
  }

  get isOverdue() {
    return this.#silentMs > this.#overdueMs;
  }

  /** Whether the node has missed a ping, or has said that it has no lease. */
  get mayBeDead() {
    return this.#silentMs > this.#intervalMs || performance.now() - this.#fencedAt < FENCED_MS;
  }

  noteFenced() {
    this.#fencedAt = performance.now();
  }

  /** @returns {string | undefined} why the link must end */
  get timeout() {
    return this.#silentMs > this.#timeoutMs ? `it was silent for ${this.#timeoutMs} ms` : undefined;
  }

  unref() {
    this.#timer.unref();
  }

  noteBytes() {
    this.#silentMs = 0;
  }

  #noteBlock() {
    const now = performance.now();
    // The node counts from the last pong, which can be one interval older than the block.
    if (now - this.#tickedAt >= this.#timeoutMs - this.#intervalMs) {
      this.#blockMs = now - this.#tickedAt;
      this.#blockEndedAt = now;
    }
    this.#tickedAt = now;
  }

  /** @returns {string | undefined} why the node has ended the link, if the cause is in this process */
  stop() {
    clearInterval(this.#timer);
    this.#noteBlock();
    if (performance.now() - this.#blockEndedAt > RECENT_MS) return undefined;
    return (
      `this worker was blocked for ${seconds(this.#blockMs)} s, and the node waits for ${seconds(this.#timeoutMs)} s. ` +
      "Move long synchronous work to another thread or process, or raise the option pingTimeout or the setting gateway.worker_timeout"
    );
  }
}

exports.Heartbeat = Heartbeat;
