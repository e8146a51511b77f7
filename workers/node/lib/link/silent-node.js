// Looks for a node that answers while the link is silent. If none does, as in a pause of all nodes, the link stays.
"use strict";

const { Dialer, NOT_NEEDED, urlsAfter } = require("./dialer");
const { delay, setImmediate } = require("../timers");

const PAUSE_MS = 1000;

/**
 * @param {import("../options").Options} options
 * @param {URL} present the URL of the link
 * @param {AbortSignal} signal must be aborted after the call, too
 * @returns {Promise<void>} resolves a second after a node has answered, or after an abort
 */
async function untilNodeAnswers(options, present, signal) {
  const dialer = new Dialer(options, signal);
  const nextUrl = urlsAfter(options.urls, present);
  for (let hasAnswered = false; !hasAnswered;) {
    const attempt = await dialer.next(nextUrl);
    if (!attempt) return;
    hasAnswered = !attempt.failure;
    attempt.ws.fail(NOT_NEEDED);
    // If all nodes have just resumed, the ping of the link arrives in this time.
    await delay(PAUSE_MS, undefined, { ref: false });
  }
  // After a blocked event loop, timers run before reads.
  await new Promise((resolve) => setImmediate(resolve));
}

module.exports = { untilNodeAnswers };
