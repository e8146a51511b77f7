// Reaches clients from any process, by HTTP, with the methods of `@socket.io/redis-emitter`. It does not load `socket.io`.
"use strict";

const { encode } = require("../link/payload");
const { PushClient } = require("./push-client");
const { PushQueue } = require("./push-queue");
const { roomNames } = require("../calls/rooms");
const { isObject, narrowFilter } = require("../data/session-values");
const { printOnce } = require("../warnings");

/** @typedef {{ namespace: string, rooms?: string[], except?: string[], session?: Record<string, unknown> }} Target */

const RESERVED_EVENTS = new Set([
  "connect",
  "connect_error",
  "disconnect",
  "disconnecting",
  "newListener",
  "removeListener",
]);

/** @type {WeakMap<PushQueue, unknown>} Jobs close their client through `emitter.redisClient`. */
const redisClients = new WeakMap();

/** @param {unknown} rooms one or an array */
const names = (rooms) => roomNames(Array.isArray(rooms) ? rooms : [rooms]);

/** @param {string} name */
const namespaceName = (name) => (name.startsWith("/") ? name : `/${name}`);

/** @param {any} options of the Redis emitter */
function checkRedisOptions(options) {
  if (options?.key && options.key !== "socket.io")
    printOnce(
      "emitter key",
      "The Redis emitter's option key has no effect: this emitter reaches all clients of the cluster at FLOTILLA_PUSH_URL. " +
        "Give each application its own cluster, or its own namespaces, and remove the option",
    );
  if (options?.parser)
    printOnce(
      "emitter parser",
      "The Redis emitter's option parser has no effect: arguments travel as JSON and binary data. " +
        "Convert other values before you emit them, and remove the option",
    );
}

class BroadcastOperator {
  #queue;
  #target;
  #isVolatile;

  /**
   * @param {PushQueue} queue
   * @param {Target} target
   */
  constructor(queue, target, isVolatile = false) {
    this.#queue = queue;
    this.#target = target;
    this.#isVolatile = isVolatile;
  }

  /** @param {Partial<Target>} changes */
  #with(changes, isVolatile = this.#isVolatile) {
    return new BroadcastOperator(this.#queue, { ...this.#target, ...changes }, isVolatile);
  }

  /** @param {unknown} rooms */
  to(rooms) {
    return this.#with({ rooms: [...new Set([...(this.#target.rooms ?? []), ...names(rooms)])] });
  }

  /** @param {unknown} rooms */
  in(rooms) {
    return this.to(rooms);
  }

  /** @param {unknown} rooms */
  except(rooms) {
    return this.#with({ except: [...new Set([...(this.#target.except ?? []), ...names(rooms)])] });
  }

  /** @param {unknown} filter */
  session(filter) {
    return this.#with({ session: narrowFilter(this.#target.session, filter) });
  }

  get volatile() {
    return this.#with({}, true);
  }

  /** The settings of the nodes decide on compression. */
  compress() {
    return this.#with({});
  }

  /**
   * @param {string} event
   * @param {unknown[]} args
   */
  emit(event, ...args) {
    if (typeof event !== "string") throw new TypeError("The name of an event must be a string");
    if (RESERVED_EVENTS.has(event)) throw new Error(`"${event}" is a reserved event name`);
    if (typeof args.at(-1) === "function")
      throw new TypeError("An Emitter gets no acks. Remove the callback, or use the call ask of the HTTP API");
    const { json, attachments } = encode(args);
    const fields = JSON.stringify({
      to: this.#to(),
      event,
      attachments: attachments.length > 0 ? attachments.map((bytes) => bytes.toString("base64")) : undefined,
      volatile: this.#isVolatile || undefined,
    });
    return this.#queue.add("emit", this.#target.namespace, `${fields.slice(0, -1)},"args":${json}}`, this.#isVolatile);
  }

  /** @param {unknown} rooms */
  socketsJoin(rooms) {
    return this.#change("join", { rooms: names(rooms) });
  }

  /** @param {unknown} rooms */
  socketsLeave(rooms) {
    return this.#change("leave", { rooms: names(rooms) });
  }

  disconnectSockets(close = false) {
    return this.#change("disconnect", { close: Boolean(close) });
  }

  reconnectSockets() {
    return this.#change("reconnect", {});
  }

  /**
   * @param {string} name
   * @param {object} fields
   */
  #change(name, fields) {
    return this.#queue.add(name, this.#target.namespace, JSON.stringify({ to: this.#to(), ...fields }));
  }

  #to() {
    return this.#target.rooms ? this.#target : { ...this.#target, everyone: true };
  }
}

class Emitter extends BroadcastOperator {
  #queue;

  /**
   * @param {any} [options] or the Redis client of the Redis emitter, which is ignored with its options
   * @param {unknown} [redisOptions]
   */
  constructor(options = {}, redisOptions, namespace = "/") {
    const isRedis = typeof options?.publish === "function";
    if (!isRedis && !isObject(options))
      throw new TypeError('Pass Emitter nothing, or options such as { url: "http://10.0.0.1:7001", key: "…" }');
    const queue = options instanceof PushQueue ? options : new PushQueue(new PushClient(isRedis ? {} : options));
    const nsp = namespaceName(namespace);
    super(queue, { namespace: nsp });
    this.#queue = queue;
    this.nsp = nsp;
    if (isRedis || redisOptions) checkRedisOptions(redisOptions);
    if (isRedis) redisClients.set(queue, options);
    // Not enumerable, because a logged emitter would show the client's password.
    if (redisClients.has(queue))
      Object.defineProperty(this, "redisClient", {
        value: redisClients.get(queue),
        writable: true,
        configurable: true,
      });
  }

  /** @param {string} namespace */
  of(namespace) {
    return new Emitter(this.#queue, undefined, namespace);
  }

  /** @param {unknown} user */
  revoke(user) {
    if (typeof user !== "string" && !Number.isSafeInteger(user))
      throw new TypeError("Name the user of the tokens with a string or an integer");
    return this.#queue.add("revoke", this.nsp, JSON.stringify({ sub: user }));
  }

  /**
   * @param {unknown} user
   * @param {unknown} login
   */
  revokeLogin(user, login) {
    // Without a login, the call would revoke all logins of the user.
    if (![user, login].every((name) => typeof name === "string" || Number.isSafeInteger(name)))
      throw new TypeError("Name the user and the login of the tokens, each with a string or an integer");
    return this.#queue.add("revoke", this.nsp, JSON.stringify({ sub: user, login }));
  }

  serverSideEmit() {
    throw new Error("The HTTP API reaches only clients. Call io.serverSideEmit() in a worker");
  }

  flush() {
    return this.#queue.flush();
  }
}

exports.Emitter = Emitter;
exports.checkRedisOptions = checkRedisOptions;
