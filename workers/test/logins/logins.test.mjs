// What workers see of a new token on a connection, and the calls of emitters that change rights.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Emitter } from "@flotilla/socket.io/emitter";
import { ask, connect, next } from "../lib/clients.mjs";
import { until } from "../lib/cluster.mjs";
import { connected, serve } from "../lib/servers.mjs";
import { PUSH_KEY, runJob, startPushCluster } from "../python/push.mjs";

const FIRST = { sub: "7", session: { role: "guest" }, rooms: ["old"] };
const SECOND = { sub: "7", session: { role: "editor" }, rooms: ["new"] };

/** Resolves to a cluster of one node with tokens, that node, and a function that signs claims. */
async function start(t) {
  const logins = { "auth.claims.login": "sid", "auth.max_lifetime": "1h" };
  const cluster = await startPushCluster(t, 1, { "auth.namespaces": "*", "auth.secrets": "s".repeat(32), ...logins });
  const [node] = cluster.nodes;
  const request = { method: "POST", headers: { authorization: `Bearer ${PUSH_KEY}` } };
  const sign = async (claims) =>
    (await fetch(`${node.pushUrl}/v1/token`, { ...request, body: JSON.stringify(claims) })).json();
  return { cluster, node, sign };
}

/** After `reconnect`, the node wants a token that is newer than the call. Tokens count whole seconds. */
async function renew(sign) {
  const second = Math.floor(Date.now() / 1000);
  await until("the next second", () => Math.floor(Date.now() / 1000) > second);
  return sign(SECOND);
}

test("a Node.js worker sees only the new rights of a token, and its emitter revokes it", async (t) => {
  const { cluster, node, sign } = await start(t);
  const io = await serve(t, cluster);
  const [client, socket] = await connected(t, io, node.url, { auth: await sign(FIRST) });
  const seen = [];
  socket.onAny((event) => seen.push(event)).on("last", (ack) => ack());
  let auth = await sign(SECOND);
  await ask(client, "flotilla:token", auth);
  await ask(client, "last");
  await until("the new rights", () => socket.session.role === "editor" && socket.rooms.has("new"));
  assert.deepEqual([seen, socket.rooms.has("old"), socket.connected], [["last"], false, true]);

  const emitter = new Emitter({ url: node.pushUrl, key: PUSH_KEY });
  await Promise.all([next(socket, "disconnect"), emitter.session({ user: "7" }).reconnectSockets()]);
  auth = await renew(sign);
  const [, again] = await connected(t, io, node.url, { auth });
  const [, phone] = await connected(t, io, node.url, { auth: await sign({ sub: "7", login: "phone" }) });
  assert.throws(() => emitter.revokeLogin(7, undefined), TypeError);
  await Promise.all([next(phone, "disconnect"), emitter.revokeLogin(7, "phone")]);
  await connect(t, node.url, { auth });
  await Promise.all([next(again, "disconnect"), emitter.emit("bye"), emitter.revoke(7)]);
  await assert.rejects(connect(t, node.url, { auth }), { data: { code: "TokenRevoked" } });
});

test("a Python worker sees the new rights of a token, and its emitter revokes it", async (t) => {
  const { cluster, node, sign } = await start(t);
  await cluster.worker("counter.py");
  const client = await connect(t, node.url, { auth: await sign(FIRST) });
  let auth = await sign(SECOND);
  await ask(client, "flotilla:token", auth);
  await until("the new session", async () => (await ask(client, "session")).role === "editor");
  await until("the new rooms", async () => String(await ask(client, "join", [])) === "new,user:7");

  const env = { FLOTILLA_PUSH_URL: node.pushUrl, FLOTILLA_PUSH_KEY: PUSH_KEY };
  const run = async (call) =>
    assert.deepEqual(await runJob(t, `from flotilla_worker import Emitter\nEmitter().${call}`, env), [0, ""]);
  await Promise.all([next(client, "disconnect"), run(`reconnect(session={"user": "7"})`)]);
  auth = await renew(sign);
  const phone = await connect(t, node.url, { auth: await sign({ sub: "7", login: "phone" }) });
  await Promise.all([next(phone, "disconnect"), run(`revoke_login(7, "phone")`)]);
  await Promise.all([next(await connect(t, node.url, { auth }), "disconnect"), run("revoke(7)")]);
  await assert.rejects(connect(t, node.url, { auth }), { data: { code: "TokenRevoked" } });
});
