// Finds the node that takes a worker's link over, after the present node has sent `move`.
"use strict";

const { Dialer, NOT_NEEDED, urlsAfter } = require("./dialer");
const { clearInterval, delay, setInterval } = require("../timers");
const { NO_LISTENER } = require("./websocket");

/** @import { Welcome } from "./frames" */
/** @import { WebSocketClient } from "./websocket" */

/** A single URL can be that of a balancer, which chooses a node for each attempt. */
const MIN_ATTEMPTS = 8;
const PAUSE_MS = 20;
/** A node that stops waits twice as long, and can ask a second time with a ticket that any node accepts. */
const SEARCH_MS = 4000;
/** The search counts intervals, so that a blocked event loop does not use its time up. */
const INTERVAL_MS = 500;

/**
 * @param {import("../worker").Worker} worker
 * @param {{ url: URL, placement: string | null }} present the node of the link
 * @param {object} hello with the ticket
 * @param {boolean} isReturn makes one attempt, at the preferred node
 * @param {AbortSignal} signal
 * @returns {Promise<{ url: URL, ws: WebSocketClient, welcome: Welcome } | undefined>} nothing if no node takes the link
 */
async function findArrival(worker, present, hello, isReturn, signal) {
  const { options, preferredUrl } = worker;
  const search = new AbortController();
  const end = () => search.abort();
  let msLeft = SEARCH_MS;
  const timer = setInterval(() => (msLeft -= INTERVAL_MS) <= 0 && end(), INTERVAL_MS);
  signal.addEventListener("abort", end);
  const dialer = new Dialer(options, search.signal);
  const nextUrl = isReturn ? () => preferredUrl : urlsAfter(options.urls, present.url);
  let attemptsLeft = isReturn ? 1 : Math.max(MIN_ATTEMPTS, 2 * options.urls.length);
  try {
    for (;;) {
      const attempt = await dialer.next(() => (attemptsLeft-- > 0 ? nextUrl() : undefined));
      if (!attempt) return undefined;
      const { url, ws, failure } = attempt;
      const welcome = failure
        ? undefined
        : await greet(ws, { ...hello, preferred: worker.prefers(url) }, search.signal);
      // Who is active, and who has which key, holds only for one placement. Another one needs a new link.
      if (welcome?.arrival && (welcome.placement ?? null) === present.placement && ws.isOpen)
        return { url, ws, welcome };
      ws.abandon();
      await delay(PAUSE_MS);
    }
  } finally {
    clearInterval(timer);
    end();
  }
}

/**
 * @param {WebSocketClient} ws
 * @param {object} hello
 * @param {AbortSignal} signal
 * @returns {Promise<Welcome | undefined>}
 */
function greet(ws, hello, signal) {
  return new Promise((resolve) => {
    const cancel = () => ws.fail(NOT_NEEDED);
    /** @param {Welcome} [welcome] */
    const end = (welcome) => {
      signal.removeEventListener("abort", cancel);
      resolve(welcome);
    };
    signal.addEventListener("abort", cancel);
    ws.listener = { ...NO_LISTENER, message: (data) => end(readWelcome(data)), close: () => end() };
    ws.send(JSON.stringify(hello));
  });
}

/**
 * @param {string | Buffer} message
 * @returns {Welcome | undefined}
 */
function readWelcome(message) {
  try {
    const [, [kind, welcome]] = JSON.parse(String(message));
    return kind === "welcome" ? welcome : undefined;
  } catch {
    return undefined;
  }
}

module.exports = { findArrival };
