// The options of a Node.js application apply to its connections, and the operator's settings keep their own role.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Decoder, Encoder } from "socket.io-parser";
import { ask, connect, next } from "../lib/clients.mjs";
import { startCluster, until, untilWorkers } from "../lib/cluster.mjs";
import { FRIEND, STRANGER, UPGRADE, openPacketOf, send } from "../lib/handshakes.mjs";
import { serve } from "../lib/servers.mjs";

const POLLING = "/socket.io/?EIO=4&transport=polling";
const WEBSOCKET = "/socket.io/?EIO=4&transport=websocket";
const TRANSPORTS = ["polling", "websocket"];

/** Resolves to the only worker of the cluster, which acknowledges the length of an upload. */
async function serveUploads(t, cluster, options, otherWorkers = 0) {
  await untilWorkers(cluster.nodes, otherWorkers);
  const io = await serve(t, cluster, options);
  await untilWorkers(cluster.nodes, otherWorkers + 1);
  io.on("connection", (socket) => socket.on("upload", (text, ack) => ack(text.length)));
  return io;
}

/** Resolves to whether an upload arrives. One beyond the limit closes the connection. */
async function uploads(client, bytes) {
  const closed = next(client, "disconnect").then(() => false);
  const acknowledged = new Promise((resolve) => client.emit("upload", "x".repeat(bytes), resolve));
  closed.catch(() => {});
  return (await Promise.race([closed, acknowledged])) === bytes;
}

const allowedOrigin = async (url, origin) =>
  (await send(url + POLLING, { headers: { origin } })).headers["access-control-allow-origin"];

test("an option wins over a setting, which applies where the application has no option", async (t) => {
  const cluster = await startCluster(t, 1, {
    "engine.max_payload_bytes": 200_000,
    "engine.ping_interval": "9s",
    "engine.cors_origins": STRANGER,
    "engine.allow_eio3": true,
  });
  const [{ url }] = cluster.nodes;
  const acceptsRevision3 = async () => (await send(`${url}/socket.io/?EIO=3&transport=polling&b64=1`)).status === 200;

  for (const [name, maxHttpBufferSize, limit] of [
    ["no option", undefined, 200_000],
    ["a higher limit", 2e6, 2e6],
    ["a lower limit", 50_000, 50_000],
    ["the library's default, passed explicitly", 1e6, 1e6],
  ]) {
    await t.test(name, async (t) => {
      await serveUploads(t, cluster, { maxHttpBufferSize });
      const { maxPayload, pingInterval } = openPacketOf(await send(url + POLLING));
      assert.deepEqual([maxPayload, pingInterval], [limit, 9000]);
      for (const transports of [["polling"], ["websocket"], TRANSPORTS]) {
        const client = await connect(t, url, { transports });
        await until("the upgrade", () => client.io.engine.transport.name === transports.at(-1));
        assert.deepEqual([await uploads(client, limit - 100), await uploads(client, limit + 100)], [true, false]);
      }
    });
  }

  await t.test("the attachment limit of the application's decoder", async (t) => {
    await serveUploads(t, cluster, { parser: { Encoder, Decoder: Decoder.bind(null, { maxAttachments: 12 }) } });
    const client = await connect(t, url);
    assert.equal(await ask(client, "upload", Array(12).fill(Buffer.alloc(1))), 12);
    await next(client.emit("upload", Array(13).fill(Buffer.alloc(1))), "disconnect");
  });

  await t.test("the origins and the revisions of the settings apply without options", async (t) => {
    await serveUploads(t, cluster);
    assert.deepEqual([await allowedOrigin(url, STRANGER), await acceptsRevision3()], [[STRANGER], true]);
  });

  await t.test("the origins and the revisions of the settings do not widen the options", async (t) => {
    const io = await serveUploads(t, cluster, { cors: { origin: [FRIEND] }, allowEIO3: false });
    for (const target of [url, io.url]) {
      assert.deepEqual(await allowedOrigin(target, FRIEND), [FRIEND]);
      assert.equal(await allowedOrigin(target, STRANGER), undefined);
    }
    assert.equal(await acceptsRevision3(), false);
  });

  await t.test("a preflight at the own port gets the setting's answer if the application has no CORS", async (t) => {
    const io = await serveUploads(t, cluster);
    const headers = { origin: STRANGER, "access-control-request-method": "GET" };
    const response = await send(io.url + POLLING, { method: "OPTIONS", headers });
    assert.deepEqual([response.status, response.headers["access-control-allow-origin"]], [204, [STRANGER]]);
  });
});

test("during a deployment, each connection keeps the options of the version that admitted it", async (t) => {
  const cluster = await startCluster(t, 1);
  const [{ url }] = cluster.nodes;
  const old = await serveUploads(t, cluster, { maxHttpBufferSize: 3e6 });
  const early = await Promise.all(TRANSPORTS.map((transport) => connect(t, url, { transports: [transport] })));
  const current = await serveUploads(t, cluster, { maxHttpBufferSize: 10_000 }, 1);
  await old.close();
  for (const client of early) assert.equal(await ask(client, "upload", "x".repeat(2e6)), 2e6);
  assert.equal(current.engine.clientsCount, 2);
  assert.equal(await uploads(await connect(t, url), 20_000), false);
});

for (const [kept, transports] of [
  ["websocket", TRANSPORTS],
  ["polling", ["websocket"]],
]) {
  test(`a connection survives the handover to a version that allows only ${kept}`, async (t) => {
    const cluster = await startCluster(t, 1);
    const [{ url }] = cluster.nodes;
    const old = await serveUploads(t, cluster);
    const client = await connect(t, url, { transports, reconnection: false });
    await until("the upgrade", () => client.io.engine.transport.name === "websocket");
    await serveUploads(t, cluster, { transports: [kept] }, 1);
    await old.close();
    assert.equal(await uploads(client, 10), true);
    await assert.rejects(connect(t, url, { transports: [transports[0]] }));
  });
}

test("check_origin accepts only the origins that the application names", async (t) => {
  const cluster = await startCluster(t, 1, { "engine.check_origin": true });
  for (const [name, cors, acceptsFriend] of [
    ["a list", { origin: [FRIEND] }, true],
    ["one origin", { origin: FRIEND }, true],
    ["a function", { origin: (origin, decide) => decide(null, origin === FRIEND) }, true],
    ["a wildcard", { origin: "*" }, false],
    ["every origin reflected", { origin: true, credentials: true }, false],
    ["no option", undefined, false],
  ]) {
    await t.test(name, async (t) => {
      const io = await serveUploads(t, cluster, { cors });
      for (const url of [cluster.nodes[0].url, io.url]) {
        const accepts = async (origin) => [
          (await send(url + POLLING, { headers: { origin } })).status === 200,
          (await send(url + WEBSOCKET, { headers: { ...UPGRADE, origin } })).status === 101,
        ];
        assert.deepEqual(await accepts(FRIEND), [acceptsFriend, acceptsFriend]);
        assert.deepEqual(await accepts(STRANGER), [false, false]);
      }
    });
  }
});
