// Socket.IO's server, with the cluster as its engine and its adapter. Without a cluster, it stays npm's own server.
"use strict";

const { ClusterAdapter } = require("./calls/adapter");
const { warnOfRedisMembers } = require("./adapters/adapter-members");
const { mayBeInRequest, outsideRequests } = require("./link/async-context");
const { DIRECT_OF_NAMESPACE } = require("./calls/direct");
const { isCalledByTool } = require("./process/dev-tools");
const { Connection, identityParser } = require("./sockets/engine");
const { notePackage, noteServer, noteStart } = require("./process/idle-process");
const { KeptAdapter } = require("./adapters/kept-adapter");
const { followLocalServer } = require("./emitter/local-servers");
const { addLocalSessions } = require("./data/local-sessions");
const { watchNest } = require("./sockets/nestjs");
const official = require("./official");
const { noteReadAdapter, warnOfOldEmitter } = require("./adapters/old-senders");
const { isChosenServer, readOptions, role } = require("./options");
const { checkAdapterClass } = require("./adapters/own-adapter");
const { checkParser, createReviver } = require("./process/parsers");
const { ReadingAdapter } = require("./adapters/reading-adapter");
const { noteAdapter } = require("./adapters/redis-key");
const { filteringAdapters } = require("./data/session-api");
const { ensureTestNode } = require("./process/test-node");
const { guardStart } = require("./process/shutdown");
const { setImmediate } = require("./timers");
const { warn, warnOfIgnored } = require("./warnings");
const { Worker } = require("./worker");

const OWN_ENGINE =
  "Clients of the engine in io.bind(engine) cannot connect, because the nodes hold the connections. " +
  "Call io.start() when the handlers are ready, and send the clients to the nodes: by their URL, or by a load balancer that sends /socket.io/ there";
const INITIAL_PACKET =
  "The option initialPacket cannot work, because the nodes open the connections. Remove it, and emit in the connection handler";

/** @type {WeakMap<object, Worker>} by server, unless it runs without a cluster */
const workersByServer = new WeakMap();

let hasPrintedNotice = false;

/**
 * @param {import("../index").FlotillaOptions} [flotilla]
 * @returns {Worker | undefined} nothing if no URL is set
 */
function createWorker(flotilla) {
  ensureTestNode();
  const options = readOptions(flotilla ?? {});
  if (options.urls.length > 0) return new Worker(options);
  if (!hasPrintedNotice)
    process.stderr.write("Flotilla: FLOTILLA_URL is not set, so Socket.IO runs in this process alone\n");
  hasPrintedNotice = true;
  return undefined;
}

/** @param {Worker} worker */
function clusterOptions(worker) {
  // Socket.IO calls it with `new`, which an arrow function does not allow.
  function adapter(/** @type {unknown} */ namespace) {
    return new (worker.options.keepsAdapter ? KeptAdapter : ReadingAdapter)(namespace, worker);
  }
  return { adapter, parser: identityParser };
}

class Server extends official.Server {
  #worker;
  /** Whether the server would be a worker if it had a URL. Emitters then reach its clients. */
  #replacesCluster;
  /** Whether the application has called `start`, and so gets a refusal itself. */
  #isStartedByCall = false;
  /** Such a request may have ended by the time the server listens. */
  #mayBeAttachedByRequest = false;
  /** @type {Promise<void> | undefined} the handover, while `close` waits for it */
  #stopping;
  #closeCount = 0;

  /**
   * @param {any} [target] an HTTP server, a port, or the options
   * @param {Partial<import("../index").ServerOptions>} [options]
   */
  constructor(target, options) {
    if (target instanceof Object && typeof target === "object" && !target.listen)
      [target, options] = [undefined, target];
    const { flotilla, ...common } = options ?? {};
    const isOfApplication = isChosenServer() && flotilla !== false && !isCalledByTool();
    const worker = isOfApplication ? createWorker(flotilla || undefined) : undefined;
    if (worker) checkParser(common.parser);
    super({ ...common, ...(worker && clusterOptions(worker)) });
    this.#worker = worker;
    this.#replacesCluster = isOfApplication && !worker;
    if (worker) {
      worker.startByItself = (why) => worker.isStopped || this.#startByItself(why);
      worker.onEnd = () => this.#readOldAdapter();
      noteServer(worker.startByItself);
      // The application may have read its `.env` file after it loaded this package.
      guardStart();
      worker.server = this;
      worker.revive = createReviver(common.parser);
      workersByServer.set(this, worker);
      worker.givenOptions = common;
      this.#configureEngine(worker, common);
      this.eio = worker.engine;
      this.bind(worker.engine);
      watchNest(this, worker);
      if (common.adapter) this.adapter(common.adapter);
    } else addLocalSessions(/** @type {any} */ (this));
    if (target || target === 0) this.attach(target);
  }

