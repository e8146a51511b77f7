// Events between clients.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, before, test } from "node:test";
import legacyIo from "socket.io-client-2";
import { connect as connectPackage } from "../../../workers/client/dist/index.js";
import { Cluster, path } from "../../../workers/test/lib/cluster.mjs";
import { untilConnected } from "../../../workers/test/lib/connect.mjs";
import { until, within } from "../lib/until.mjs";
import { Backend, WEBHOOK_SECRET, range, tokenOf } from "../presence/site.mjs";
import { SETTINGS, ok, open, start } from "./push.mjs";

const PUBLISH = {
  "publish.events": "typing,cursor",
  "publish.rooms": "doc:*,p*",
  "publish.keys": "name",
  "publish.rate": 1000,
};
const MANUAL = readFileSync(path("../docs/guides/client-to-client-events.md"), "utf8");
const [WITH_PACKAGE, WITHOUT_PACKAGE] = [...MANUAL.matchAll(/^```js\n(.*?)^```/gms)].map(([, code]) => code);

const ends = [];
const requests = [];
let nodes;

/** The last node has low rates. */
before(async () => {
  const backend = await new Backend().start({ after: (end) => ends.push(end) });
  backend.onEvent = ({ event }, response) => requests.push({ event, response });
  const webhook = { "webhook.url": backend.url, "webhook.secrets": WEBHOOK_SECRET, "webhook.events": "say" };
  const settings = { ...SETTINGS, ...PUBLISH, ...webhook, "webhook.timeout": "2m", "presence.rooms": "watched" };
  const cluster = new Cluster();
  ends.push(() => cluster.stop());
  await cluster.addNode({ ...settings, "limits.event_rate": 5 });
  await cluster.addNode(settings);
  ({ nodes } = await cluster.start(3, { ...settings, "publish.rate": 2 }));
});
after(() => Promise.all(ends.map((end) => end())));

/** `published` has what other clients have sent. */
function listening(client) {
  client.published = [];
  return client.on("flotilla:published", (message) => client.published.push(message));
}

/** Resolves when all nodes know the client's socket. */
async function member(t, node, sub, rooms, { namespace = "/", session = {} } = {}) {
  const token = tokenOf(sub, {
    rooms,
    may_join: ["doc:*"],
    session: { name: sub.toUpperCase(), role: "x", ...session },
  });
  const client = await untilConnected(listening(open(t, node.url + namespace, { token })));
  const to = { namespace, rooms: [client.id], session: { user: sub } };
  for (const other of nodes) await until("the socket", async () => (await ok(other, "sockets", { to })).total === 1);
  return client;
}

const ask = (client, ...event) => within(`the ack of ${event[0]}`, client.emitWithAck(...event));
const publish = async (client, ...args) => (await ask(client, "flotilla:publish", ...args))?.error?.code ?? "Sent";

/** The data that `listener` has received. A last event of `sender` marks the end, so use the node of the other senders. */
async function dataUpToMark(listener, sender, room) {
  assert.equal(await publish(sender, room, "typing", "mark"), "Sent");
  await until("the mark", () => listener.published.at(-1)?.data === "mark");
  return listener.published
    .splice(0, Infinity)
    .slice(0, -1)
    .map(({ data }) => data);
}

test("cursors reach the other members past a hanging message, without the webhook, the log or the event rate", async (t) => {
  const ann = await member(t, nodes[0], "ann", ["doc:1"]);
  const others = [await member(t, nodes[0], "bob", ["doc:1"]), await member(t, nodes[1], "cat", ["doc:1"])];
  const outsider = await member(t, nodes[1], "dan", ["doc:2"]);
  const said = ann.emitWithAck("say", "first");
  await until("the request", () => requests.length === 1);
  const entries = () => nodes[0].metric("flotilla_raft_applied_index");
  const earlier = await entries();

  for (const x of range(200)) assert.equal(await publish(ann, "doc:1", "cursor", { x, user: "bob" }), "Sent");
  const sender = { room: "doc:1", event: "cursor", user: "ann", socket: ann.id, info: { name: "ANN" } };
  for (const other of others) {
    await until("all cursors", () => other.published.length === 200);
    assert.deepEqual(
      other.published,
      range(200).map((x) => ({ ...sender, data: { x, user: "bob" } })),
    );
  }
  assert.ok((await entries()) - earlier < 100, "only the cluster's own entries were added");
  requests[0].response.end('{"ack": ["stored"]}');
  assert.equal(await within("the ack", said), "stored");
  assert.deepEqual([ann.published, outsider.published, requests.length], [[], [], 1]);
  assert.equal(await ask(ann, "join", "doc:3"), undefined);
});

