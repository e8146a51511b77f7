// The events of clients at the webhook: acks, calls, order, and backends that misbehave.

import assert from "node:assert/strict";
import { test } from "node:test";
import { until, within } from "../lib/until.mjs";
import { heardBy, note, ok } from "../push/push.mjs";
import { range, startSite, untilList } from "./site.mjs";

const EVENTS = { "webhook.events": "say" };
const metricsOf = async (node) => (await fetch(`http://${node.addresses.admin}/metrics`)).text();
const counted = async (node, outcome) => Number(new RegExp(`webhook_events_total\\{outcome="${outcome}"\\} (\\d+)`).exec(await metricsOf(node))[1]);
const answer = (response, body) => response.end(JSON.stringify(body));

/** Records each event as `value:name`, and emits its value to the room `all`. The value `held` gets its response at `release`. */
function holdingBackend({ backend }) {
  const state = { heard: [], release: undefined };
  backend.onEvent = ({ session, args: [value] }, response) => {
    const respond = () => answer(response, { calls: [{ emit: note({ rooms: ["all"] }, value) }] });
    state.heard.push(`${value}:${session.name ?? ""}`);
    if (value === "held") state.release = respond;
    else respond();
  };
  return state;
}

/** Resolves when the node has the events: it refuses an unknown one without waiting for them. */
async function sayAll(client, ...values) {
  for (const value of values) client.emit("say", value);
  await within("the refusal", client.emitWithAck("unnamed"));
}

test("the answer is the ack, its calls come first, and it decides who enters a room", async (t) => {
  const site = await startSite(t, 1, { ...EVENTS, "auth.namespaces": "*", "namespaces./fast.delivery": "direct" });
  const requests = [];
  site.backend.onEvent = (data, response) => {
    const [to, [room]] = [{ rooms: [data.socket] }, data.args];
    requests.push(data);
    if (room === "doc:2") return response.writeHead(403).end("no");
    const calls = [{ join: { to, rooms: [room, `presence:${room}`] } }, { emit: note({ rooms: [room] }, "welcome") }];
    answer(response, { ack: [data.args[1]], attachments: data.attachments, calls });
  };
  for (const namespace of ["", "/kept", "/fast", "/invented"]) {
    const client = await site.connect(site.nodes[0], "7", { session: { name: "Ann" } }, { namespace });
    assert.deepEqual(await client.emitWithAck("say", "doc:1", Buffer.from("ü")), Buffer.from("ü"));
    assert.deepEqual(client.heard, ["welcome"]);
    const [args, session] = [["doc:1", { _placeholder: true, num: 0 }], { user: "7", name: "Ann" }];
    assert.deepEqual(requests.at(-1), { namespace: namespace || "/", socket: client.id, session, event: "say", args, attachments: ["w7w="] });
    await untilList(client, "doc:1", ["7"]);
    assert.deepEqual(await client.emitWithAck("unnamed", 1), { error: { code: "UnknownEvent" } });
    assert.deepEqual(await client.emitWithAck("say", "doc:2", "\ud83d"), { error: { code: "Refused", status: 403 } });
    assert.deepEqual(requests.at(-1).args, ["doc:2", "\ufffd"]);
  }
  assert.equal(requests.length, 8);
  await until("both warnings", () => /WARN.*unnamed[^]*WARN.*403.*CSRF/.test(site.nodes[0].output), () => site.nodes[0].output);
});

test("the log names the call of a response whose join has failed", async (t) => {
  const site = await startSite(t, 1, EVENTS);
  const [node] = site.nodes;
  site.backend.onEvent = ({ socket }, response) => {
    const to = { rooms: [socket] };
    const calls = [{ emit: { ...note(to, "first"), volatile: true } }, { emit: note(to, "second") }];
    answer(response, { calls: [...calls, { join: { to, rooms: range(16_384).map(String) } }], ack: ["done"] });
  };
  const client = await site.connect(node, "7");
  assert.equal(await client.emitWithAck("say"), "done");
  await node.until("the warning", () => /WARN.*too many rooms.*calls=\[2\] sockets=1 max_rooms=16384/.test(node.output));
});

test("a socket has one request at a time, in order, and a hanging one holds up no other socket", async (t) => {
  const site = await startSite(t, 1, { ...EVENTS, "webhook.timeout": "2m" });
  const [slow, other] = await Promise.all(["slow", "other"].map((user) => site.connect(site.nodes[0], user)));
  const [heard, held] = [[], []];
  site.backend.onEvent = ({ session, args: [value] }, response) => {
    if (session.user === "slow") heard.push(value);
    if (value === 0) held.push(response);
    else answer(response, { ack: [value] });
  };
  for (const number of range(300)) slow.emit("say", number);
  await until("the first request", () => held.length === 1);
  assert.equal(await within("the other ack", other.emitWithAck("say", "quick")), "quick");
  assert.deepEqual(heard, [0]);
  slow.close();
  held[0].end();
  await until("the events of a client that has left", () => heard.length === 300);
  assert.deepEqual(heard, range(300));
});

