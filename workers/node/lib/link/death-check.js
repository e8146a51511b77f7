// Asks other nodes whether the cluster has declared the link's node dead, while that node is silent or fenced.
"use strict";

const { NOT_NEEDED, urlsAfter } = require("./dialer");
const { clearTimeout, delay, setTimeout } = require("../timers");
const { NO_LISTENER, WebSocketClient } = require("./websocket");

const PAUSE_MS = 200;
const RESPONSE_MS = 1000;
const Status = { ALIVE: 409, DEAD: 410 };

/**
 * @param {import("../options").Options} options
 * @param {URL} node
 * @param {string} incarnation
 * @returns {Promise<number | undefined>} the HTTP status of the response
 */
function ask({ key, tls }, node, incarnation) {
  const url = new URL(node);
  url.search += `${url.search && "&"}flotilla-incarnation=${encodeURIComponent(incarnation)}`;
  return new Promise((resolve) => {
    // The WebSocket opens if a proxy drops the query.
    const cancel = () => ws.fail(NOT_NEEDED);
    const timer = setTimeout(cancel, RESPONSE_MS).unref();
    /** @param {import("./websocket").Failure} failure */
    const close = ({ status }) => {
      clearTimeout(timer);
      resolve(status);
    };
    /** @type {WebSocketClient} */
    const ws = new WebSocketClient(
      url,
      { authorization: `Bearer ${key}`, tls },
      { ...NO_LISTENER, open: cancel, close },
    );
  });
}

/**
 * @param {import("../options").Options} options
 * @param {URL} present the URL of the link
 * @param {string} incarnation from its `welcome`
 * @param {() => boolean} isNeeded ends the check when it returns false
 */
async function isDeclaredDead(options, present, incarnation, isNeeded) {
  const nextUrl = urlsAfter(options.urls, present);
  for (let url = nextUrl(); ;) {
    await delay(PAUSE_MS, undefined, { ref: false });
    if (!isNeeded()) return false;
    const status = await ask(options, url, incarnation);
    if (status === Status.DEAD) return true;
    if (status !== Status.ALIVE) url = nextUrl();
  }
}

module.exports = { isDeclaredDead };
