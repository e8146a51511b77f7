// One address for the clients of several nodes, which a test can take offline.

import { once } from "node:events";
import { createConnection, createServer } from "node:net";
import { Transform, pipeline } from "node:stream";

/** @typedef {{addresses: {listen: string}}} Node */

/** @param {import("node:test").TestContext} t @param {Node | undefined} node gets the first connections */
export async function startNetwork(t, node) {
  const clients = new Set();
  /** @type {string | undefined} */
  let textToLose;
  /** @type {import("node:stream").TransformOptions["transform"]} */
  const transform = (bytes, _encoding, pass) => {
    if (!textToLose || !bytes.includes(textToLose)) return pass(null, bytes);
    textToLose = undefined;
    pass(new Error("lost"));
  };
  const server = createServer({ noDelay: true }, (client) => {
    if (!node) return client.destroy();
    const [host, port] = node.addresses.listen.split(":");
    clients.add(client);
    const upstream = createConnection({ host, port: Number(port), noDelay: true });
    pipeline(client, upstream, new Transform({ transform }), client, () => clients.delete(client));
  }).listen(0, "127.0.0.1");
  t.after(() => server.close());
  await once(server, "listening");
  return {
    url: `http://127.0.0.1:${server.address().port}`,
    /** @param {Node} next gets the next connections */
    leadTo: (next) => (node = next),
    /** @param {string} text The next bytes from a node that contain this text are lost, with their connection. */
    lose: (text) => (textToLose = text),
    isLosing: () => textToLose !== undefined,
    /** Breaks all connections, and refuses new ones. */
    cut() {
      node = undefined;
      for (const client of clients) client.destroy();
    },
  };
}
