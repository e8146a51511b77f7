// The logout of one device, and revocations across changes of the settings. FULL=1 also fills the tables.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { SignJWT, decodeJwt } from "jose";
import { Cluster, FLOTILLA, startCluster } from "../../../workers/test/lib/cluster.mjs";
import { untilConnected } from "../../../workers/test/lib/connect.mjs";
import { Machine, buildShim } from "../../../workers/test/lib/machine.mjs";
import { again, until, within } from "../lib/until.mjs";
import { startSite } from "../presence/site.mjs";
import { SECRET, SETTINGS, call, heardBy, note, ok, open, tokenFor } from "./push.mjs";

const DURABLE = { ...SETTINGS, "raft.durability": "os" };
const LOGINS = { "auth.claims.login": "sid", "auth.max_lifetime": "1h" };
const PHONE = { sub: "7", login: "phone" };
const LAPTOP = { sub: "7", login: "laptop" };
const HOUR = 3600;

/** Resolves to a token that was issued `age` seconds ago, and is valid for a month. */
function longToken(sub, age) {
  const iat = Math.floor(Date.now() / 1000) - age;
  const token = new SignJWT({ sub, iat, exp: iat + 30 * 24 * HOUR });
  return token.setProtectedHeader({ alg: "HS256" }).sign(Buffer.from(SECRET));
}

/** Resolves to a client whose socket `node` knows. `ends` counts its disconnects. */
async function device(t, node, token, namespace = "") {
  const client = await untilConnected(open(t, node.url + namespace, { token }));
  client.ends = 0;
  client.on("disconnect", () => (client.ends += 1));
  const to = { namespace: namespace || "/", rooms: [client.id], session: { user: decodeJwt(token).sub } };
  await until("the socket", async () => (await ok(node, "sockets", { to })).total === 1);
  return client;
}

async function untilRevoked(client) {
  await until(
    "the refusal",
    () => !client.active,
    () => client.refusals,
  );
  assert.equal(client.refusals.at(-1)?.data?.code, "TokenRevoked");
}

const renew = (client, token) => within("the ack of a token", client.emitWithAck("flotilla:token", token));

/** A node may lack a leader for a moment, after a restart or while another node is paused. */
const commit = (node, name, body, headers) =>
  until(name, async () => (await call(node, name, body, headers)).status === 200);