  /** @param {unknown[]} args */
  adapter(...args) {
    // The constructor of Socket.IO sets the first adapter, before this class has its fields.
    if (args.length === 0 || !super.adapter() || !this.#worker) return super.adapter(...args);
    const { keepsAdapter } = this.#worker.options;
    if (!keepsAdapter) checkAdapterClass(args[0]);
    this.#worker.oldAdapter = args[0];
    if (keepsAdapter) {
      for (const namespace of this._nsps.values()) namespace.adapter.keep(args[0]);
    } else {
      warnOfRedisMembers(ClusterAdapter.prototype);
      noteReadAdapter();
      noteAdapter(args[0], this.sockets);
      this.#readOldAdapter();
    }
    return this;
  }

  #readOldAdapter() {
    for (const { adapter } of this._nsps.values()) if (adapter instanceof ReadingAdapter) adapter.readOldAdapter();
  }

  /** @param {unknown[]} args */
  of(...args) {
    const namespace = super.of(...args);
    // The adapter of a parent passes broadcasts on to those of its children.
    if (namespace.children) filteringAdapters.add(namespace.adapter);
    return namespace;
  }

  /** @param {unknown} filter */
  session(filter) {
    return this.sockets.session(filter);
  }

  async confirmRooms() {
    await this.#worker?.roomChanges.confirmAll();
  }

  isActive() {
    return this.#worker?.standby.isActive ?? true;
  }

  /** @param {import("./calls/presence").Handler} handler */
  onPresence(handler) {
    if (typeof handler !== "function") throw new TypeError("onPresence takes a function");
    if (this.#worker) this.#worker.presence.setHandler(handler);
    else warn("The handler of onPresence gets no events, because this server runs without a cluster");
    return this;
  }

  /**
   * Called by `attach` and `listen`.
   * @param {import("node:http").Server} httpServer
   * @param {import("socket.io").ServerOptions} options
   */
  initEngine(httpServer, options) {
    const worker = this.#worker;
    if (this.#replacesCluster) followLocalServer(this, httpServer);
    if (!worker) return super.initEngine(httpServer, options);
    this.#configureEngine(worker, options);
    // `options` has this package's own parser.
    worker.givenOptions = { ...worker.givenOptions, ...options, parser: worker.givenOptions.parser };
    this.httpServer = httpServer;
    this.#mayBeAttachedByRequest = mayBeInRequest(httpServer);
    worker.engine.attach(httpServer, options);
    if (this.serveClient()) this.attachServe(httpServer);
    // No client may arrive before the application listens: its middleware may still be missing.
    const start = () => this.#startByItself("the HTTP server of Socket.IO listens");
    httpServer.on("listening", start);
    httpServer.on("close", () => worker.stop());
    if (httpServer.listening) start();
    // With @socket.io/sticky, only the primary process listens. This listener is the only trace of `setupWorker(io)`.
    worker.engine.on("newListener", (/** @type {string} */ event, /** @type {Function} */ listener) => {
      if (event === "connection" && String(listener).includes("sticky:connection")) this.#followPrimary(worker);
    });
  }

  /**
   * @param {Worker} worker
   * @param {Partial<import("socket.io").ServerOptions>} options
   */
  #configureEngine({ engine }, options) {
    if (options.initialPacket) throw new Error(INITIAL_PACKET);
    engine.configure(options);
    // Socket.IO runs this for the client's script. The engine's middleware survives an exception of `cors.origin`.
    this._corsMiddleware = engine.corsMiddleware;
  }

  /**
   * A child of @socket.io/sticky has no port that `worker.disconnect()` could close, and its link would keep it alive.
   * @param {Worker} worker
   */
  #followPrimary(worker) {
    const stopIfDisconnected = () => {
      if (process.connected === false) worker.stop().then(() => worker.proxy.close());
    };
    process.once("disconnect", stopIfDisconnected);
    setImmediate(() => {
      stopIfDisconnected();
      if (!worker.isStopped) this.#startByItself("it has called setupWorker() of @socket.io/sticky");
    });
  }

