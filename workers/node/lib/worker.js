// Keeps one link to the cluster: dials the nodes in turn, and stores broadcasts while there is no link.
"use strict";

const { randomInt } = require("node:crypto");
const { EventEmitter, once } = require("node:events");
const { setTimeout: delay } = require("node:timers/promises");
const { Dispatcher } = require("./dispatcher");
const { Engine } = require("./engine");
const { frameBytes } = require("./link");
const { KEY_FIX, URL_FIX, warn } = require("./options");
const { NO_ATTACHMENTS } = require("./payload");
const { Questions } = require("./questions");
const { unwatchProcess, watchProcess } = require("./shutdown");

const MAX_BACKLOG_BYTES = 16 * 1024 * 1024;
const MAX_REDIAL_MS = 1000;
/** How long a request at the application's port waits for a link. */
const LINK_WAIT_MS = 5000;

/**
 * @param {URL} url
 * @param {import("./link").Failure} failure
 * @returns {string | undefined} the fault and its fix, if another attempt cannot help
 */
function misconfiguration({ host }, { status = 0, reason }) {
  if (status === 401) return `The node at ${host} refused the key. ${KEY_FIX}`;
  if (status === 4400) return `The node at ${host} refused this worker: ${reason}`;
  if ([200, 400, 404].includes(status)) return `${host} takes no workers (${reason}). ${URL_FIX}`;
  return undefined;
}

class Worker {
  engine = new Engine();
  questions = new Questions();
  workerCount = 1;
  hasOutgoingListeners = false;
  /** @type {any} the Socket.IO server, whose private methods have no types */
  server;
  /** @type {Dispatcher | undefined} */
  #dispatcher;
  /** @type {{ linked: Promise<void>, ended: Promise<void>, stop: AbortController } | undefined} */
  #run;
  /** @type {URL | undefined} */
  #clientUrl;
  /** @type {[string, readonly Buffer[]][]} */
  #backlog = [];
  #backlogBytes = 0;
  #events = new EventEmitter().setMaxListeners(0);

  /** @param {import("./options").Options} options */
  constructor(options) {
    this.options = options;
    this.engine.once("outgoing_listener", () => (this.hasOutgoingListeners = true));
  }

  get isStarted() {
    return this.#run !== undefined;
  }

  /** @returns {import("./link").Link | undefined} the link, if it takes frames */
  get link() {
    const dispatcher = this.#dispatcher;
    return dispatcher?.link.isOpen && dispatcher.state !== "dialling" ? dispatcher.link : undefined;
  }

  /** Resolves at the first link, or at `stop`. Rejects if a node refuses the worker before that. */
  start() {
    if (!this.#run) {
      watchProcess(this);
      const stop = new AbortController();
      const ended = this.#keepLinked(stop.signal).finally(() => {
        this.#run = undefined;
        unwatchProcess(this);
      });
      this.#run = { stop, ended, linked: Promise.race([ended, once(this.#events, "linked").then(() => undefined)]) };
    }
    return this.#run.linked;
  }

  async stop() {
    this.#run?.stop.abort();
    await Promise.allSettled([this.#run?.ended, this.#dispatcher?.handOver()]);
  }

  /**
   * Sends the last message. An event or a new socket that has crashed the process must not reach the next worker.
   * @param {number} code
   */
  exit(code) {
    if (code !== 0) this.#dispatcher?.dropUndecided();
    this.link?.flush();
  }

  /** @param {AbortSignal} signal */
  async #keepLinked(signal) {
    const { urls } = this.options;
    let failures = 0;
    for (let turn = randomInt(urls.length); !signal.aborted; turn++) {
      const url = urls[turn % urls.length];
      const dispatcher = (this.#dispatcher = new Dispatcher(this, url));
      const failure = await dispatcher.link.closed;
      failures = dispatcher.state === "dialling" ? failures + 1 : 0;
      if (failures === 0) dispatcher.end();
      if (signal.aborted) return;
      const fault = misconfiguration(url, failure);
      if (fault && !this.#clientUrl) throw new Error(fault);
      if (dispatcher.state !== "released" && failures <= urls.length) {
        warn(
          fault ??
            `No link to the node at ${url.host}: ${failure.reason}. Trying the nodes of FLOTILLA_URL until one answers`,
        );
      }
      const pause = Math.min(20 * 2 ** failures, MAX_REDIAL_MS);
      await delay(randomInt(pause / 2, pause));
    }
  }

  /**
   * @param {URL} url
   * @param {import("./link").Welcome} welcome
   */
  linked(url, { port, tls, path }) {
    this.#clientUrl = new URL(this.options.clientUrl || `${tls ? "https" : "http"}://${url.hostname}:${port}`);
    const ownPath = (this.engine.opts.path ?? path).replace(/\/$/, "");
    if (ownPath !== path.replace(/\/$/, ""))
      warn(`The nodes serve clients at ${path}. Set their engine.path to ${ownPath}`);
    this.#backlogBytes = 0;
    for (const [frame, attachments] of this.#backlog.splice(0)) this.write(frame, attachments);
    this.#events.emit("linked");
  }

  /** Resolves to the address at which the linked node serves clients, if there is a link soon. */
  async clientUrl() {
    if (!this.link && this.isStarted)
      await Promise.allSettled([once(this.#events, "linked", { signal: AbortSignal.timeout(LINK_WAIT_MS) })]);
    return this.link && this.#clientUrl;
  }

  /**
   * Sends a frame that any node can carry out.
   * @param {string} frame
   */
  write(frame, attachments = NO_ATTACHMENTS) {
    const { link } = this;
    if (link) return link.write(frame, attachments);
    if (this.#backlogBytes > MAX_BACKLOG_BYTES) return;
    this.#backlog.push([frame, attachments]);
    this.#backlogBytes += frameBytes(frame, attachments);
    if (this.#backlogBytes > MAX_BACKLOG_BYTES)
      warn("16 MiB of broadcasts wait for a node of FLOTILLA_URL. Further ones are dropped");
  }
}

module.exports = { Worker };
