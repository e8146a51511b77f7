// Compares the key of a Redis emitter with the key of the application's Redis adapter. Another key means another application.
"use strict";

const { constructAdapter } = require("./subscriptions");
const { printOnce } = require("../warnings");

/** @type {() => string | undefined} */
let adapterKey = () => undefined;

/** @type {Set<string>} the keys that the nodes have refused. A job without an adapter learns the difference only from them */
const refusedKeys = new Set();

/**
 * Runs the adapter's constructor only until it has named its channel. A job must not subscribe, but needs the key too.
 * @param {unknown} OldAdapter
 * @param {{ name: string }} namespace
 * @returns {string | undefined} nothing for an adapter that does not receive the Redis emitter's messages
 */
function readKey(OldAdapter, namespace) {
  /** @type {string | undefined} */
  let key;
  const interruption = new Error("Flotilla reads only the key of this adapter");
  try {
    constructAdapter(OldAdapter, namespace, (adapter) => {
      if (!adapter.onrequest) throw interruption;
      Object.defineProperty(adapter, "channel", {
        set(/** @type {string} */ channel) {
          key = channel.slice(0, -`#${namespace.name}#`.length);
          throw interruption;
        },
      });
    });
  } catch {
    // The worker reports a real failure when it subscribes.
  }
  return key;
}

/**
 * @param {unknown} OldAdapter the argument of `io.adapter()`
 * @param {{ name: string }} namespace
 */
function noteAdapter(OldAdapter, namespace) {
  adapterKey = () => {
    const key = readKey(OldAdapter, namespace);
    adapterKey = () => key;
    return key;
  };
}

/**
 * The result can change, because an application may create its emitters before it sets its adapter.
 * @param {string} key of a Redis emitter
 */
const isKeyOfOtherApplication = (key) => key !== (adapterKey() ?? key) || refusedKeys.has(key);

/** @param {string} key */
const noteRefusedKey = (key) => void refusedKeys.add(key);

/** @param {string} key */
function warnOfOtherKey(key) {
  printOnce(
    "other emitter key",
    `A Redis emitter has the key "${key}", and your Redis adapter has a different key, so the emitter publishes to Redis ` +
      "and reaches no client of this cluster. If it is meant for these clients, give it the adapter's key",
  );
}

module.exports = { isKeyOfOtherApplication, noteAdapter, noteRefusedKey, warnOfOtherKey };
