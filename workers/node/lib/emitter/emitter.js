// Reaches clients from any process, by HTTP, with the methods of `@socket.io/redis-emitter`. It does not load `socket.io`.
"use strict";

const { decode, encode } = require("../link/payload");
const { CallRoute } = require("./call-route");
const { PushError } = require("./push-client");
const { roomNames } = require("../calls/rooms");
const { isObject, narrowFilter } = require("../data/session-values");
const { printOnce } = require("../warnings");

/** @typedef {{ namespace: string, rooms?: string[], except?: string[], session?: Record<string, unknown> }} Target */
/**
 * `redis` is the Redis emitter's operator for the same target. It gets the calls that are for another application.
 * @typedef {{ isVolatile?: boolean, key?: string, redis?: any }} Flags
 */

/** It travels in an HTTP header, which loses spaces at both ends. */
const IDEMPOTENCY_KEY = /^(?! )[ -~]{1,255}(?<! )$/;

const RESERVED_EVENTS = new Set([
  "connect",
  "connect_error",
  "disconnect",
  "disconnecting",
  "newListener",
  "removeListener",
]);

/** @type {WeakMap<CallRoute, unknown>} Jobs close their client through `emitter.redisClient`. */
const redisClients = new WeakMap();

/** @param {unknown} rooms one or an array */
const names = (rooms) => roomNames(Array.isArray(rooms) ? rooms : [rooms]);

/** @param {string} name */
const namespaceName = (name) => (name.startsWith("/") ? name : `/${name}`);

/** @param {any} options of the Redis emitter */
function checkRedisOptions(options) {
  if (options?.parser)
    printOnce(
      "emitter parser",
      "The Redis emitter's option parser has no effect: arguments travel as JSON and binary data. " +
        "Convert other values before you emit them, and remove the option",
    );
}

class BroadcastOperator {
  #route;
  #target;
  #flags;

  /**
   * @param {CallRoute} route
   * @param {Target} target
   * @param {Flags} flags
   */
  constructor(route, target, flags = {}) {
    this.#route = route;
    this.#target = target;
    this.#flags = flags;
  }

  /**
   * @param {Partial<Target>} changes
   * @param {Flags} [flags]
   */
  #with(changes, flags) {
    return new BroadcastOperator(this.#route, { ...this.#target, ...changes }, { ...this.#flags, ...flags });
  }