test("a logout ends one device, also offline or at a paused node, and outlasts restarts with other settings", async (t) => {
  const cluster = await startCluster(t, 3, { ...DURABLE, ...LOGINS });
  const { members } = await cluster.nodes[0].status();
  const follower = members.findLast(({ role }) => role !== "leader");
  const paused = cluster.nodes.find(({ settings }) => settings["node.name"] === follower.name);
  const [first, second] = cluster.nodes.filter((node) => node !== paused);
  // Sockets swap these tokens below, and a node refuses a token that is older than the socket's.
  const [phoneToken, laptopToken] = await again("two tokens of the same second", async () => {
    const tokens = await Promise.all([PHONE, LAPTOP].map((claims) => tokenFor(first, claims)));
    return decodeJwt(tokens[0]).iat === decodeJwt(tokens[1]).iat && tokens;
  });
  assert.equal(decodeJwt(phoneToken).sid, "phone");

  const [offline, ...online] = await Promise.all([
    device(t, first, phoneToken, "/kept"),
    device(t, second, phoneToken),
    device(t, paused, phoneToken, "/kept"),
    device(t, second, laptopToken, "/kept"),
  ]);
  const others = await Promise.all([
    device(t, first, laptopToken, "/kept"),
    device(t, first, phoneToken, "/kept"),
    device(t, paused, laptopToken, "/kept"),
    device(t, second, await tokenFor(first, { sub: "7" }), "/kept"),
    device(t, second, await tokenFor(first, { sub: "8", login: "phone" }), "/kept"),
  ]);
  // A socket belongs to the login of its newest token.
  for (const [client, token] of [
    [online[2], phoneToken],
    [others[1], laptopToken],
  ]) {
    assert.equal((await renew(client, token)).error, undefined);
    client.auth = { token };
  }
  offline.io.reconnection(false).engine.close();
  await until("the loss", () => !offline.connected);

  paused.child.kill("SIGSTOP");
  const emits = ["/", "/kept"].map((namespace) => ({ emit: note({ namespace, everyone: true }, "later") }));
  await commit(first, "batch", { calls: [{ revoke: PHONE }, ...emits] }, { "idempotency-key": "logout" });
  paused.child.kill("SIGCONT");
  offline.connect().io.reconnection(true);
  const phones = [offline, ...online];
  await Promise.all(phones.map(untilRevoked));
  assert.deepEqual(
    phones.flatMap(({ heard }) => heard),
    [],
  );
  assert.equal((await renew(others[0], phoneToken)).error, "TokenRevoked");
  assert.deepEqual(await heardBy(first, others), Array(others.length).fill(["later"]));
  assert.deepEqual(
    others.map(({ ends }) => ends),
    Array(others.length).fill(0),
  );
  for (const client of others) client.close();

  await Promise.all(cluster.nodes.map((node) => node.stop("SIGKILL")));
  const changes = [{}, { "auth.claims.login": "other" }, { "auth.claims.login": undefined }];
  const starts = cluster.nodes.map((node, at) => {
    const start = cluster.resume(node, changes[at]);
    // The next node needs this address as a seed. No node is ready before the second one runs.
    cluster.nodes[at].addresses = node.addresses;
    return start;
  });
  const nodes = await Promise.all(starts);
  for (const node of nodes) {
    await untilRevoked(open(t, `${node.url}/kept`, { token: phoneToken }));
    const laptop = await device(t, node, laptopToken);
    assert.equal((await renew(laptop, phoneToken)).error, "TokenRevoked");
  }
  await device(t, nodes[0], await tokenFor(nodes[0], PHONE));

  for (const name of ["token", "revoke"]) {
    const refusal = await call(nodes[2], name, LAPTOP);
    assert.equal(refusal.status, 400);
    assert.match(refusal.error.message, /auth\.claims\.login/);
    assert.equal((await call(nodes[0], name, { sub: "7", login: "" })).status, 400);
  }
});

test("a logout drops the waiting events of its device, also after the device has left", async (t) => {
  const { nodes, backend } = await startSite(t, 1, { ...LOGINS, "webhook.events": "say", "webhook.timeout": "2m" });
  const [node] = nodes;
  const heard = [];
  const held = [];
  backend.onEvent = ({ args: [value] }, response) => {
    heard.push(value);
    if (value === "held") held.push(response);
    else response.end("{}");
  };
  for (const claims of [PHONE, LAPTOP]) {
    const client = await device(t, node, await tokenFor(node, claims));
    client.emit("say", "held").emit("say", claims.login);
    // The node refuses an unknown event without waiting for the earlier ones.
    await within("the refusal", client.emitWithAck("unnamed"));
    client.close();
  }
  const hasSockets = async () => (await ok(node, "sockets", { to: { everyone: true } })).total > 0;
  await until("two requests, and no socket", async () => held.length === 2 && !(await hasSockets()));
  await ok(node, "revoke", PHONE);
  for (const response of held) response.end("{}");
  await until("the end of all events", async () => (await node.metric("flotilla_webhook_events_total")) === 4);
  assert.deepEqual(heard, ["held", "held", "laptop"]);
});