test("events wait for webhook.max_requests beyond the timeout while the backend responds", async (t) => {
  const site = await startSite(t, 1, { ...EVENTS, "webhook.timeout": "3s", "webhook.max_requests": 1 });
  const clients = await Promise.all(range(16).map((user) => site.connect(site.nodes[0], String(user))));
  site.backend.onEvent = ({ args }, response) => setTimeout(answer, 250, response, { ack: args });
  assert.deepEqual(await within("all acks", Promise.all(clients.map((client, at) => client.emitWithAck("say", at)))), range(16));
});

test("a response takes effect once for its key, and its ack comes before its close", async (t) => {
  const site = await startSite(t, 1, EVENTS);
  const [node] = site.nodes;
  site.backend.onEvent = ({ args: [calls, key] }, response) => answer(key ? response.setHeader("idempotency-key", key) : response, { calls, ack: ["ok"] });
  const say = async (client, ...args) => assert.equal(await within("the ack", client.emitWithAck("say", ...args)), "ok");
  const [ann, bob] = await Promise.all(["ann", "bob"].map((user) => site.connect(node, user)));
  for (const [client, value] of [[ann, "first"], [ann, "retry"], [bob, "other user"]]) await say(client, [{ emit: note({ everyone: true }, value) }], "1");
  assert.deepEqual(await heardBy(node, [ann]), [["first", "other user"]]);

  for (const [name, options] of Object.entries({ polls: { transports: ["polling"] }, recovers: { namespace: "/kept" } })) {
    for (const at of range(4)) {
      // After `reconnect`, the node would ask the same user for a newer token.
      const sub = `${name}${at}`;
      const to = { rooms: [`user:${sub}`] };
      const closing = [{ reconnect: { to } }, { disconnect: { to } }, { disconnect: { to, close: true } }, { revoke: { sub } }][at];
      const client = await site.connect(node, sub, {}, { ...options, reconnection: false });
      await say(client, [{ emit: note(to, "bye") }, closing]);
      assert.deepEqual(client.heard, ["bye"]);
      await until("the close", () => !client.connected);
    }
  }
});

test("waiting events have the last session, and only revoke drops them", async (t) => {
  const site = await startSite(t, 1, { ...EVENTS, "webhook.timeout": "2m" });
  const [node] = site.nodes;
  const leave = (client, to) => client.close() && until("its end", async () => (await ok(node, "sockets", { to })).total === 0);
  const ways = {
    muted: (client, to) => ok(node, "set_session", { to, set: { name: "muted" } }).then(() => leave(client, to)),
    revoked: () => ok(node, "revoke", { sub: "revoked" }),
    gone: (client, to) => leave(client, to).then(() => ok(node, "revoke", { sub: "gone" })),
    kicked: (_, to) => ok(node, "disconnect", { to }),
  };
  for (const [at, [user, act]] of Object.entries(ways).entries()) {
    const [backend, client] = [holdingBackend(site), await site.connect(node, user, {}, { reconnection: false })];
    await sayAll(client, "held", "late");
    await until("the request", () => backend.release);
    await act(client, { rooms: [`user:${user}`] });
    backend.release();
    await until("the second event", async () => backend.heard.length === 2 || (at > 0 && (await counted(node, "cancelled")) === at));
    assert.deepEqual(backend.heard, ["held:", ...({ muted: ["late:muted"], kicked: ["late:"] }[user] ?? [])]);
  }
});

test("waiting events keep their order across recoveries, and a drain finishes them", async (t) => {
  const site = await startSite(t, 3, { ...EVENTS, "webhook.timeout": "2m", drain_timeout: "2m" });
  const [[first, second, third], backend] = [site.nodes, holdingBackend(site)];
  const listener = await site.connect(third, "8", { rooms: ["all"] }, { namespace: "/kept" });
  const client = await site.connect(first, "7", {}, { namespace: "/kept", reconnection: false });
  await sayAll(client, "held", 0);
  for (const [at, node] of [first, second, first].entries()) {
    client.io.engine.close();
    await until("the close", () => !client.connected);
    client.io.uri = node.url;
    client.connect();
    await until("the recovery", () => client.connected && client.recovered);
    await sayAll(client, at + 1);
  }
  const stopped = first.stop("SIGTERM");
  await until("the drain", () => !client.connected && backend.release);
  assert.deepEqual(backend.heard, ["held:"]);
  backend.release();
  await until("all emits", () => listener.heard.length === 5, () => listener.heard);
  assert.deepEqual(listener.heard, ["held", 0, 1, 2, 3]);
  await stopped;
});

