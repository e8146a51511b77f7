// Refuses an application's own adapter that can choose recipients, because the cluster would not call it.
"use strict";

const CHOOSING_METHODS = [
  "broadcast",
  "broadcastWithAck",
  "addAll",
  "addSockets",
  "del",
  "delAll",
  "delSockets",
  "disconnectSockets",
  "apply",
];
/** The first class that implements one of these connects servers or restores sockets, so the cluster does its work. */
const REPLACED_METHODS = ["serverSideEmit", "doPublish", "restoreSession"];

/** @param {unknown} type */
function isOfPackage(type) {
  return Object.entries(require.cache ?? {}).some(([file, module]) => {
    if (!/[\\/]node_modules[\\/]/.test(file) || !module?.exports) return false;
    // A getter could load further modules.
    const members = Object.values(Object.getOwnPropertyDescriptors(module.exports));
    return module.exports === type || members.some(({ value }) => value === type);
  });
}

/**
 * Whether an adapter class is the first to implement a replaced method. Those of the class `Adapter` are only stubs.
 * @param {object} prototype
 */
function addsReplacedMethod(prototype) {
  let base = prototype;
  while (Object.getPrototypeOf(base).broadcast) base = Object.getPrototypeOf(base);
  const parent = Object.getPrototypeOf(prototype);
  /** @param {string} name */
  const isNew = (name) => Object.hasOwn(prototype, name) && parent[name] === Reflect.get(base, name);
  return prototype === base || REPLACED_METHODS.some(isNew);
}

/** @type {(adapter: string, method: string) => Error} */
const refusal = (adapter, method) =>
  new Error(
    `The adapter ${adapter} has its own ${method}(), which cannot run, because the nodes choose the recipients. ` +
      "Remove the adapter, and move that code to your emits and joins",
  );

/** @param {any} type the argument of `io.adapter()`. A factory shows its class only when it runs, and then connects */
function checkAdapterClass(type) {
  if (!type?.prototype?.serverSideEmit || !type.prototype.broadcast) return;
  for (let { prototype } = type; !addsReplacedMethod(prototype); prototype = Object.getPrototypeOf(prototype)) {
    const method = CHOOSING_METHODS.find((name) => Object.hasOwn(prototype, name));
    if (method && !isOfPackage(prototype.constructor)) throw refusal(prototype.constructor.name, method);
  }
}

/** @param {any} adapter that the application's own code has created. A factory can also replace an object's methods */
function checkAdapterObject(adapter) {
  checkAdapterClass(adapter.constructor);
  // This package assigns `apply` to its own adapters, which a factory can return.
  const isAssigned = (/** @type {string} */ name) =>
    name !== "apply" && Object.hasOwn(adapter, name) && adapter[name]?.name !== `bound ${name}`;
  const method = CHOOSING_METHODS.find(isAssigned);
  if (method) throw refusal(adapter.constructor.name, method);
}

module.exports = { checkAdapterClass, checkAdapterObject };