  /** @param {unknown} rooms */
  to(rooms) {
    const all = [...new Set([...(this.#target.rooms ?? []), ...names(rooms)])];
    return this.#with({ rooms: all }, { redis: this.#flags.redis?.to(rooms) });
  }

  /** @param {unknown} rooms */
  in(rooms) {
    return this.to(rooms);
  }

  /** @param {unknown} rooms */
  except(rooms) {
    const all = [...new Set([...(this.#target.except ?? []), ...names(rooms)])];
    return this.#with({ except: all }, { redis: this.#flags.redis?.except(rooms) });
  }

  /** @param {unknown} filter */
  session(filter) {
    // Redis would ignore the filter.
    return this.#with({ session: narrowFilter(this.#target.session, filter) }, { redis: undefined });
  }

  get volatile() {
    return this.#with({}, { isVolatile: true, redis: this.#flags.redis?.volatile });
  }

  /** @param {string} key */
  idempotencyKey(key) {
    if (typeof key !== "string" || !IDEMPOTENCY_KEY.test(key))
      throw new TypeError(
        "An idempotency key must be a string of 1 to 255 printable ASCII characters, with no space at either end",
      );
    return this.#with({}, { key });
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
    return this.#emit(event, args, false);
  }

  /**
   * @param {string} event
   * @param {unknown[]} args
   */
  emitWithCount(event, ...args) {
    return this.#emit(event, args, true);
  }

  /**
   * @param {string} event
   * @param {unknown[]} args
   * @param {boolean} counts
   */
  #emit(event, args, counts) {
    const { isVolatile, redis } = this.#flags;
    if (typeof event !== "string") throw new TypeError("The name of an event must be a string");
    if (RESERVED_EVENTS.has(event)) throw new Error(`"${event}" is a reserved event name`);
    if (typeof args.at(-1) === "function")
      throw new TypeError("An Emitter gets no acks. Remove the callback, or use the ask endpoint of the HTTP API");
    const { json, attachments } = encode(args);
    const fields = JSON.stringify({
      to: this.#to(),
      event,
      attachments: attachments.length > 0 ? attachments.map((bytes) => bytes.toString("base64")) : undefined,
      volatile: isVolatile,
      count: counts || undefined,
    });
    const body = `${fields.slice(0, -1)},"args":${json}}`;
    // The application may change `args` before the node responds.
    const publish = redis && (() => redis.emit(event, ...decode(JSON.parse(json), attachments)));
    if (!counts) return this.#call("emit", body, { isVolatile, publish });
    return this.#call("emit", body, { isVolatile, isAlone: true, read: ({ recipients }) => recipients ?? null });
  }

  async members() {
    const { namespace, rooms, except, session } = this.#target;
    if (!rooms || except || session) {
      const message = 'members takes only rooms. Write emitter.in("doc:7").members(), without except() or session()';
      throw new PushError(message, { code: "BadTarget", happened: "no" });
    }
    /** @type {import("../../index").RoomMember[]} */
    const members = [];
    let after;
    do {
      /** @type {string} */
      const body = JSON.stringify({ to: { namespace, rooms }, after });
      /** @type {Required<import("./push-client").Answer>} */
      const page = await this.#route.add({ name: "members", namespace, body, isAlone: true, read: (answer) => answer });
      members.push(...page.members);
      after = page.next;
    } while (after);
    return members;
  }

  /** @param {unknown} rooms */
  socketsJoin(rooms) {
    return this.#change("join", { rooms: names(rooms) }, (redis) => redis.socketsJoin(rooms));
  }

  /** @param {unknown} rooms */
  socketsLeave(rooms) {
    return this.#change("leave", { rooms: names(rooms) }, (redis) => redis.socketsLeave(rooms));
  }

  disconnectSockets(close = false) {
    return this.#change("disconnect", { close: Boolean(close) }, (redis) => redis.disconnectSockets(close));
  }

  reconnectSockets() {
    return this.#change("reconnect", {});
  }

  /**
   * @param {string} name
   * @param {object} fields
   * @param {(redis: any) => void} [inRedis] the same change with the Redis emitter
   */
  #change(name, fields, inRedis) {
    const { redis } = this.#flags;
    const publish = redis && inRedis && (() => inRedis(redis));
    return this.#call(name, JSON.stringify({ to: this.#to(), ...fields }), { publish });
  }

  /**
   * @param {string} name
   * @param {string} body
   * @param {Partial<import("./push-queue").Request>} [details]
   */
  #call(name, body, details) {
    const { key } = this.#flags;
    // A key stands for one request, so a retried job must not send the call in another batch.
    return this.#route.add({ name, namespace: this.#target.namespace, body, key, isAlone: Boolean(key), ...details });
  }

  #to() {
    return this.#target.rooms ? this.#target : { ...this.#target, everyone: true };
  }
}

class Emitter extends BroadcastOperator {
  #route;

  /**
   * @param {any} [options] or the Redis client of the Redis emitter, which is ignored with its options
   * @param {{ key?: string }} [redisOptions]
   * @param {unknown} [redis] the Redis emitter that this one replaces
   */
  constructor(options = {}, redisOptions, namespace = "/", redis) {
    const isRedis = typeof options?.publish === "function";
    if (!isRedis && !isObject(options))
      throw new TypeError('Emitter takes no argument, or options such as { url: "http://10.0.0.1:7001", key: "…" }');
    const route = options instanceof CallRoute ? options : new CallRoute(isRedis ? {} : options);
    const nsp = namespaceName(namespace);
    super(route, { namespace: nsp }, { redis });
    this.#route = route;
    this.nsp = nsp;
    if (isRedis || redisOptions) checkRedisOptions(redisOptions);
    if (isRedis) {
      redisClients.set(route, options);
      route.redisKey = redisOptions?.key;
    }
    // Not enumerable, because a logged emitter would show the client's password.
    if (redisClients.has(route))
      Object.defineProperty(this, "redisClient", {
        value: redisClients.get(route),
        writable: true,
        configurable: true,
      });
  }

  /** @param {string} namespace */
  of(namespace) {
    return new Emitter(this.#route, undefined, namespace);
  }

  /** @param {unknown} user */
  revoke(user) {
    if (typeof user !== "string" && !Number.isSafeInteger(user))
      throw new TypeError("The user whose tokens are revoked must be a string or an integer");
    return this.#route.add({ name: "revoke", namespace: this.nsp, body: JSON.stringify({ sub: user }) });
  }

  /**
   * @param {unknown} user
   * @param {unknown} login
   */
  revokeLogin(user, login) {
    // Without a login, the call would revoke all logins of the user.
    if (![user, login].every((name) => typeof name === "string" || Number.isSafeInteger(name)))
      throw new TypeError("The user and the login whose tokens are revoked must each be a string or an integer");
    return this.#route.add({ name: "revoke", namespace: this.nsp, body: JSON.stringify({ sub: user, login }) });
  }

  serverSideEmit() {
    throw new Error("The HTTP API reaches only clients. Call io.serverSideEmit() in a worker");
  }

  flush() {
    return this.#route.flush();
  }
}

exports.Emitter = Emitter;
exports.checkRedisOptions = checkRedisOptions;
