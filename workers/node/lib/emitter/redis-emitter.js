// Under `register`, sends the calls of `@socket.io/redis-emitter` to the cluster, because workers may no longer read Redis.
"use strict";

const { CallRoute } = require("./call-route");
const { Emitter: ClusterEmitter, checkRedisOptions } = require("./emitter");
const { hasLeftRedis } = require("../adapters/old-senders");
const { variable } = require("../options");
const { isKeyOfOtherApplication, warnOfOtherKey } = require("../adapters/redis-key");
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

/** @type {Map<string, CallRoute>} by key. Applications create an emitter for each call, and expect one order. */
const routes = new Map();

/** @type {string | undefined} the option `key` of the first emitter that sends to the cluster */
let firstKey;

/** @param {string} key */
function checkKey(key) {
  if (firstKey === undefined || isKeyOfOtherApplication(firstKey)) firstKey = key;
  if (key === firstKey) return;
  throw new Error(
    `Two Redis emitters have the keys "${firstKey}" and "${key}", but both would reach the same clients. ` +
      "Give each application its own cluster, and use new Emitter({ url }) of @flotilla/socket.io/emitter for each",
  );
}

/** @param {string} key */
function routeOf(key) {
  if (!variable("FLOTILLA_PUSH_URL")) throw new Error(NO_PUSH_URL);
  checkKey(key);
  return routes.getOrInsertComputed(key, () => Object.assign(new CallRoute({}), { redisKey: key }));
}

/**
 * Each instance chooses its route, because an application may read its `.env` file after it has loaded the package.
 * @param {new (...args: unknown[]) => any} RedisEmitter
 */
function replacementOf(RedisEmitter) {
  return class Emitter extends RedisEmitter {
    /** @type {any} nothing if Redis carries all calls */
    #clusterEmitter;
    #key;
    #options;

    /**
     * @param {unknown} client
     * @param {{ key?: string }} [options]
     */
    constructor(client, options, namespace = "/") {
      super(client, options, namespace);
      this.#options = options;
      this.#key = options?.key || "socket.io";
      ensureTestNode();
      if (!hasLeftRedis() || isKeyOfOtherApplication(this.#key)) return;
      const redis = new RedisEmitter(client, options, namespace);
      this.#clusterEmitter = new ClusterEmitter(routeOf(this.#key), undefined, namespace, redis);
    }

    /** @returns {any} nothing if Redis must carry the next call */
    #chooseCluster() {
      if (isKeyOfOtherApplication(this.#key)) return warnOfOtherKey(this.#key);
      if (this.#clusterEmitter) checkRedisOptions(this.#options);
      return this.#clusterEmitter;
    }

    /** @param {string} namespace */
    of(namespace) {
      return new Emitter(this.redisClient, this.#options, namespace.startsWith("/") ? namespace : `/${namespace}`);
    }

    get volatile() {
      return this.#chooseCluster()?.volatile ?? super.volatile;
    }

    async flush() {
      await this.#clusterEmitter?.flush();
    }

    static {
      for (const name of METHODS) {
        this.prototype[name] = function (/** @type {unknown[]} */ ...args) {
          const cluster = this.#chooseCluster();
          return cluster ? cluster[name](...args) : RedisEmitter.prototype[name].apply(this, args);
        };
      }
    }
  };
}

module.exports = { replacementOf };
