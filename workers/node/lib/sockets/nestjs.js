// Lets a handover wait for the handlers of NestJS. It calls them through rxjs, so no listener returns their promises.
// Also reports their errors, which NestJS catches, and keeps a worker from linking until the startup hooks have finished.
"use strict";

const { createRequire } = require("node:module");
const { fileURLToPath } = require("node:url");
const { getCallSites } = require("node:util");
const { CONNECT_EVENT } = require("./dropped-events");
const { handleOf } = require("./socket");
const { warnOnce } = require("../warnings");

/** @import { SocketHandle } from "./handle" */
/** @import { Worker } from "../worker" */

const ADAPTER_FILE = /[\\/]@nestjs[\\/]platform-socket\.io[\\/]adapters[\\/]io-adapter\.js$/;
const CONTROLLER_FILE = /[\\/]@nestjs[\\/]websockets[\\/]web-sockets-controller\.js$/;
const HOOKS = { subscribeConnectionEvent: "handleConnection", subscribeDisconnectEvent: "handleDisconnect" };

/** With these classes, a handler, guard or pipe responds to its client. */
const RESPONSE_CLASSES = ["WsException", "HttpException"];

/** @type {WeakSet<object>} */
const hooked = new WeakSet();
/** @type {WeakMap<object, Worker>} */
const workersByServer = new WeakMap();

/** `require.cache` lacks ES modules, of which NestJS consists from version 12 on. */
function callingFiles() {
  // On Deno, the frame of a built-in function has no script name.
  const names = getCallSites(50, { sourceMap: false }).map((site) => site.scriptName ?? "");
  return names.map((name) => (name.startsWith("file:") ? fileURLToPath(name) : name));
}

/**
 * An Observable can be endless, so it does not count as a running handler.
 * @param {SocketHandle} handle
 * @param {any} result of a handler
 * @param {any} rxjs
 */
function countObservable(handle, result, { Observable, isObservable }) {
  if (!isObservable(result)) return result;
  const { connection, dispatcher } = handle;
  return new Observable((/** @type {unknown} */ subscriber) => {
    dispatcher.observables += 1;
    result.subscribe(subscriber);
    return () => {
      // NestJS unsubscribes when the handover "reconnect" closes the connection.
      if (connection.closeReason) dispatcher.reportObservables();
      dispatcher.observables -= 1;
    };
  });
}

/** @type {(adapter: any, rxjs: unknown) => void} */
function hookAdapter(adapter, rxjs) {
  const { bindMessageHandlers } = adapter;
  /** @type {(socket: object, handlers: { message: string, callback: Function }[], ...rest: unknown[]) => void} */
  adapter.bindMessageHandlers = function (socket, handlers, ...rest) {
    const handle = handleOf(socket);
    const count = (/** @type {unknown} */ result) => countObservable(handle, result, rxjs);
    /** @param {{ message: string, callback: Function }} handler */
    const counted = (handler) => ({
      ...handler,
      callback: (/** @type {unknown[]} */ ...args) => {
        const result = handle.call(handler.callback, undefined, args, handler.message);
        return result instanceof Promise ? result.then(count) : count(result);
      },
    });
    return bindMessageHandlers.call(this, socket, handle ? handlers.map(counted) : handlers, ...rest);
  };
}

/** @param {any} controller */
function hookController(controller) {
  for (const [method, hook] of Object.entries(HOOKS)) {
    const subscribe = controller[method];
    /** @type {(gateway: any, ...rest: unknown[]) => void} Version 12 passes the hook in place of its gateway. */
    controller[method] = function (gateway, ...rest) {
      const isHook = typeof gateway === "function";
      if (!isHook && !gateway?.[hook]) return subscribe.call(this, gateway, ...rest);
      /** @param {any[]} args */
      const followed = (...args) => {
        const run = () => (isHook ? gateway(...args) : gateway[hook](...args));
        const handle = handleOf(args[0]);
        if (!handle) return run();
        const result = handle.call(hook === "handleConnection" ? () => reportFailure(handle, run) : run, undefined, []);
        handle.extendPhase(result);
        return result;
      };
      return subscribe.call(this, isHook ? followed : { [hook]: followed }, ...rest);
    };
  }
}

/**
 * A gateway with its own port listens before the startup hooks run, and NestJS 12 disconnects its clients until they
 * have finished. A worker that linked so early would look ready, and would get the clients of other workers.
 * @param {any} controller
 */
function hookStartup(controller) {
  const { subscribeEvents } = controller;
  /** @type {(gateway: unknown, handlers: unknown, host: any, ...rest: unknown[]) => void} */
  controller.subscribeEvents = function (gateway, handlers, host, ...rest) {
    // `host.server` is a namespace if the gateway has one.
    const worker = workersByServer.get(host.server?.server ?? host.server);
    if (worker) worker.isApplicationReady = this.isAcceptingClients;
    return subscribeEvents.call(this, gateway, handlers, host, ...rest);
  };
}

