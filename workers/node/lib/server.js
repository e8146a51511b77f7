// Socket.IO's server, with the cluster as its engine and its adapter.
"use strict";

const { ClusterAdapter } = require("./adapter");
const { identityParser } = require("./engine");
const { readOptions, warn, warnOfNodeSettings } = require("./options");
const { ClientProxy } = require("./proxy");
const { Worker } = require("./worker");

/** @type {new (...args: unknown[]) => any} Its types hide the private methods that are replaced here. */
const BaseServer = /** @type {any} */ (require("socket.io").Server);

class Server extends BaseServer {
  #worker;
  #proxy;

  /**
   * @param {any} [target] an HTTP server, a port, or the options
   * @param {Partial<import("../index").ServerOptions>} [options]
   */
  constructor(target, options) {
    if (target instanceof Object && typeof target === "object" && !target.listen)
      [target, options] = [undefined, target];
    const { flotilla, ...common } = options ?? {};
    const worker = new Worker(readOptions(flotilla));
    // Socket.IO calls it with `new`, which an arrow function does not allow.
    function adapter(/** @type {unknown} */ namespace) {
      return new ClusterAdapter(namespace, worker);
    }
    super({ ...common, adapter, parser: identityParser });
    this.#worker = worker;
    this.#proxy = new ClientProxy(() => worker.clientUrl(), worker.options.tls);
    worker.server = this;
    worker.engine.opts = common;
    this.eio = worker.engine;
    this.bind(worker.engine);
    warnOfNodeSettings(common);
    if (common.adapter) this.adapter(common.adapter);
    if (target || target === 0) this.attach(target);
  }

  /** @param {unknown[]} args */
  adapter(...args) {
    if (args.length === 0 || !super.adapter()) return super.adapter(...args);
    warn("The adapter is ignored, because the cluster does its work. Remove it");
    return this;
  }

  /**
   * Called by `attach` and `listen`.
   * @param {import("node:http").Server} httpServer
   * @param {import("socket.io").ServerOptions} options
   */
  initEngine(httpServer, options) {
    const { engine, isStarted } = this.#worker;
    if (isStarted && options.allowRequest !== engine.opts.allowRequest) {
      throw new Error("The server takes clients already. Pass allowRequest to its constructor");
    }
    warnOfNodeSettings(Object.fromEntries(Object.entries(options).filter(([name]) => !(name in this._opts))));
    engine.opts = options;
    this.httpServer = httpServer;
    this.#proxy.attach(httpServer, options);
    if (this.serveClient()) this.attachServe(httpServer);
    // No client may arrive before the application listens: its middleware may still be missing.
    // A refusal by the node is an unhandled rejection, and ends the process as a port in use does.
    httpServer.on("listening", () => this.start());
    httpServer.on("close", () => this.#worker.stop());
    if (httpServer.listening) this.start();
  }

  attachApp() {
    throw new Error(
      "uWebSockets.js cannot pass clients to Flotilla. Call io.start(), and let clients connect to the nodes",
    );
  }

  start() {
    return this.#worker.start();
  }

  /** @param {(error?: Error) => void} [callback] */
  async close(callback) {
    await this.#worker.stop();
    this.#proxy.close();
    /** @type {Error | undefined} */
    const error = await new Promise((resolve) => super.close(resolve));
    callback?.(error);
  }
}

module.exports = { Server };