test("at a logout, the user's sockets without a known login show their tokens", async (t) => {
  const cluster = await startCluster(t, 1, { ...SETTINGS, ...LOGINS });
  const [node] = cluster.nodes;
  const withoutClaim = await cluster.addNode(SETTINGS);
  const phone = await device(t, withoutClaim, await tokenFor(node, PHONE), "/kept");
  const laptop = await device(t, withoutClaim, await tokenFor(node, LAPTOP), "/kept");
  laptop.io.uri = node.url;
  await commit(node, "revoke", PHONE);
  await untilRevoked(phone);
  await until("the laptop's return", () => laptop.ends > 0 && laptop.connected);
  assert.ok(laptop.recovered);
  const { ends } = laptop;
  await commit(node, "revoke", { sub: "7", login: "tablet" });
  await heardBy(node, [laptop]);
  assert.equal(laptop.ends, ends);
});

/** Starts one node whose clock is an hour behind. A later start has the right time. */
async function startAnHourAgo(t, settings) {
  const cluster = new Cluster();
  t.after(() => cluster.stop());
  const machine = new Machine(buildShim(cluster.directory), join(cluster.directory, "clock"), []);
  const variables = Object.entries(machine.env).map(([name, value]) => `${name}='${value}'`);
  const script = join(cluster.directory, "late.sh");
  writeFileSync(script, `#!/bin/sh\n${variables.join(" ")} exec '${FLOTILLA}' "$@"\n`, { mode: 0o755 });
  cluster.programs = [script];
  machine.shiftClock(-HOUR, () => new Promise(() => {}));
  return cluster.start(1, { ...DURABLE, ...settings });
}

/** Revokes the users or logins that `bodyOf` makes of the numbers below `count`. */
async function revokeMany(node, count, bodyOf) {
  let next = 0;
  async function sendBatches() {
    while (next < count) {
      const calls = Array.from({ length: Math.min(1000, count - next) }, () => ({ revoke: bodyOf(next++) }));
      await ok(node, "batch", { calls });
    }
  }
  await Promise.all(Array.from({ length: 20 }, sendBatches));
}

async function restart(cluster, settings) {
  await cluster.nodes[0].stop("SIGTERM");
  return cluster.resume(cluster.nodes[0], settings, { program: FLOTILLA });
}

test("auth.max_lifetime ends earlier revocations, and its removal revives no token", async (t) => {
  const cluster = await startAnHourAgo(t);
  const count = process.env.FULL ? 300_000 : 1500;
  await revokeMany(cluster.nodes[0], count, (sub) => ({ sub }));
  if (process.env.FULL) assert.equal((await call(cluster.nodes[0], "revoke", { sub: "banned" })).status, 429);

  let node = await restart(cluster, { "auth.max_lifetime": "30m" });
  await ok(node, "revoke", { sub: "banned" });
  await until("the end of the old revocations", async () => (await node.metric("flotilla_revocations")) === 1);

  node = await restart(cluster, { "auth.max_lifetime": undefined });
  for (const sub of ["0", `${count - 1}`, "banned"]) {
    await untilRevoked(open(t, node.url, { token: await longToken(sub, 2 * HOUR) }));
  }
  await device(t, node, await longToken("never revoked", 2 * HOUR));
  await device(t, node, await longToken("0", 60));
});

test("a full table of logins leaves room for a ban", { skip: !process.env.FULL && "needs FULL=1" }, async (t) => {
  const cluster = await startAnHourAgo(t, { ...LOGINS, "auth.max_lifetime": "1d" });
  const [full] = cluster.nodes;
  await revokeMany(full, 300_000, (login) => ({ sub: "7", login }));
  const { status, error } = await call(full, "revoke", PHONE);
  assert.deepEqual([status, error.code], [429, "TooManyRevocations"]);
  assert.match(error.message, /300000 logins; set auth\.max_lifetime, or lower it/);
  assert.match(JSON.stringify((await full.status()).warnings), /revoked_logins/);
  await ok(full, "revoke", { sub: "7", login: 0 });
  await ok(full, "revoke", { sub: "7" });
  await ok(await restart(cluster, { "auth.max_lifetime": "30m" }), "revoke", PHONE);
});
