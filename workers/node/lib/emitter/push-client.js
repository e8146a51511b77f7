// Posts one call to the HTTP API of the nodes, and repeats it, at the next node, for as long as that is safe.
"use strict";

const { randomInt } = require("node:crypto");
const http = require("node:http");
const https = require("node:https");
const { tlsOfEnvironment, variable } = require("../options");
const { clearTimeout, delay, performance, setTimeout } = require("../timers");
const { warn, warnOnce } = require("../warnings");

const URL_FIX =
  "Set FLOTILLA_PUSH_URL (or the option url) to the push.address of one or more nodes, such as http://10.0.0.1:7001,http://10.0.0.2:7001";
const KEY_FIX = "Set FLOTILLA_PUSH_KEY (or the option key) to one of the push.keys of the nodes";

/** A node that works answers within `raft.propose_timeout`. */
const ATTEMPT_MS = 10_000;
/** A large call gets more time. Two attempts and `MAX_TIMEOUT_MS` must stay within five minutes. */
const BYTES_PER_MS = 1500;
/** The cluster remembers an idempotency key for five minutes. */
const MAX_TIMEOUT_MS = 240_000;
const MAX_PAUSE_MS = 1000;
const IDLE_CONNECTION_MS = 4000;
/** A page of 1,000 members with the longest names fits. */
const MAX_ANSWER_CHARS = 16 * 1024 * 1024;

/** @typedef {{ repeated?: boolean, recipients?: number, members?: import("../../index").RoomMember[], next?: string | null }} Answer */

class PushError extends Error {
  name = "PushError";

  /**
   * @param {string} message
   * @param {{ code: string, happened: "no" | "unknown", status?: number, retryAfterMs?: number }} details
   */
  constructor(message, { code, happened, status, retryAfterMs = 0 }) {
    super(message);
    this.code = code;
    this.happened = happened;
    this.status = status;
    this.retryAfterMs = retryAfterMs;
  }
}

