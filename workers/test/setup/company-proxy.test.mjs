// Clients at the application's port go straight to a node, also if the application's own requests use a proxy.

import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import net from "node:net";
import { test } from "node:test";
import { ask, connect } from "../lib/clients.mjs";
import { startCluster, untilWorkers } from "../lib/cluster.mjs";
import { startKeyed } from "../lib/keyed.mjs";
import { serve } from "../lib/servers.mjs";

const TRANSPORTS = ["polling", "websocket"];

/** Resolves to a proxy that only counts its connections. */
async function startProxy(t) {
  const proxy = { port: 0, connections: 0 };
  const server = net.createServer((socket) => {
    proxy.connections += 1;
    socket.destroy();
  });
  t.after(() => server.close());
  await once(server.listen(0, "127.0.0.1"), "listening");
  proxy.port = server.address().port;
  return proxy;
}

test("the global agent of Node.js gets no client", async (t) => {
  const [cluster, proxy] = [await startCluster(t, 1), await startProxy(t)];
  const io = await serve(t, cluster);
  t.mock.method(http.globalAgent, "createConnection", () => net.connect(proxy.port, "127.0.0.1"));
  // The clients run in this process, too.
  for (const transport of TRANSPORTS) await connect(t, io.url, { transports: [transport], agent: new http.Agent() });
  assert.equal(proxy.connections, 0);
});

for (const kind of ["node", "fastapi"]) {
  test(`${kind}: the proxy of the environment gets neither the link nor a client`, async (t) => {
    const [cluster, proxy] = [await startCluster(t, 1), await startProxy(t)];
    const url = `http://127.0.0.1:${proxy.port}`;
    const env = { http_proxy: url, https_proxy: url, no_proxy: "", NO_PROXY: "", NODE_USE_ENV_PROXY: "1" };
    const worker = await startKeyed(cluster, kind, cluster.nodes, env);
    await untilWorkers(cluster.nodes, 1);
    for (const transport of TRANSPORTS)
      await ask(await connect(t, worker.url, { path: "/live/socket.io", transports: [transport] }), "who");
    assert.equal(proxy.connections, 0);
  });
}
