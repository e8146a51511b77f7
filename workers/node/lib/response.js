// The response that middleware gets for a handshake. A node has sent the real one, so this one goes nowhere.
"use strict";

const { ServerResponse } = require("node:http");
const { atMost } = require("./timers");
const { warnOnce } = require("./warnings");

/** How long a client waits for what middleware does at the end of the response. */
const MAX_END_MS = 2000;
const SLOW_END = `A middleware of io.engine.use has not ended its response after ${MAX_END_MS} ms, so the client goes on without it. Check the session store`;
const NO_COOKIES =
  "A middleware of io.engine.use has set a cookie. Cookies are not sent, because the nodes answer the handshake. " +
  "Set the cookie in an HTTP request before the client connects";

/** Middleware wraps `writeHead` and `end`, or listens for `finish`, to save a session or to write a log. */
class HandshakeResponse {
  hasEnded = false;
  /** @type {Promise<void>} resolves when a call of `end` has passed all wrappers */
  ended;

  /**
   * @param {import("node:http").IncomingMessage} request
   * @param {boolean} isReal whether the response behaves as one. Otherwise `end` runs no hook and no listener
   */
  constructor(request, isReal) {
    this.response = new ServerResponse(request);
    this.isReal = isReal;
    this.ended = new Promise((resolve) => {
      const end = () => {
        const isFirst = !this.hasEnded;
        this.hasEnded = true;
        resolve();
        if (isReal && isFirst) this.#finish();
        return this.response;
      };
      Object.assign(this.response, { end });
    });
  }

  #finish() {
    const { response } = this;
    ServerResponse.prototype.end.call(response, undefined, "utf8");
    if (response.hasHeader("set-cookie")) warnOnce("cookie", NO_COOKIES);
    response.emit("finish");
    response.emit("close");
  }

  /**
   * Ends the response, as Engine.IO does after the last middleware.
   * @param {number} status
   */
  async end(status) {
    if (!this.isReal) return;
    try {
      if (!this.response.headersSent) this.response.writeHead(status);
      this.response.end();
    } catch (error) {
      return warnOfFailedEnd(error);
    }
    await atMost(MAX_END_MS, this.ended);
    if (!this.hasEnded) warnOnce("slow end", SLOW_END);
  }
}

/** @param {unknown} error */
const warnOfFailedEnd = (error) =>
  warnOnce("failed end", `A middleware of io.engine.use has failed at the end of its response: ${error}`);

module.exports = { HandshakeResponse, warnOfFailedEnd };