/**
 * Whether the application has thrown this to respond to its client. An exception filter for the error's own class says
 * so too, but not one for all errors.
 * @param {unknown} error
 * @param {{ exceptionMetatypes?: Function[] }[]} filters
 */
function isResponse(error, filters) {
  const filtered = filters.flatMap((filter) => filter.exceptionMetatypes ?? []);
  let type = Object(error).constructor;
  for (; type && type !== Error && type !== Object; type = Object.getPrototypeOf(type))
    if (RESPONSE_CLASSES.includes(type.name) || filtered.includes(type)) return true;
  return false;
}

/**
 * @param {SocketHandle} handle
 * @param {() => unknown} handleConnection
 */
function reportFailure(handle, handleConnection) {
  /** @param {unknown} error */
  const report = (error) => {
    if (!isResponse(error, [])) handle.reportDropped("handler_failed", CONNECT_EVENT, error);
    throw error;
  };
  try {
    const result = handleConnection();
    return result instanceof Promise ? result.catch(report) : result;
  } catch (error) {
    return report(error);
  }
}

/**
 * NestJS 12 catches the errors of `handleConnection` for its exception filters, so `reportFailure` never sees them.
 * @param {any} controller
 */
function hookConnectionErrors(controller) {
  const { handleLifecycleHookError } = controller;
  if (!handleLifecycleHookError) return;
  /** @type {(handler: any, hook: string, args: any[], error: unknown) => unknown} `args` has the socket first */
  controller.handleLifecycleHookError = function (handler, hook, args, error) {
    if (hook === "handleConnection" && !isResponse(error, handler?.filters ?? []))
      handleOf(args[0])?.reportDropped("handler_failed", CONNECT_EVENT, error);
    return handleLifecycleHookError.call(this, handler, hook, args, error);
  };
}

/**
 * An error that a filter of the application handles alone is no failure, like one that the handler catches.
 * @param {any} proxy NestJS passes it the errors of handlers, also those of their Observables
 * @param {any} baseFilter responds with "Internal server error" to the errors that reach it
 */
function hookErrors(proxy, baseFilter) {
  const { handleError } = proxy;
  const { handleUnknownError } = baseFilter;
  /** @type {WeakMap<object, () => void>} for the last error of each socket, which an async filter passes on late */
  const reports = new WeakMap();
  /** @param {object} socket */
  const report = (socket) => {
    reports.get(socket)?.();
    reports.delete(socket);
  };
  /** @type {(error: unknown, socket: object, ...rest: unknown[]) => unknown} */
  baseFilter.handleUnknownError = function (error, socket, ...rest) {
    report(socket);
    return handleUnknownError.call(this, error, socket, ...rest);
  };
  /** @type {(handler: any, args: any[], error: unknown) => unknown} `args` has the socket first, and the event last */
  proxy.handleError = function (handler, args, error) {
    const [socket, event] = [args[0], args.at(-1)];
    const handle = handleOf(socket);
    if (!handle || typeof event !== "string") return handleError.call(this, handler, args, error);
    const cause = isResponse(error, handler?.filters ?? []) ? "rejected" : "handler_failed";
    reports.set(socket, () => handle.reportDropped(cause, event, error));
    try {
      return handleError.call(this, handler, args, error);
    } catch (errorOfFilter) {
      report(socket);
      throw errorOfFilter;
    } finally {
      if (cause === "rejected") report(socket);
      else if (reports.has(socket)) handle.reportDropped("rejected", event, error);
    }
  };
}

/**
 * Has no effect unless the application has loaded NestJS. Call it from the constructor of a server.
 * @param {object} server
 * @param {Worker} worker
 */
function watchNest(server, worker) {
  workersByServer.set(server, worker);
  for (const file of new Set([...Object.keys(require.cache ?? {}), ...callingFiles()])) {
    if (!ADAPTER_FILE.test(file) && !CONTROLLER_FILE.test(file)) continue;
    try {
      const load = createRequire(file);
      const { IoAdapter, WebSocketsController } = load(file);
      const { prototype } = IoAdapter ?? WebSocketsController;
      if (hooked.has(prototype)) continue;
      hooked.add(prototype);
      if (IoAdapter) hookAdapter(prototype, load("rxjs"));
      else {
        hookController(prototype);
        hookConnectionErrors(prototype);
        hookStartup(prototype);
        const { BaseWsExceptionFilter } = load("./exceptions/base-ws-exception-filter.js");
        hookErrors(load("./context/ws-proxy.js").WsProxy.prototype, BaseWsExceptionFilter.prototype);
      }
    } catch (error) {
      warnOnce("NestJS", `A handover cannot wait for the handlers of NestJS. ${error}`);
    }
  }
}

module.exports = { watchNest };
