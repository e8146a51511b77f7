// The members that only the application's adapter has, such as `pubClient`: forwards them, or warns when they are read.
"use strict";

const { printOnce } = require("../warnings");

/** @type {Set<string | symbol>} */
const REDIS_MEMBERS = new Set([
  "pubClient",
  "subClient",
  "uid",
  "requestsTimeout",
  "publishOnSpecificResponseChannel",
  "parser",
]);

let isWatching = false;

/**
 * For an adapter that the cluster replaces. A getter would make `"pubClient" in adapter` true, and the code behind that check would throw.
 * @param {object} prototype of this package's adapters
 */
function warnOfRedisMembers(prototype) {
  if (isWatching) return;
  isWatching = true;
  const watched = new Proxy(Object.create(Object.getPrototypeOf(prototype)), {
    get(target, name, receiver) {
      if (REDIS_MEMBERS.has(name))
        printOnce(
          "adapter member",
          `adapter.${String(name)} is undefined, because the cluster replaces your adapter. ` +
            "Keep your Redis client and options in variables of your own, or set FLOTILLA_ADAPTER=keep",
        );
      return Reflect.get(target, name, receiver);
    },
  });
  Object.setPrototypeOf(prototype, watched);
}

/**
 * Gives `adapter` the members of a kept adapter that it lacks.
 * @param {object} adapter
 * @param {() => any} kept returns the present one, because the application can replace it
 */
function forwardMembers(adapter, kept) {
  for (let owner = kept(); owner; owner = Object.getPrototypeOf(owner)) {
    for (const [name, { value }] of Object.entries(Object.getOwnPropertyDescriptors(owner))) {
      if (name in adapter) continue;
      const isMethod = owner !== kept() && typeof value === "function";
      Object.defineProperty(adapter, name, {
        configurable: true,
        get: () => (isMethod ? kept()[name]?.bind(kept()) : kept()[name]),
        set: (assigned) => {
          kept()[name] = assigned;
        },
      });
    }
  }
}

module.exports = { forwardMembers, warnOfRedisMembers };
