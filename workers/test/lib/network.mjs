// One address for the clients of several nodes, which a test can take offline.

import { Transform } from "node:stream";
import { startProxy } from "./proxy.mjs";

/** @typedef {{addresses: {listen: string}}} Node */

/** @param {import("node:test").TestContext} t @param {Node | undefined} node gets the first connections */
export async function startNetwork(t, node) {
  /** @type {string | undefined} */
  let textToLose;
  /** @type {import("node:stream").TransformOptions["transform"]} */
  const transform = (bytes, _encoding, pass) => {
    if (!textToLose || !bytes.includes(textToLose)) return pass(null, bytes);
    textToLose = undefined;
    pass(new Error("lost"));
  };
  const filters = () => [new Transform({ transform })];
  const proxy = await startProxy(t, () => node?.addresses.listen, filters);
  return {
    url: `http://${proxy.address}`,
    /** @param {Node} next gets the next connections */
    leadTo: (next) => (node = next),
    /** @param {string} text The next bytes from a node that contain this text are lost, with their connection. */
    lose: (text) => (textToLose = text),
    isLosing: () => textToLose !== undefined,
    /** Breaks all connections, and refuses new ones. */
    cut() {
      node = undefined;
      proxy.cut();
    },
  };
}
