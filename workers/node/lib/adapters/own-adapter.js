// Refuses an application's own adapter class that can choose recipients, because the cluster would not call it.
"use strict";

const CHOOSING_METHODS = ["broadcast", "broadcastWithAck", "addAll", "addSockets", "apply"];
/** A class with one of these connects servers or restores sockets, so the cluster does its work. */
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

/** @param {any} adapter the argument of `io.adapter()`. A factory shows its class only when it runs, and then connects */
function checkAdapter(adapter) {
  if (!adapter?.prototype?.serverSideEmit) return;
  for (let type = adapter; type.prototype; type = Object.getPrototypeOf(type)) {
    const defines = (/** @type {string} */ name) => Object.hasOwn(type.prototype, name);
    if (REPLACED_METHODS.some(defines)) return;
    const method = CHOOSING_METHODS.find(defines);
    if (!method || isOfPackage(type)) continue;
    throw new Error(
      `The adapter ${type.name} has its own ${method}(), which cannot run, because the nodes choose the recipients. ` +
        "Remove the adapter, and move that code to your emits and joins",
    );
  }
}

module.exports = { checkAdapter };
