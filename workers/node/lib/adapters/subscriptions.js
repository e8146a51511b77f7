// Creates the application's adapter for a worker that only reads from it. The Redis adapters subscribe in their
// constructors, also to the channels by which servers count each other, and leave a failed subscription unhandled.
"use strict";

const { EventEmitter } = require("node:events");
const { getCallSites } = require("node:util");
const { printOnce } = require("../warnings");

/** The methods of ioredis and node-redis, such as `psubscribe` and `sUnsubscribe`. */
const SUBSCRIPTION_METHOD = /^[ps]?(un)?subscribe$/i;
const STREAMS_UTIL_FILE = /[\\/]@socket\.io[\\/]redis-streams-adapter[\\/]dist[\\/]util\.js$/;
const OWN_FILE = /[\\/]lib[\\/]adapters[\\/]subscriptions\.js$/;
const PACKAGE_FILE = /^node:|[\\/]node_modules[\\/]/;
const MAX_CONSTRUCTOR_FRAMES = 50;

/** @type {WeakMap<object, object>} the result of `guard` for each Redis client */
const guardedClients = new WeakMap();
/** @type {WeakSet<object>} */
const patchedUtils = new WeakSet();
/** @type {Set<string>} the channels for queries that an adapter is about to subscribe to */
const queryChannels = new Set();
/** @type {Set<string>} the `uid` of each Streams adapter that is about to subscribe. Its private channel ends with it */
const streamReaders = new Set();

/** @param {any} error */
function warnOfFailure(error) {
  printOnce(
    "adapter failure",
    `Your adapter cannot receive broadcasts (${error?.message || error?.code || error}), so emits that other services ` +
      "publish there do not reach clients until that is fixed. If no service does that, remove the adapter",
  );
}

/** @param {any} client of Redis */
function watchErrors(client) {
  if (client?.on && !client.listeners?.("error").includes(warnOfFailure)) client.on("error", warnOfFailure);
}

/**
 * Returns a Redis client that skips the channels for queries, and subscribes to the others once Redis is reachable.
 * @param {any} client
 */
function guard(client) {
  /** @type {Map<string, () => void>} the subscriptions that wait for a connection, by their channels */
  const waiting = new Map();
  /** @type {Set<unknown>} */
  const channels = new Set();
  /** @type {(() => void)[]} ioredis restores its subscriptions when it reconnects, so these must run afterwards */
  const lateUnsubscribes = [];
  // In the offline queue of ioredis, a command would delay the application's `quit()`, and could fail the ready check.
  const isOffline = () => client.status && client.status !== "ready";

  /** @type {(name: string, args: unknown[]) => Promise<void>} */
  async function subscribe(name, args) {
    const names = [args[0]].flat();
    if (names.some((channel) => queryChannels.delete(String(channel)))) return;
    for (const channel of names) channels.add(channel);
    const retry = () => waiting.set(String(names), () => subscribe(name, args));
    try {
      if (isOffline()) {
        retry();
        if (client.status === "wait") await client.connect();
      } else await client[name](...args);
    } catch (error) {
      if (client.status !== "end") warnOfFailure(error);
      if (channels.has(names[0])) retry();
    }
  }

  /** @type {(name: string, args: unknown[]) => Promise<void>} */
  async function unsubscribe(name, args) {
    const known = [args[0]].flat().filter((channel) => channels.delete(channel));
    if (known.length === 0 || waiting.delete(String(known))) return;
    // The application may have closed the client already.
    const send = () => Promise.try(() => client[name](...args)).catch(() => {});
    if (isOffline()) lateUnsubscribes.push(send);
    else await send();
  }

  client.on("ready", () => {
    const attempts = [...lateUnsubscribes.splice(0), ...waiting.values()];
    waiting.clear();
    for (const attempt of attempts) attempt();
  });
  return new Proxy(client, {
    get(_target, name) {
      const member = client[name];
      if (typeof member !== "function" || name === "constructor") return member;
      const method = SUBSCRIPTION_METHOD.exec(String(name));
      if (!method) return member.bind(client);
      return (/** @type {unknown[]} */ ...args) => (method[1] ? unsubscribe : subscribe)(method[0], args);
    },
  });
}

/**
 * Intercepts the Redis clients that an adapter's constructor stores, before it uses them.
 * @param {any} adapter whose constructor has just begun
 */
function guardClients(adapter) {
  /** @type {(name: string, wrap: (value: any) => unknown) => void} */
  function intercept(name, wrap) {
    if (name in adapter) return;
    Object.defineProperty(adapter, name, {
      configurable: true,
      set(value) {
        Object.defineProperty(adapter, name, { value: wrap(value), writable: true, enumerable: true });
      },
    });
  }
  intercept("requestChannel", (channel) => {
    queryChannels.add(channel);
    return channel;
  });
  intercept("pubClient", (client) => {
    watchErrors(client);
    return client;
  });
  intercept("subClient", (client) => {
    watchErrors(client);
    return client?.on ? guardedClients.getOrInsertComputed(client, guard) : client;
  });
  // This listener prints each error of a client that has no other listener.
  intercept("friendlyErrorHandler", () => () => {});
}

/**
 * Servers whose adapter has heartbeats count each sender of a message, and then wait for its answers to their queries.
 * @param {any} adapter whose constructor has just begun
 */
function muteHeartbeatAdapter(adapter) {
  if (!adapter.scheduleHeartbeat) return;
  for (const name of ["publish", "publishAndReturnOffset", "publishResponse"]) adapter[name] = async () => {};
}

