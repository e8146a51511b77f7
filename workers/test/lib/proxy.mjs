// A TCP proxy in the test's own thread. `routes.mjs` has the proxies that behave like a faulty network.

import { once } from "node:events";
import { createConnection, createServer } from "node:net";
import { pipeline } from "node:stream";

/**
 * Resolves to the proxy's `address`, to `cut`, which breaks its open connections, and to `stall`, after which the
 * target gets no more of their bytes.
 * @param {import("node:test").TestContext} t
 * @param {(client: import("node:net").Socket) => string | undefined} chooseTarget returns an address, or nothing to refuse
 * @param {() => import("node:stream").Transform[]} [filters] for the bytes from the target of one connection
 */
export async function startProxy(t, chooseTarget, filters = () => []) {
  const clients = new Set();
  const server = createServer({ noDelay: true }, (client) => {
    const target = chooseTarget(client);
    if (!target) return client.destroy();
    const [host, port] = target.split(":");
    clients.add(client);
    const upstream = createConnection({ host, port: Number(port), noDelay: true });
    pipeline(client, upstream, ...filters(), client, () => clients.delete(client));
  }).listen(0, "127.0.0.1");
  t.after(() => server.close());
  await once(server, "listening");
  return {
    address: `127.0.0.1:${server.address().port}`,
    stall: () => clients.forEach((client) => client.unpipe()),
    cut: () => clients.forEach((client) => client.destroy()),
  };
}
