// Events of the official client that are under way when the node closes its connection, and a node that is cut off.
// The node waits at most 2 s for such an event, so a case that a stalled machine can spoil is tried again.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { connect, createServer } from "node:net";
import { after, before, test } from "node:test";
import { isDeepStrictEqual } from "node:util";
import { SignJWT } from "jose";
import { Cluster } from "../../../workers/test/lib/cluster.mjs";
import { untilConnected } from "../../../workers/test/lib/connect.mjs";
import { again, until, within } from "../../../workers/test/lib/until.mjs";
import { startBalancer } from "../lib/haproxy.mjs";
import { SECRET, SETTINGS, ok, open } from "./push.mjs";

const cluster = new Cluster();
let owner, relay, third;

before(async () => {
  const settings = { ...SETTINGS, apps: "relay", "auth.namespaces": "/", "namespaces./.recovery.max_age": "2m" };
  [owner, relay, third] = (await cluster.start(3, settings)).nodes;
});
after(() => cluster.stop());

const sign = (sub, expiresAt) =>
  new SignJWT({ sub, iat: Date.now() / 1000, exp: expiresAt / 1000 })
    .setProtectedHeader({ alg: "HS256" })
    .sign(Buffer.from(SECRET));

/** A TCP line that can hold back what the client sends. `choose` gets the first bytes, and returns a server's URL. */
async function openLine(t, choose) {
  let held;
  const pass = (step) => (held ? held.push(step) : step());
  const streams = [];
  const server = createServer({ allowHalfOpen: true }, (near) => {
    streams.push(near.on("error", () => {}));
    near.once("data", (first) => {
      const far = connect({ host: "127.0.0.1", port: new URL(choose(String(first))).port, allowHalfOpen: true });
      streams.push(far.on("error", () => near.end()));
      far.write(first);
      far.pipe(near);
      near.on("data", (bytes) => pass(() => far.write(bytes))).on("end", () => pass(() => far.end()));
    });
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => {
    streams.forEach((stream) => stream.destroy());
    server.close();
  });
  return {
    url: `http://127.0.0.1:${server.address().port}`,
    /** Collects what the server sends on the only connection, until `pass` writes it at once. */
    gather() {
      const [near, far] = streams;
      const chunks = [];
      const collect = (chunk) => chunks.push(chunk);
      far.unpipe(near).on("data", collect).resume();
      const pass = () => {
        near.write(Buffer.concat(chunks));
        far.off("data", collect).pipe(near);
      };
      return { text: () => Buffer.concat(chunks).toString("latin1"), pass };
    },
    hold: () => (held = []),
    release() {
      held.forEach((step) => step());
      held = undefined;
    },
  };
}

/**
 * Holds back two events of a new client until `close` has made it disconnect, and until `meanwhile` has ended.
 * Resolves to the number of events that the node has handled and dropped, and to the client's reason.
 */
async function cross(t, { choose = () => owner.url, lifetime = 600_000, options, close, meanwhile }) {
  const user = randomUUID();
  const witness = await untilConnected(open(t, owner.url, { token: await sign("witness", Date.now() + 600_000) }));
  const heard = [];
  witness.on("msg", (value) => heard.push(value));
  await within("the join", witness.emitWithAck("join", user));
  const drops = () => owner.metric('flotilla_drops_total{reason="event_ended"}');
  const dropsBefore = await drops();

  const line = await openLine(t, choose);
  const expiresAt = Math.ceil((Date.now() + lifetime) / 1000) * 1000;
  const defaults = { transports: ["polling", "websocket"], reconnection: false };
  const client = open(t, line.url, { token: await sign(user, expiresAt) }, { ...defaults, ...options });
  let reason;
  client.on("disconnect", (given) => (reason = given));
  let hasFailed = false;
  for (const failure of ["close", "upgradeError"]) client.io.engine.on(failure, () => (hasFailed = true));
  const isUpgraded = () => client.connected && client.io.engine.transport.name === "websocket";
  await until("the upgrade", () => isUpgraded() || !client.active || hasFailed);
  // The ack shows that the node has got the upgrade too.
  if (!isUpgraded() || !(await client.emitWithAck("echo", true).catch(() => false))) return {};
  const { id } = client;
  line.hold();
  client.emit("room", user, "first").emit("room", user, "second");
  await close?.(user);
  await until("the disconnect", () => reason);
  await meanwhile?.(user, expiresAt);
  line.release();

  const isGone = async () => (await ok(owner, "sockets", { to: { rooms: [id] } })).total === 0;
  await until("the end of the socket", isGone);
  const count = async () => ({ handled: heard.length, dropped: (await drops()) - dropsBefore, reason });
  const hasFate = async () => heard.length + (await count()).dropped >= 2;
  await until("both events", hasFate, undefined, 5000).catch(() => {});
  return count();
}

/** Repeats the scenario until the events come in time for the `expected` outcome. */
async function assertFate(t, scenario, expected) {
  const wanted = { handled: 0, dropped: 0, reason: "transport close", ...expected };
  await again(JSON.stringify(wanted), async () => {
    const outcome = await cross(t, scenario);
    assert.ok(!(outcome.handled > wanted.handled), `${outcome.handled} events were handled`);
    return isDeepStrictEqual(outcome, wanted);
  });
}

const reconnect = (user) => ok(owner, "reconnect", { to: { rooms: [`user:${user}`] } });
const revoke = (sub) => ok(owner, "revoke", { sub });

test("the call reconnect loses no event", async (t) => {
  await assertFate(t, { close: reconnect }, { handled: 2 });
});

test("a relaying node passes the last events on", async (t) => {
  const choose = (request) => (request.includes("transport=websocket") ? relay : owner).url;
  await assertFate(t, { choose, close: reconnect }, { handled: 2 });
});

test("revoke drops and counts the events, also during a planned close", async (t) => {
  await assertFate(t, { close: revoke }, { dropped: 2 });
  await assertFate(t, { close: reconnect, meanwhile: revoke }, { dropped: 2 });
});

test("the events arrive before the token expires", async (t) => {
  await assertFate(t, { lifetime: 1500 }, { handled: 2 });
});

test("an expired token gains no time", async (t) => {
  // The node's monotonic clock may be a moment behind.
  const meanwhile = (_user, expiresAt) => until("the expiry", () => Date.now() > expiresAt + 200);
  await assertFate(t, { lifetime: 1500, meanwhile }, { dropped: 2 });
});

test("behind an HTTP balancer, a client that asks to close first loses no event", async (t) => {
  const balancer = await startBalancer("http", [{ id: "n1", url: owner.url }], cluster.directory);
  t.after(() => balancer.stop());
  const options = { query: { flotilla_close: "client" } };
  const scenario = { choose: () => balancer.url, options, close: reconnect };
  await assertFate(t, scenario, { handled: 2, reason: "transport error" });
});

test("a client that closes first gets its last emit once, also if it reads late", async (t) => {
  // The line passes on the node's bytes together: at its ping, or at the invalid packet that follows without a pong.
  for (const isLate of [false, true]) {
    const user = randomUUID();
    const line = await openLine(t, () => owner.url);
    const options = { transports: ["websocket"], query: { flotilla_close: "client" }, reconnection: false };
    const client = await untilConnected(open(t, line.url, { token: await sign(user, Date.now() + 600_000) }, options));
    const seen = [];
    client.on("last", () => seen.push("last")).on("disconnect", (reason) => seen.push(reason));
    const gathered = line.gather();
    await ok(owner, "emit", { to: { rooms: [`user:${user}`] }, event: "last" });
    await reconnect(user);
    const ends = isLate ? ["9"] : ["9", "\x89\0"];
    await until("the close", () => ends.some((end) => gathered.text().endsWith(end)));
    gathered.pass();
    await until("the disconnect", () => client.disconnected);
    // An event that is not dispatched by now has not moved the offset, so a recovery would repeat it.
    assert.deepEqual(seen, ["last", "transport error"]);
  }
});

test("an event without a handler and one for a wrong namespace are counted", async (t) => {
  const client = await untilConnected(open(t, owner.url, { token: await sign("7", Date.now() + 600_000) }));
  for (const [reason, send] of [
    ["event_unhandled", () => client.emit("unknown")],
    ["event_refused", () => client.io.engine.write('2/never,["echo"]')],
  ]) {
    const drops = () => owner.metric(`flotilla_drops_total{reason="${reason}"}`);
    const before = await drops();
    send();
    await until(reason, async () => (await drops()) === before + 1);
  }
});

test("a node that is cut off answers 503 for the connections of others, and 400 for its own unknown ones", async () => {
  const url = (node, sid = "") => `${node.url}/socket.io/?EIO=4&transport=polling&sid=${sid}`;
  const openAt = (node) =>
    until("a handshake", async () => /"sid":"(.*?)"/.exec(await (await fetch(url(node))).text())?.[1]);
  const post = async (sid) => (await fetch(url(third, sid), { method: "POST", body: "6" })).status;
  const others = await openAt(owner);
  const unknown = (await openAt(third)).slice(0, 8).padEnd(others.length, "A");
  for (const node of [owner, relay]) node.child.kill("SIGSTOP");
  await until("a 503", async () => (await post(others)) === 503);
  assert.equal(await post(unknown), 400);
});
