// Opens a WebSocket to one of several nodes. A slow attempt continues beside the next one, and the first to open wins.
"use strict";

const { clearTimeout, setTimeout } = require("../timers");
const { NO_LISTENER, WebSocketClient } = require("./websocket");

/**
 * @typedef {object} Attempt
 * @property {URL} url
 * @property {WebSocketClient} ws open, unless there is a `failure`
 * @property {import("./websocket").Failure} [failure]
 */

const NEXT_ATTEMPT_MS = 1000;
const PROBE_TIMEOUT_MS = 1000;
/** How long a node may take for the handshake of the WebSocket, and again for its `welcome`. */
const DIAL_TIMEOUT_MS = 10_000;
const NO_ANSWER = { reason: "it does not answer" };
const NOT_NEEDED = { reason: "the worker no longer needs it" };

/**
 * @param {URL[]} urls
 * @param {URL} last
 * @returns {() => URL} gives the URLs in turn, from the one behind `last` on
 */
function urlsAfter(urls, last) {
  let turn = urls.findIndex(({ href }) => href === last.href);
  return () => urls[++turn % urls.length];
}

class Dialer {
  /** @type {Set<Attempt>} the attempts that `next` has not returned */
  #attempts = new Set();
  #wake = () => {};
  #options;
  #signal;

  /**
   * @param {import("../options").Options} options
   * @param {AbortSignal} signal ends all attempts
   */
  constructor({ key, tls }, signal) {
    this.#options = { authorization: `Bearer ${key}`, tls };
    this.#signal = signal;
    signal.addEventListener("abort", () => this.#cancel(), { once: true });
  }

  /**
   * Starts an attempt each second, until one opens or fails. The caller must give an open WebSocket a listener at once.
   * @param {() => URL | undefined} nextUrl
   * @returns {Promise<Attempt | undefined>} nothing after an abort, or when no URL and no attempt is left
   */
  async next(nextUrl) {
    while (!this.#signal.aborted) {
      const attempts = [...this.#attempts];
      const ended = attempts.find(({ ws }) => ws.isOpen) ?? attempts.find(({ failure }) => failure);
      if (ended) {
        this.#attempts.delete(ended);
        if (!ended.failure) this.#cancel();
        return ended;
      }
      const url = nextUrl();
      if (url) this.#start(url);
      if (this.#attempts.size === 0) break;
      await new Promise((resolve) => {
        const timer = setTimeout(resolve, NEXT_ATTEMPT_MS);
        this.#wake = () => resolve(clearTimeout(timer));
      });
    }
    return undefined;
  }

  /** @param {URL} url */
  #start(url) {
    const end = () => {
      clearTimeout(timer);
      if (this.#attempts.has(attempt)) this.#wake();
    };
    const ws = new WebSocketClient(url, this.#options, {
      ...NO_LISTENER,
      open: end,
      close: (failure) => {
        attempt.failure = failure;
        end();
      },
    });
    const timer = setTimeout(() => ws.fail(NO_ANSWER), DIAL_TIMEOUT_MS);
    /** @type {Attempt} */
    const attempt = { url, ws };
    this.#attempts.add(attempt);
  }

  #cancel() {
    for (const { ws } of this.#attempts) ws.fail(NOT_NEEDED);
    this.#attempts.clear();
    this.#wake();
  }
}

/**
 * Dials one node without linking to it.
 * @param {URL} url
 * @param {import("../options").Options} options
 * @returns {Promise<import("./websocket").Failure>} with the status 101 if the node accepts workers
 */
function probe(url, { key, tls }) {
  return new Promise((resolve) => {
    const timer = setTimeout(() => ws.fail(NO_ANSWER), PROBE_TIMEOUT_MS);
    const ws = new WebSocketClient(
      url,
      { authorization: `Bearer ${key}`, tls },
      {
        ...NO_LISTENER,
        open: () => ws.fail({ ...NOT_NEEDED, status: 101, tenure: ws.tenure }),
        close: (failure) => {
          clearTimeout(timer);
          resolve(failure);
        },
      },
    );
  });
}

module.exports = { DIAL_TIMEOUT_MS, Dialer, NOT_NEEDED, NO_ANSWER, probe, urlsAfter };
