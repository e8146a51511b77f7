// Lets a handover wait for the handlers of NestJS. It calls them through rxjs, so no listener returns their promises.
"use strict";

const { handleOf } = require("./socket");

const ADAPTER_FILE = /[\\/]@nestjs[\\/]platform-socket\.io[\\/]adapters[\\/]io-adapter\.js$/;

/** @type {WeakSet<object>} */
const hooked = new WeakSet();

/** Does nothing unless the application has loaded NestJS. */
function watchNestHandlers() {
  for (const [file, module] of Object.entries(require.cache ?? {})) {
    const adapter = ADAPTER_FILE.test(file) && module?.exports.IoAdapter?.prototype;
    if (!adapter || hooked.has(adapter)) continue;
    hooked.add(adapter);
    const { bindMessageHandlers } = adapter;
    /** @type {(socket: object, handlers: { message: string, callback: Function }[], ...rest: unknown[]) => void} */
    adapter.bindMessageHandlers = function (socket, handlers, ...rest) {
      const handle = handleOf(socket);
      /** @param {{ message: string, callback: Function }} handler */
      const counted = (handler) => ({
        ...handler,
        callback: (/** @type {unknown[]} */ ...args) => handle.call(handler.callback, undefined, args, handler.message),
      });
      return bindMessageHandlers.call(this, socket, handle ? handlers.map(counted) : handlers, ...rest);
    };
  }
}

module.exports = { watchNestHandlers };
