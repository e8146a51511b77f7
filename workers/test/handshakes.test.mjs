// Handlers and middleware see the handshake that they see on the official server.

import assert from "node:assert/strict";
import { test } from "node:test";
import { startCluster } from "./lib/cluster.mjs";
import { connected, serve } from "./lib/servers.mjs";

const BALANCED = { "x-forwarded-for": "203.0.113.9", "x-forwarded-proto": "https" };

const proxyHeaders = (headers) =>
  Object.fromEntries(Object.entries(headers).filter(([name]) => /^(x-forwarded|flotilla)-/.test(name)));

test("forwarding headers", async (t) => {
  const cluster = await startCluster(t, 3, { compatibility: "0.1.7", "engine.trust_proxy": '["127.0.0.1"]' });
  const checked = [];
  const allowRequest = ({ headers }, decide) => decide(null, checked.push(proxyHeaders(headers)) > 0);
  const [node, other] = cluster.nodes;

  for (const clientUrl of [undefined, other.url]) {
    await t.test(`stay as they reach the application's port, through ${clientUrl ? "any" : "its"} node`, async (t) => {
      const io = await serve(t, cluster, { allowRequest, flotilla: { clientUrl } });
      for (const transports of [["websocket"], ["polling"]]) {
        for (const expected of [BALANCED, {}]) {
          const extraHeaders = { ...expected, "flotilla-proxy": "guess", "flotilla-original-x-forwarded-for": "forged" };
          const [client, { handshake }] = await connected(t, io, io.url, { transports, extraHeaders });
          assert.deepEqual([proxyHeaders(handshake.headers), checked.at(-1)], [expected, expected]);
          assert.equal(handshake.address, expected["x-forwarded-for"] ?? "127.0.0.1");
          assert.equal(handshake.secure, expected === BALANCED);
          client.close();
        }
      }
    });
  }

  await t.test("cannot be replaced by a client of a node", async (t) => {
    const io = await serve(t, cluster);
    const extraHeaders = { ...BALANCED, "flotilla-proxy": "guess", "flotilla-original-x-forwarded-for": "forged" };
    const [, { handshake }] = await connected(t, io, node.url, { extraHeaders });
    assert.deepEqual(proxyHeaders(handshake.headers), BALANCED);
  });
});

test("with 0.1.6, handlers see what the application's port adds to the forwarding headers", async (t) => {
  const io = await serve(t, await startCluster(t, 1, { compatibility: "0.1.6" }));
  const [, { handshake }] = await connected(t, io, io.url, { extraHeaders: { "x-forwarded-for": "203.0.113.9" } });
  assert.deepEqual(proxyHeaders(handshake.headers), {
    "x-forwarded-for": "203.0.113.9, 127.0.0.1",
    "x-forwarded-proto": "http",
  });
});
