// Connects a standby to the HTTP port of the active worker, and remembers failures so that only the first requests wait.
"use strict";

const { once } = require("node:events");
const net = require("node:net");
const tls = require("node:tls");
const { clearTimeout, performance, setTimeout } = require("../timers");

const DIAL_TIMEOUT_MS = 5000;
/** After an attempt that took this long to fail, further attempts run in the background. */
const SLOW_FAILURE_MS = 1000;

/** The port is open, but its certificate or its protocol does not fit. Waiting does not help. */
class TlsError extends Error {}

class ActivePort {
  /** By `performance.now()`: the first failure since the last success. */
  failingSince = Infinity;
  /** Ends the attempts in the background. */
  isAbandoned = false;
  /** @type {unknown} */
  #slowFailure;
  #tlsOptions;

  /**
   * @param {URL} url
   * @param {tls.SecureContextOptions} tlsOptions
   */
  constructor(url, tlsOptions) {
    this.url = url;
    this.#tlsOptions = tlsOptions;
  }

  /** Each request gets a connection of its own: the active worker could be closing one that is idle. */
  async connect() {
    if (this.#slowFailure) throw this.#slowFailure;
    const began = performance.now();
    try {
      const socket = await this.#dial();
      this.failingSince = Infinity;
      return socket.ref();
    } catch (error) {
      this.failingSince = Math.min(this.failingSince, performance.now());
      if (performance.now() - began >= SLOW_FAILURE_MS && !this.#slowFailure) this.#watch(error);
      throw error;
    }
  }

  /** @param {unknown} failure what requests get, until an attempt succeeds or fails quickly */
  async #watch(failure) {
    this.#slowFailure = failure;
    while (!this.isAbandoned) {
      const began = performance.now();
      const socket = await this.#dial().catch(() => undefined);
      socket?.destroy();
      if (socket || performance.now() - began < SLOW_FAILURE_MS) break;
    }
    this.#slowFailure = undefined;
  }

  async #dial() {
    const isSecure = this.url.protocol === "https:";
    const host = this.url.hostname.replace(/^\[|\]$/g, "");
    const port = Number(this.url.port || (isSecure ? 443 : 80));
    const socket = isSecure
      ? tls.connect({ servername: net.isIP(host) ? undefined : host, ...this.#tlsOptions, host, port })
      : net.connect({ host, port });
    const timer = setTimeout(() => socket.destroy(new Error("it does not answer")), DIAL_TIMEOUT_MS).unref();
    try {
      await once(socket.unref(), isSecure ? "secureConnect" : "connect");
      return socket.setNoDelay(true);
    } catch (/** @type {any} */ error) {
      const isRejected = socket instanceof tls.TLSSocket && socket.authorizationError;
      throw isRejected || error.code?.startsWith("ERR_SSL") ? new TlsError(error.message) : error;
    } finally {
      clearTimeout(timer);
    }
  }
}

exports.ActivePort = ActivePort;
exports.TlsError = TlsError;