/**
 * The plain Redis adapter sends joins, leaves, disconnects and server-side events on its channel for queries. Servers
 * count that channel's subscribers with PUBSUB NUMSUB, which omits patterns, so the worker subscribes with a pattern.
 * @param {string} channel
 */
function patternOf(channel) {
  // With `#` escaped too, the pattern never equals the channel, so `guard` can tell the two subscriptions apart.
  return channel.replaceAll(/[\\*?[\]#]/g, "\\$&");
}

/**
 * ioredis passes the messages of all patterns to `onmessage`, which the plain adapter binds in its constructor.
 * @param {any} adapter whose constructor has just begun
 */
function routeRequests(adapter) {
  const { onmessage, onrequest } = adapter;
  if (!onmessage || !onrequest) return;
  /** @type {(pattern: unknown, channel: unknown, message: unknown) => unknown} */
  adapter.onmessage = (pattern, channel, message) =>
    String(channel) === adapter.requestChannel
      ? adapter.onrequest(channel, message)
      : onmessage.call(adapter, pattern, channel, message);
}

/**
 * Subscribes on the connection that also gets the broadcasts, so that a sender's calls keep their order.
 * @param {any} adapter the plain Redis adapter
 */
function subscribeToRequests(adapter) {
  const { pubClient, subClient, close } = adapter;
  // Servers wait for a number of answers, so the answer of an uncounted worker would replace that of a real server.
  adapter.pubClient = new Proxy(pubClient, {
    get(_target, name) {
      if (name === "publish") return async () => 0;
      return typeof pubClient[name] === "function" ? pubClient[name].bind(pubClient) : pubClient[name];
    },
  });
  const pattern = patternOf(adapter.requestChannel);
  /** @type {(message: unknown, channel: unknown) => unknown} */
  const listener = (message, channel) => adapter.onrequest(channel, message);
  const isNodeRedis = typeof subClient.pSubscribe === "function";
  if (isNodeRedis) subClient.pSubscribe(pattern, listener, true);
  else subClient.psubscribe(pattern);
  adapter.close = () => {
    if (isNodeRedis) subClient.pUnsubscribe(pattern, listener, true);
    else subClient.punsubscribe(pattern);
    return close?.call(adapter);
  };
}

/** @param {any} adapter */
const isStreamsAdapter = (adapter) => adapter.constructor.name === "RedisStreamsAdapter";

/**
 * The versions of the Streams adapter without heartbeats send server-side events on their channel for queries.
 * @param {any} adapter
 */
const missesServerEvents = (adapter) => isStreamsAdapter(adapter) && !adapter.scheduleHeartbeat;

/** The Streams adapter keeps its subscriber private. It subscribes only for queries, and a moment after its constructor. */
function guardStreamsAdapters() {
  for (const [file, module] of Object.entries(require.cache ?? {})) {
    if (!STREAMS_UTIL_FILE.test(file) || !module || patchedUtils.has(module)) continue;
    patchedUtils.add(module);
    for (const name of ["SUBSCRIBE", "SSUBSCRIBE"]) {
      const original = module.exports[name];
      /** @type {(client: unknown, channels: string[], listener: unknown) => void} */
      module.exports[name] = (client, channels, listener) =>
        [channels].flat().some((channel) => streamReaders.delete(String(channel.split("#").at(-2))))
          ? watchErrors(client)
          : original(client, channels, listener);
    }
  }
}

/**
 * @param {any} OldAdapter the argument of `io.adapter()`, which is usually a function that hides its clients
 * @param {object} namespace
 * @param {(adapter: any) => void} prepare gets each adapter whose constructor has just begun
 */
function constructAdapter(OldAdapter, namespace, prepare) {
  // Each adapter is an EventEmitter, so this hook is the first code that sees the new object.
  /** @type {any} */
  const emitters = EventEmitter;
  const { init } = emitters;
  emitters.init = function (/** @type {unknown[]} */ ...args) {
    if (this.broadcast) prepare(this);
    return init.apply(this, args);
  };
  try {
    return new OldAdapter(namespace);
  } finally {
    emitters.init = init;
  }
}

/** Whether the factory and the constructors that `constructAdapter` is running all belong to installed packages. */
function isConstructedByPackage() {
  const files = getCallSites(MAX_CONSTRUCTOR_FRAMES).map(({ scriptName }) => scriptName);
  const end = files.findLastIndex((file) => OWN_FILE.test(file));
  return end >= 0 && files.slice(0, end).every((file) => OWN_FILE.test(file) || PACKAGE_FILE.test(file));
}

/**
 * @param {unknown} OldAdapter the argument of `io.adapter()`
 * @param {object} namespace
 * @returns {{ adapter: any, isOfPackage: boolean }} `isOfPackage` is false if the application's code took part
 */
function createSubscriber(OldAdapter, namespace) {
  let isOfPackage = false;
  const adapter = constructAdapter(OldAdapter, namespace, (created) => {
    isOfPackage = isConstructedByPackage();
    guardClients(created);
    muteHeartbeatAdapter(created);
    routeRequests(created);
  });
  if (adapter.requestChannel && adapter.onrequest && adapter.subClient) subscribeToRequests(adapter);
  if (isStreamsAdapter(adapter)) {
    guardStreamsAdapters();
    streamReaders.add(adapter.uid);
  }
  return { adapter, isOfPackage };
}

module.exports = { constructAdapter, createSubscriber, missesServerEvents, warnOfFailure };
