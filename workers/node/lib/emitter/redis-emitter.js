// Under `register`, sends the calls of `@socket.io/redis-emitter` to the cluster, because workers may no longer read Redis.
"use strict";

const { Emitter: ClusterEmitter, checkRedisOptions } = require("./emitter");
const { hasLeftRedis } = require("../adapters/old-senders");
const { variable } = require("../options");
const { ensureTestNode } = require("../process/test-node");

const NO_PUSH_URL =
  "Under register, @socket.io/redis-emitter sends to the cluster. Set FLOTILLA_PUSH_URL to the push.address of one or more nodes, " +
  "such as http://10.0.0.1:7001. During a migration from Redis, set FLOTILLA_ADAPTER=keep instead";

const METHODS = /** @type {const} */ ([
  "compress",
  "disconnectSockets",
  "emit",
  "except",
  "in",
  "serverSideEmit",
  "socketsJoin",
  "socketsLeave",
  "to",
]);

/** @type {ClusterEmitter | undefined} Applications create an emitter for each call, and expect one order. */
let sharedEmitter;

/** @type {string | undefined} the option `key` of the first emitter */
let firstKey;

/** @param {any} options */
function checkKey(options) {
  const key = options?.key || "socket.io";
  firstKey ??= key;
  if (key === firstKey) return;
  throw new Error(
    `Two Redis emitters have the keys "${firstKey}" and "${key}", but both would reach the same clients. ` +
      "Give each application its own cluster, and use new Emitter({ url }) of @flotilla/socket.io/emitter for each",
  );
}

/** @param {string} namespace */
function clusterEmitterOf(namespace) {
  if (!variable("FLOTILLA_PUSH_URL")) throw new Error(NO_PUSH_URL);
  sharedEmitter ??= new ClusterEmitter();
  return sharedEmitter.of(namespace);
}

/**
 * Each instance chooses its route, because an application may read its `.env` file after it has loaded the package.
 * @param {new (...args: unknown[]) => any} RedisEmitter
 */
function replacementOf(RedisEmitter) {
  return class Emitter extends RedisEmitter {
    /** @type {any} nothing while Redis carries the calls */
    #cluster;
    #options;

    /**
     * @param {unknown} client
     * @param {unknown} [options]
     */
    constructor(client, options, namespace = "/") {
      super(client, options, namespace);
      this.#options = options;
      ensureTestNode();
      if (!hasLeftRedis()) return;
      this.#cluster = clusterEmitterOf(namespace);
      checkKey(options);
      checkRedisOptions(options);
    }

    /** @param {string} namespace */
    of(namespace) {
      return new Emitter(this.redisClient, this.#options, namespace.startsWith("/") ? namespace : `/${namespace}`);
    }

    get volatile() {
      return this.#cluster ? this.#cluster.volatile : super.volatile;
    }

    async flush() {
      await this.#cluster?.flush();
    }

    static {
      for (const name of METHODS) {
        this.prototype[name] = function (/** @type {unknown[]} */ ...args) {
          return this.#cluster ? this.#cluster[name](...args) : RedisEmitter.prototype[name].apply(this, args);
        };
      }
    }
  };
}

module.exports = { replacementOf };