/** @param {string} text */
function baseUrl(text) {
  const address = text.trim();
  if (!/^https?:\/\/[^@]+$/.test(address) || !URL.canParse(address))
    throw new Error(`The address of a node is missing or invalid. ${URL_FIX}`);
  const { origin, pathname } = new URL(address);
  return new URL(origin + pathname.replace(/(\/v1)?\/*$/, "/v1/"));
}

/**
 * @param {URL} url
 * @param {http.IncomingMessage} response
 * @returns {Promise<PushError | Answer>}
 */
async function readResponse({ host }, response) {
  const { statusCode: status = 0, headers } = response;
  let text = "";
  for await (const chunk of response.setEncoding("utf8")) if ((text += chunk).length > MAX_ANSWER_CHARS) break;
  let answer;
  try {
    answer = JSON.parse(text);
  } catch {
    // A proxy or another server has answered.
  }
  if (status >= 200 && status < 300 && answer) {
    const { hint } = answer;
    // A job may repeat one mistake for each of its users.
    if (typeof hint === "string")
      warnOnce(hint.replace(/-?\d[\d.]*/g, ""), `The node at ${host} reports a problem with an Emitter call: ${hint}`);
    return answer;
  }
  const retryAfterMs = Number(headers["retry-after"]) * 1000 || 0;
  if (typeof answer?.error?.code !== "string") {
    const happened = status >= 500 ? "unknown" : "no";
    const message = `${host} answered HTTP ${status}, which is not the response of a Flotilla node. ${URL_FIX}`;
    return new PushError(message, { code: "BadAnswer", happened, status, retryAfterMs });
  }
  const { code, message, happened } = answer.error;
  return new PushError(`The node at ${host} answered ${code}: ${message}${status === 401 ? `. ${KEY_FIX}` : ""}`, {
    code,
    happened: happened === "no" ? "no" : "unknown",
    status,
    retryAfterMs,
  });
}

/**
 * Checks the options, apart from the URL, and adds the defaults.
 * @param {import("../../emitter").EmitterOptions} options
 */
function readPushOptions(options) {
  const {
    url = variable("FLOTILLA_PUSH_URL") ?? "",
    key = variable("FLOTILLA_PUSH_KEY"),
    tls = tlsOfEnvironment(),
    timeout = Number(variable("FLOTILLA_PUSH_TIMEOUT") ?? 30_000),
    ...unknown
  } = options;
  const [misspelt] = Object.keys(unknown);
  if (misspelt) throw new Error(`${misspelt} is not an option of Emitter. Use url, key, tls or timeout`);
  // A node for development has no keys.
  if (key !== undefined && (typeof key !== "string" || !/^[ -~]+$/.test(key.trim())))
    throw new Error(`The key is missing or invalid. ${KEY_FIX}`);
  if (typeof timeout !== "number" || !(timeout >= 0 && timeout <= MAX_TIMEOUT_MS))
    throw new Error(
      `Set FLOTILLA_PUSH_TIMEOUT (or the option timeout) to a number of milliseconds, up to ${MAX_TIMEOUT_MS}`,
    );
  return { url, key: key?.trim(), tls, timeout };
}

class PushClient {
  #nodes;
  #options;
  #turn;
  /** @type {number | undefined} since when no node has given a final answer */
  #failingSince;
  #failures = 0;
  #closing = new AbortController();

  /** @param {import("../../emitter").EmitterOptions} options */
  constructor(options) {
    this.#options = readPushOptions(options);
    const agentOptions = { ...this.#options.tls, keepAlive: true, timeout: IDLE_CONNECTION_MS };
    this.#nodes = String(this.#options.url)
      .split(",")
      .map(baseUrl)
      .map((base) => ({ base, agent: new (base.protocol === "https:" ? https : http).Agent(agentOptions) }));
    this.#turn = randomInt(this.#nodes.length);
  }

  /** The options for an equal client in another thread, unless this one is closed. */
  get options() {
    return this.#closing.signal.aborted ? undefined : this.#options;
  }

  /** From now on, each call fails at once, unless it may have happened already. */
  close() {
    this.#closing.abort();
  }

  /**
   * @param {string} name
   * @param {string} body
   * @param {string | undefined} key without an idempotency key, a change is repeated only if it has not happened
   * @param {number} calledAt by `performance.now()`. Calls that have waited through an outage share its timeout
   * @param {string} [channel] the nodes refuse the call if their application has another Redis key
   * @returns {Promise<PushError | Answer>}
   */
  async post(name, body, key, calledAt, channel) {
    const headers = {
      ...(this.#options.key && { authorization: `Bearer ${this.#options.key}` }),
      "content-type": "application/json",
      ...(key && { "idempotency-key": key }),
      ...(channel && { "flotilla-channel": encodeURIComponent(channel) }),
    };
    let mayHaveHappened = false;
    for (let attempt = 1; ; attempt++) {
      const signal = mayHaveHappened ? undefined : this.#closing.signal;
      if (signal?.aborted) return new PushError("The client is closed", { code: "Unreachable", happened: "no" });
      const result = await this.#attempt(name, headers, body, signal);
      const error = result instanceof PushError ? result : undefined;
      mayHaveHappened ||= error?.happened === "unknown";
      if (error && mayHaveHappened) error.happened = "unknown";
      const status = error?.status ?? 503;
      if (!error || (status !== 429 && status < 500)) {
        this.#failingSince = undefined;
        this.#failures = 0;
        return result;
      }
      this.#turn += 1;
      this.#failingSince ??= performance.now();
      const timeLeft = Math.max(this.#failingSince, calledAt) + this.#options.timeout - performance.now();
      if (timeLeft <= 0 || (mayHaveHappened && !key && name !== "members")) return error;
      if (++this.#failures === 2 * this.#nodes.length)
        warn(`${error.message}. Trying again for up to ${this.#options.timeout} ms`);
      if (attempt % this.#nodes.length !== 0) continue;
      const pause = Math.min(50 * 2 ** (attempt / this.#nodes.length), MAX_PAUSE_MS);
      const wait = Math.min(Math.max(error.retryAfterMs, randomInt(pause / 2, pause)), timeLeft);
      await Promise.allSettled([delay(wait, undefined, { signal })]);
    }
  }

  /**
   * @param {string} name
   * @param {http.OutgoingHttpHeaders} headers
   * @param {string} body
   * @param {AbortSignal} [signal] ends the attempt, unless the request may have left
   */
  async #attempt(name, headers, body, signal) {
    const { base, agent } = this.#nodes[this.#turn % this.#nodes.length];
    const isSecure = base.protocol === "https:";
    const request = (isSecure ? https : http).request(new URL(name, base), { method: "POST", headers, agent });
    const limitMs = ATTEMPT_MS + Math.floor(Buffer.byteLength(body) / BYTES_PER_MS);
    const timer = setTimeout(() => request.destroy(new Error(`no answer in ${limitMs} ms`)), limitMs);
    let wasConnected = false;
    request.on("socket", (socket) => {
      if (request.reusedSocket) wasConnected = true;
      else socket.once(isSecure ? "secureConnect" : "connect", () => (wasConnected = true));
    });
    const giveUp = () => wasConnected || request.reusedSocket || request.destroy(new Error("the client is closed"));
    signal?.addEventListener("abort", giveUp);
    try {
      return await readResponse(
        base,
        await new Promise((resolve, reject) => request.on("response", resolve).on("error", reject).end(body)),
      );
    } catch (error) {
      const { message, code } = /** @type {NodeJS.ErrnoException} */ (error);
      return new PushError(`Cannot reach the node at ${base.host} of FLOTILLA_PUSH_URL: ${message || code}`, {
        code: "Unreachable",
        happened: wasConnected ? "unknown" : "no",
      });
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener("abort", giveUp);
    }
  }
}

exports.PushClient = PushClient;
exports.PushError = PushError;
exports.URL_FIX = URL_FIX;
exports.readPushOptions = readPushOptions;
