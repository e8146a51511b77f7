// Decides where the calls of an emitter go: to the HTTP API, or without any URL to the process's own server.
"use strict";

const { runLocally } = require("./local-servers");
const { variable } = require("../options");
const { isKeyOfOtherApplication } = require("../adapters/redis-key");
const { ensureTestNode } = require("../process/test-node");
const { PushClient, readPushOptions } = require("./push-client");
const { PushQueue } = require("./push-queue");

class CallRoute {
  /** @type {string | undefined} the option `key` of an emitter that was written for Redis */
  redisKey;
  #options;
  /** @type {PushQueue | undefined} */
  #queue;

  /** @param {import("../../emitter").EmitterOptions} options */
  constructor(options) {
    ensureTestNode();
    readPushOptions(options);
    this.#options = options;
    this.#connect();
  }

  /** Runs before each call, because an application may read its `.env` file after it has created the emitter. */
  #connect() {
    if (this.#queue) return;
    // In production, no server runs without a cluster.
    const needsCluster = variable("FLOTILLA_URL") || process.env.NODE_ENV === "production";
    if (needsCluster || this.#options.url !== undefined || variable("FLOTILLA_PUSH_URL"))
      this.#queue = new PushQueue(new PushClient(this.#options));
  }

  /**
   * @param {import("./push-queue").Request} request
   * @returns {Promise<any>}
   */
  add(request) {
    if (this.redisKey && isKeyOfOtherApplication(this.redisKey))
      throw new Error(
        `An emitter has the key "${this.redisKey}", and your Redis adapter has a different key, but the emitter would reach this cluster's clients. ` +
          "If it is meant for another application, import it from @socket.io/redis-emitter. Otherwise, remove its key",
      );
    this.#connect();
    if (this.#queue) return this.#queue.add(request);
    const answer = runLocally(request.name, request.body, request.key);
    return Promise.resolve(request.read?.(answer));
  }

  async flush() {
    await this.#queue?.flush();
  }
}

exports.CallRoute = CallRoute;