  /** @param {unknown} engine */
  bind(engine) {
    if (this.#worker && engine !== this.#worker.engine && this.#worker.allowsUse("clients")) warn(OWN_ENGINE);
    return super.bind(engine);
  }

  /** @param {unknown} connection */
  onconnection(connection) {
    if (this.#worker && !(connection instanceof Connection))
      warnOfIgnored("io.onconnection()", "Send its clients to the nodes");
    return super.onconnection(connection);
  }

  /** @param {unknown[]} args */
  attachApp(...args) {
    if (!this.#worker) return super.attachApp(...args);
    throw new Error(
      "uWebSockets.js cannot pass clients to Flotilla. Call io.start(), and let clients connect to the nodes",
    );
  }

  start() {
    this.#isStartedByCall = true;
    if (this.#worker) this.#worker.isApplicationReady = undefined;
    return this.#start("it has called io.start()");
  }

  /**
   * A refusal ends the process, as a port in use does. A worker without clients would otherwise look healthy.
   * @param {string} why
   */
  async #startByItself(why) {
    try {
      await this.#start(why);
    } catch (error) {
      await new Promise((resolve) => setImmediate(resolve));
      if (this.#isStartedByCall) return;
      // The unhandled rejection ends the process first, unless a listener such as that of Sentry takes it.
      setImmediate(() => {
        console.error(`Flotilla: this worker exits. ${error}`);
        process.exit(1);
      });
      throw error;
    }
  }

  /**
   * @param {string} why
   * @returns {Promise<void>}
   */
  #start(why) {
    const worker = this.#worker;
    if (!worker || role() === "job") return Promise.resolve();
    // The application can listen again as soon as its port is free, which is before the handover has ended.
    const closeCount = this.#closeCount;
    if (this.#stopping)
      return this.#stopping.then(() => (closeCount === this.#closeCount ? this.#start(why) : undefined));
    noteStart(why);
    Object.keys(require.cache ?? {}).forEach(warnOfOldEmitter);
    const hidesContext = this.#mayBeAttachedByRequest || mayBeInRequest(this.httpServer);
    const start = () => {
      const linked = worker.start();
      try {
        this.#readOldAdapter();
      } catch (refusal) {
        worker.stop();
        return linked.then(() => Promise.reject(refusal));
      }
      return linked;
    };
    return hidesContext ? outsideRequests(start) : start();
  }

  /** @param {(error?: Error) => void} [callback] */
  async close(callback) {
    /** @type {Error | undefined} npm's server has no engine until it is attached, and cannot close without one */
    const error = this.#worker
      ? await this.#closeWorker(this.#worker)
      : this.engine && (await new Promise((resolve) => super.close(resolve)));
    callback?.(error);
  }

  /**
   * Replaces the `close` of npm's server, because the HTTP server must close in the middle of the handover: it has
   * to pass on the acks of running handlers, but its port must be free when a client sees its disconnect.
   * @param {Worker} worker
   * @returns {Promise<Error | undefined>} the error of the HTTP server
   */
  async #closeWorker(worker) {
    const { httpServer } = this;
    /** @type {Promise<Error | undefined> | undefined} */
    let httpClosed;
    const closeHttpServer = () => (httpClosed ??= httpServer && new Promise((resolve) => httpServer.close(resolve)));
    worker.closeHttpServer ??= closeHttpServer;
    this.#closeCount += 1;
    await (this.#stopping = worker.stop());
    this.#stopping = undefined;
    worker.closeHttpServer = undefined;
    worker.proxy.close();
    await Promise.allSettled([...this._nsps.values()].map(async (namespace) => namespace.adapter.close()));
    return closeHttpServer();
  }
}

// The constructor of Socket.IO calls these too, before the server has a worker.
for (const option of ["connectTimeout", "path"]) {
  Server.prototype[option] = function (/** @type {unknown[]} */ ...args) {
    const worker = workersByServer.get(this);
    if (worker && args[0] !== undefined) worker.givenOptions[option] = args[0];
    return official.Server.prototype[option].apply(this, args);
  };
}

Object.defineProperty(Server.prototype, "direct", DIRECT_OF_NAMESPACE);

notePackage();
guardStart();

module.exports = { Server };
