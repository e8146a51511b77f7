// Decides where the calls of an emitter go: to the HTTP API, or without any URL to the process's own server.
"use strict";

const { runLocally } = require("./local-servers");
const { variable } = require("../options");
const { isKeyOfOtherApplication, noteRefusedKey, warnOfOtherKey } = require("../adapters/redis-key");
const { shortened } = require("../process/program");
const { ensureTestNode } = require("../process/test-node");
const { PushClient, readPushOptions } = require("./push-client");
const { PushQueue } = require("./push-queue");

/** @import { Request } from "./push-queue" */

/**
 * Lets the nodes compare the emitter's key with the key of the application that they serve.
 * @param {Request} request
 * @param {string} key
 * @returns {Request}
 */
function withKey({ publish, ...request }, key) {
  const publishAfterRefusal = () => {
    noteRefusedKey(key);
    warnOfOtherKey(key);
    publish?.();
  };
  return { ...request, channel: shortened(String(key).toWellFormed()), publish: publish && publishAfterRefusal };
}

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
   * @param {Request} request
   * @returns {Promise<any>}
   */
  add(request) {
    if (this.redisKey && isKeyOfOtherApplication(this.redisKey)) {
      // The application has kept the result of `to()` from a time when the difference was unknown.
      if (request.publish) return Promise.resolve(request.publish());
      throw new Error(
        `An emitter has the key "${this.redisKey}", and your Redis adapter has a different key, but the emitter would reach this cluster's clients. ` +
          "If it is meant for another application, import it from @socket.io/redis-emitter. Otherwise, remove its key",
      );
    }
    this.#connect();
    if (this.#queue) return this.#queue.add(this.redisKey ? withKey(request, this.redisKey) : request);
    const answer = runLocally(request.name, request.body, request.key);
    return Promise.resolve(request.read?.(answer));
  }

  async flush() {
    await this.#queue?.flush();
  }
}

exports.CallRoute = CallRoute;