test("a word as the response is an empty ack, and is logged", async (t) => {
  const site = await startSite(t, 1, EVENTS);
  const [node] = site.nodes;
  site.backend.onEvent = ({ args: [body] }, response) => response.writeHead(201).end(body);
  const client = await site.connect(node, "7");
  const words = ["Unauthorized", "0", "Created"];
  const acks = [];
  for (const word of words) client.emit("say", word, () => acks.push(word));
  await until("the last ack", () => acks.includes("Created"));
  assert.deepEqual(acks, words);
  await node.until("a warning with the body", () => /WARN.*Unauthorized/.test(node.output));
});

test("a success for a client's event ends the pause that a 503 has asked for", async (t) => {
  const site = await startSite(t, 1, EVENTS);
  const [node] = site.nodes;
  const ann = await site.connect(node, "ann");
  await site.backend.untilTable(["user:ann ann"]);
  site.backend.before = (response) => {
    site.backend.before = () => false;
    return response.writeHead(503, { "retry-after": 3600 }).end();
  };
  await site.connect(node, "bob");
  await node.until("the failure", () => /WARN.*503/.test(node.output));
  await within("the ack", ann.emitWithAck("say"));
  await site.backend.untilTable(["user:ann ann", "user:bob bob"]);
});

test("a backend that misbehaves gives no ack, and is named once for each change", async (t) => {
  const site = await startSite(t, 1, { ...EVENTS, "webhook.timeout": "3s" });
  const [node] = site.nodes;
  const [client, acks] = [await site.connect(node, "7"), []];
  const ways = {
    "webhook.timeout": () => {},
    "do not follow redirects": (response) => response.writeHead(307, { location: site.backend.url }).end(),
    "responds with 429": (response) => response.writeHead(429).end(),
    "request has failed": (response) => response.destroy(),
    "must be empty or a JSON object": (response) => response.end("<b>Warning</b>\nforged line"),
    "more than \\d+ bytes": (response) => response.end(Buffer.alloc(20 << 20, " ")),
    "namespace of the event": (response) => answer(response, { calls: [{ emit: note({ namespace: "/kept", everyone: true }, 1) }] }),
    "calls have failed": (response) => answer(response, { calls: [{ emit: note({ session: { team: 1 } }, 1) }] }),
  };
  site.backend.onEvent = ({ args: [way] }, response) => (ways[way] ?? (() => response.end("OK")))(response);
  const lines = (pattern) => node.output.split("\n").filter((line) => new RegExp(pattern).test(line)).length;
  for (const [at, way] of Object.keys(ways).entries()) {
    client.emit("say", way, () => acks.push(way));
    await until(way, async () => (await counted(node, "failed")) === 2 * at + 1);
    client.emit("say", way, () => acks.push(way));
    // This event may wait for a whole timeout. Its own time starts with its request.
    assert.equal(await within(way, client.emitWithAck("say", "well")), undefined);
    assert.equal(await counted(node, "failed"), 2 * at + 2);
    await until("the line of the recovery", () => lines("handles client events again") === at + 1, () => node.output);
    assert.equal(lines(`WARN.*${way}`), 1, node.output);
  }
  assert.deepEqual([acks, lines("^forged")], [[], 0]);
});

test("with retries, 1,000 events arrive through a kill of their node and a failing backend, each ack behind its calls", async (t) => {
  const site = await startSite(t, 3, { ...EVENTS, "cluster.lease": "5s" });
  const [doomed, arrived, early] = [await site.leader(), new Set(), []];
  let killed;
  let requests = 0;
  site.backend.onEvent = ({ socket, args: [value] }, response) => {
    if (!arrived.has(value) && arrived.add(value).size === 300) killed = doomed.stop("SIGKILL");
    if (++requests % 200 === 0) response.destroy();
    else answer(response, { ack: [value], calls: [{ emit: note({ rooms: [socket] }, value) }] });
  };
  const clients = await Promise.all(range(10).map((at) => site.connect(doomed, `u${at}`, {}, { retries: 100, ackTimeout: 2000 })));
  const say = (client, value) => new Promise((resolve) => client.emit("say", value, (error, ack) => {
    if (!client.heard.includes(value)) early.push(value);
    resolve(error ?? ack);
  }));
  const acks = await within("all acks", Promise.all(range(1000).map((value) => say(clients[value % 10], value))), () => arrived.size, 180_000);
  await killed;
  assert.deepEqual([acks, arrived.size, early], [range(1000), 1000, []]);
});