test("nobody receives the event of a non-member, after a leave, or beyond a limit", async (t) => {
  const rooms = ["doc:4", "doc:5", "lobby", "presence:watched"];
  const listener = await member(t, nodes[0], "listener", rooms);
  const sender = await member(t, nodes[1], "sender", rooms);
  const stranger = await member(t, nodes[1], "stranger", []);
  const elsewhere = await member(t, nodes[1], "elsewhere", rooms, { namespace: "/kept" });
  const nested = (depth) => JSON.parse("[".repeat(depth) + "]".repeat(depth));

  assert.equal(await publish(stranger, "doc:4", "typing"), "Forbidden");
  assert.equal(await publish(elsewhere, "doc:4", "typing"), "Sent");
  for (const [args, code] of [
    [["doc:4", "said"], "Forbidden"],
    [["lobby", "typing"], "Forbidden"],
    [["presence:watched", "typing"], "Forbidden"],
    [[listener.id, "typing"], "Forbidden"],
    [[["doc:4"], "typing"], "BadRequest"],
    [["doc:4"], "BadRequest"],
    [["doc:4", "typing", 1, 2], "BadRequest"],
    [["doc:4", "typing", nested(126)], "BadRequest"],
    [["doc:4", "typing", "x".repeat(4095)], "TooLarge"],
    [["doc:4", "typing", Buffer.alloc(4096)], "TooLarge"],
  ]) {
    assert.equal(await publish(sender, ...args), code, JSON.stringify(args).slice(0, 60));
  }
  sender.emit("leave", "doc:5");
  assert.equal(await publish(sender, "doc:5", "typing"), "Forbidden", "even before the leave is committed");
  const accepted = ["x".repeat(4094), { image: Buffer.from("bytes") }, nested(125)];
  for (const data of accepted) assert.equal(await publish(sender, "doc:4", "typing", data), "Sent");
  assert.equal(await publish(sender, "doc:4", "typing"), "Sent");
  assert.deepEqual(await dataUpToMark(listener, sender, "doc:4"), [...accepted, null]);

  await ok(nodes[1], "leave", { to: { rooms: [sender.id] }, rooms: ["doc:4"] });
  assert.equal(await publish(sender, "doc:4", "typing"), "Forbidden");
});

test("events beyond publish.rate are dropped and counted", async (t) => {
  const listener = await member(t, nodes[0], "listener", ["doc:6"]);
  const sender = await member(t, nodes[2], "sender", ["doc:6"]);
  const codes = await Promise.all(range(200).map((number) => publish(sender, "doc:6", "cursor", number)));
  const sent = range(200).filter((number) => codes[number] === "Sent");
  assert.deepEqual(new Set(codes), new Set(["Sent", "RateLimited"]));
  assert.deepEqual(await dataUpToMark(listener, await member(t, nodes[2], "marker", ["doc:6"]), "doc:6"), sent);
  assert.equal(await nodes[2].metric('flotilla_published_events_total{outcome="RateLimited"}'), 200 - sent.length);
});

test("recovery replays no published event, and a large info is left out", async (t) => {
  const options = { namespace: "/kept", session: { name: "x".repeat(1024) } };
  const listener = await member(t, nodes[1], "listener", ["doc:8"], options);
  const sender = await member(t, nodes[1], "sender", ["doc:8"], options);
  await publish(sender, "doc:8", "typing", "seen");
  assert.equal((await until("the event", () => listener.published.pop())).info, null);
  listener.io.reconnection(false).engine.close();
  await until("the loss", () => !listener.connected);
  await publish(sender, "doc:8", "typing", "missed");
  await untilConnected(listener.connect());
  assert.equal(listener.recovered, true);
  assert.deepEqual(await dataUpToMark(listener, sender, "doc:8"), []);
});

test("the samples of the manual talk to each other", async (t) => {
  const socket = await member(t, nodes[1], "plain", ["doc:7"]);
  const client = connectPackage(nodes[1].url, { token: () => tokenOf("7", { may_join: ["doc:*"] }) });
  t.after(() => client.close());
  const drawn = [];
  const shown = [];
  let press;
  const run = new Function("client", "drawCursor", "addEventListener", `${WITH_PACKAGE}return room;`);
  const room = run(
    client,
    (...args) => drawn.push(args),
    (_type, listener) => (press = listener),
  );
  await until("the join", () => room.status === "joined");
  // Both clients drop a volatile event while they write another packet.
  const runPlain = () => new Function("socket", "show", WITHOUT_PACKAGE)(socket, (...args) => shown.push(args));
  await until("the plain client's event", () => (runPlain(), drawn.length > 0));
  assert.deepEqual(drawn[0], [socket.id, "PLAIN", { x: 3, y: 4 }]);
  await until("the package's event", () => (press({ x: 1, y: 2 }), shown.length > 0));
  assert.deepEqual(shown[0], ["doc:7", "cursor", { x: 1, y: 2 }, "7"]);
});

test("rooms of handlers count too, and the secret id of an old client stays hidden", async (t) => {
  const [node] = await start(t, 1, {
    ...PUBLISH,
    apps: "relay",
    "auth.namespaces": "/other",
    "engine.allow_eio3": true,
  });
  const listener = listening(open(t, node.url));
  const old = legacyIo(node.url, { forceNew: true, transports: ["websocket"] });
  t.after(() => old.close());
  await ask(listener, "join", "doc:1");
  await within("the join", new Promise((resolve) => old.emit("join", "doc:1", resolve)));
  old.emit("flotilla:publish", "doc:1", "typing");
  const message = await until("the event", () => listener.published[0]);
  assert.deepEqual(message, { room: "doc:1", event: "typing", data: null, user: null, socket: null, info: {} });
});

test("without publish.events, the event is an ordinary one", async (t) => {
  const [node] = await start(t, 1);
  const client = open(t, node.url, { token: tokenOf("7", { rooms: ["doc:1"] }) });
  assert.deepEqual(await ask(client, "flotilla:publish", "doc:1", "typing"), { error: { code: "UnknownEvent" } });
});
