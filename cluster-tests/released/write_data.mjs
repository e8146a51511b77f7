// Lets the last release write `data` and `state.json` into its folder: node write_data.mjs COMMIT
// It also writes the folder COMMIT-workers. README.md says what each one holds.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { fileURLToPath } from "node:url";
import { rawWorker } from "../../workers/test/lib/raw-worker.mjs";
import { unpackRelease } from "../../workers/test/lib/releases.mjs";
import { until } from "../../workers/test/lib/until.mjs";

const { io } = createRequire(new URL("../js/", import.meta.url))("socket.io-client");
const path = (/** @type {string} */ relative) => fileURLToPath(new URL(relative, import.meta.url));
const commit = process.argv[2];
const program = execFileSync(path("binary.sh"), [commit], { encoding: "utf8" }).trim();
const sources = mkdtempSync(`${tmpdir()}/flotilla-release-`);
process.on("exit", () => rmSync(sources, { recursive: true }));
const { Server } = createRequire(`${unpackRelease(commit, sources)}/`)("@flotilla/socket.io");
const namespace = "/recoverable";
let data = "";

/** Starts an empty `data_dir` in this folder. */
function beginFolder(/** @type {string} */ name) {
  data = path(`${name}/data`);
  rmSync(data, { recursive: true, force: true });
}

function recordState() {
  writeFileSync(`${data}/../state.json`, execFileSync(program, ["inspect", "--data-dir", data]));
  rmSync(`${data}/log/lock`, { force: true });
}

async function startNode(/** @type {string[]} */ settings) {
  const flags = ["--listen", "--admin", "--cluster-address"].flatMap((flag) => [flag, "127.0.0.1:0"]);
  const all = ["raft.snapshot_interval=100", ...settings].flatMap((setting) => ["--set", setting]);
  const child = spawn(program, ["--data-dir", data, "--log", "warn", ...flags, ...all], { stdio: "inherit" });
  process.on("exit", () => child.kill("SIGKILL"));
  await until("the addresses", () => existsSync(`${data}/addresses.json`));
  const addresses = JSON.parse(readFileSync(`${data}/addresses.json`, "utf8"));
  await until("a ready node", async () => (await fetch(`http://${addresses.admin}/readyz`)).ok);
  await until("the highest feature level", async () => {
    const text = await (await fetch(`http://${addresses.admin}/metrics`)).text();
    const metric = (/** @type {string} */ name) => text.match(`\n${name} (\\d+)`)?.[1];
    return metric("flotilla_feature_level") === metric("flotilla_known_feature_level");
  });
  async function kill() {
    child.kill("SIGKILL");
    await once(child, "close");
    rmSync(`${data}/addresses.json`);
  }
  return { ...addresses, kill };
}

const logBytes = () => Buffer.concat(readdirSync(`${data}/log`).map((file) => readFileSync(`${data}/log/${file}`)));
const isInLog = (/** @type {string} */ text) => logBytes().includes(text);
const newestSnapshot = () => readdirSync(`${data}/snapshots`).filter((file) => file.endsWith(".snapshot")).sort().at(-1);
const GATEWAY = ["apps=gateway", "gateway.address=127.0.0.1:0", "gateway.placement=namespace"];
const NO_SNAPSHOTS = "raft.snapshot_interval=1000000";

/** The last client of a placement key leaves, so the node proposes `ReleaseBuckets`. */
async function releaseKey(/** @type {any} */ server, /** @type {{listen: string}} */ at) {
  // Field 39 of `Change`, its length, and the tag of `buckets`.
  const releases = () => logBytes().toString("latin1").split("\xba\x02").filter((rest) => rest[1] === "\n").length;
  const visited = server.of("/visited");
  const socket = io(`http://${at.listen}/visited`, { forceNew: true, reconnection: false });
  await until("a socket at the worker", () => visited.sockets.size === 1 && socket.connected);
  const before = releases();
  socket.disconnect();
  await until("the released key in the log", () => releases() > before);
}

/** Two clients get copies of `socket.data`: one from middleware, then with a join and a patch, and one that is dropped for its size. */
async function copyData(/** @type {any} */ server, /** @type {{listen: string, admin: string}} */ at, /** @type {string} */ name) {
  const copies = server.of("/copies").use((/** @type {any} */ socket, /** @type {() => void} */ next) => {
    socket.data.user = name;
    socket.on("store", (/** @type {string} */ value, /** @type {() => void} */ done) => {
      socket.data.value = value;
      // A join writes the whole data.
      if (!value.includes("patch")) socket.join("galley");
      done();
    });
    next();
  });
  const usage = async () => /table="data_copies"} (.*)/.exec(await (await fetch(`http://${at.admin}/metrics`)).text())?.[1];
  const [small, large] = [0, 1].map(() => io(`http://${at.listen}/copies`, { forceNew: true, reconnection: false }));
  await until("two sockets at the worker", () => copies.sockets.size === 2);
  await small.emitWithAck("store", `value of ${name}`);
  await until("the copy in the log", () => isInLog(`value of ${name}`));
  const shared = `log of ${name}`.padEnd(2000, ".");
  await small.emitWithAck("store", shared);
  await until("the large copy in the log", () => isInLog(shared));
  await small.emitWithAck("store", `${shared}patch of ${name}`);
  await until("the patch in the log", () => isInLog(`patch of ${name}`));
  assert.ok(!isInLog(`${shared}patch`));
  const before = await usage();
  await large.emitWithAck("store", "x".repeat(20_000));
  await until("the dropped copy", async () => Number(await usage()) < Number(before));
}

/**
 * The active worker of the placement `single` loses its link and its client. On the next link, it resends the client's
 * last data and an emit. Returns that link.
 */
async function resendCalls(/** @type {{listen: string, gateway: string}} */ at, /** @type {string} */ name, /** @type {number} */ link) {
  const open = (/** @type {object} */ calls, /** @type {object} */ more = {}) => {
    const hello = { name: "active", program: "shop.js", age_ms: 0, reconnects: true, calls: { process: "active", ...calls } };
    return rawWorker({ after() {} }, { key: "" }, { workersUrl: `ws://${at.gateway}` }, { ...hello, ...more });
  };
  const first = await open({ link, sent: link - 1 });
  const socket = io(`http://${at.listen}/shop`, { forceNew: true, reconnection: false });
  const { 3: id, 11: login } = await first.take("connect");
  await until("a connected socket", () => socket.connected);
  first.ws.terminate();
  await until("the closed connection", () => !socket.connected);
  const second = await open({ link: link + 1, sent: link + 1 }, { replaces: first.welcome.link });
  const lastData = ["data", ["/shop", id, login.claim], { cart: `last data of ${name}` }];
  second.send(link, lastData, link + 1, ["emit", "/shop", [], [], [`resent by ${name}`], 0, 0, 0, 0]);
  await second.take("settled", link + 1);
  assert.ok(isInLog(`last data of ${name}`) && isInLog(`resent by ${name}`));
  return second;
}

/** A restart of the node removes its workers. So only a run of its own can leave a linked worker in a snapshot. */
async function writeLinkedWorker() {
  const single = await startNode(["apps=gateway", "gateway.address=127.0.0.1:0", "gateway.placement=single", "recovery.max_age=2m"]);
  const linked = await resendCalls(single, "wes", 1);
  const older = newestSnapshot();
  await until("the next snapshot", () => {
    linked.send(["emit", "/shop", [], [], ["tick"], 0, 0, 0, 0]);
    return newestSnapshot() !== older;
  });
  linked.ws.terminate();
  const last = await resendCalls(single, "xia", 3);
  // `inspect` leaves out the last entry, because no later one records its commit.
  last.send(["emit", "/shop", [], [], ["final"], 0, 0, 0, 0]);
  await until("the last emit in the log", () => isInLog("final"));
  await single.kill();
}

beginFolder(`${commit}-workers`);
await writeLinkedWorker();
recordState();

beginFolder(commit);
// The gateway cannot run beside the relay. So an earlier run of the node records a worker, its epoch and its sockets' data.
const earlier = await startNode([...GATEWAY, "recovery.max_age=2m"]);
const worker = new Server({ flotilla: { url: `ws://${earlier.gateway}` } }).listen(0);
await releaseKey(worker, earlier);
await copyData(worker, earlier, "uma");
await earlier.kill();

// The backend accepts only the first request, so that later events of presence stay in the queue.
let requests = 0;
const backend = createServer((_request, response) => response.writeHead(++requests === 1 ? 200 : 503).end());
await once(backend.listen(0, "127.0.0.1"), "listening");
const settings = [
  // The other namespaces share one limit.
  "recovery.max_age=2m",
  `namespaces.${namespace}.recovery.max_age=2m`,
  "push.address=127.0.0.1:0",
  `auth.namespaces=${namespace}`,
  `auth.secrets=${randomBytes(24).toString("hex")}`,
  "auth.claims.login=sid",
  "auth.max_lifetime=1d",
  "presence.rooms=harbour",
  "presence.keys=username",
  "presence.notify=webhook",
  // The users who leave stay members, with the time of their absence.
  "presence.grace=2m",
  `webhook.url=http://127.0.0.1:${backend.address().port}`,
  `webhook.secrets=whsec_${randomBytes(24).toString("base64")}`,
];
const node = await startNode(["apps=relay", ...settings]);
await until("the first event of presence", () => requests > 0);

async function call(/** @type {string} */ name, /** @type {object} */ body, headers = {}) {
  const marked = JSON.stringify(body, (_key, value) => (typeof value === "bigint" ? `bigint ${value}` : value));
  const response = await fetch(`http://${node.push}/v1/${name}`, { method: "POST", headers, body: marked.replace(/"bigint (\d+)"/g, "$1") });
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

async function logIn(/** @type {string} */ name) {
  const auth = await call("token", { sub: name, login: `phone of ${name}`, rooms: ["crew"] });
  const socket = io(`http://${node.listen}${namespace}`, { forceNew: true, reconnection: false, auth });
  await socket.emitWithAck("login", name);
  await socket.emitWithAck("join", "harbour");
  await socket.emitWithAck("join", `cabin of ${name} \u{1f6a2}`);
  return socket;
}

/** One user gets more rights and must reconnect, one is revoked, and one is disconnected while offline. */
async function changeRights(/** @type {string[]} */ ...names) {
  const [promoted, , offline] = await Promise.all(names.map(logIn));
  const to = (/** @type {string} */ user) => ({ namespace, session: { user } });
  const { token } = await call("token", { sub: names[0], login: `phone of ${names[0]}`, rooms: ["crew", "bridge"] });
  assert.ifError((await promoted.emitWithAck("flotilla:token", token)).error);
  await call("emit", { to: to(names[0]), event: "promoted" });
  await call("reconnect", { to: to(names[0]) });
  offline.io.engine.close();
  await call("revoke", { sub: names[1] });
  await call("revoke", { sub: names[0], login: "lost tablet" });
  await call("disconnect", { to: to(names[2]) });
}

/** Calls give two users a room and a value that their tokens lack. The second user must then reconnect. */
async function grantByCalls(/** @type {string[]} */ ...names) {
  await Promise.all(names.map(logIn));
  const targets = names.map((user) => ({ namespace, session: { user } }));
  for (const to of targets) {
    await call("join", { to, rooms: ["galley"] });
    await call("set_session", { to, set: { role: "cook" } });
  }
  await call("reconnect", { to: targets[1] });
}

/** The filter has an id that JavaScript would round. It must not select the user with the next lower id. */
async function emitToLargeId(/** @type {string[]} */ ...names) {
  await Promise.all(names.map(logIn));
  const ids = [2n ** 53n, 2n ** 53n + 1n];
  for (const [at, user] of names.entries()) await call("set_session", { to: { namespace, session: { user } }, set: { account: ids[at] } });
  await call("emit", { to: { namespace, everyone: true, session: { account: ids[1] } }, event: "invoice" });
}

/** A filter with a number also selects the user whose id is that number as a string. */
async function emitToNumericUser(/** @type {number} */ user) {
  const socket = await logIn(String(user));
  const received = once(socket, "receipt");
  await call("emit", { to: { namespace, session: { user } }, event: "receipt" });
  await received;
}

/** A socket of the main namespace goes offline, and misses a packet that the shared recovery window keeps. */
async function missInSharedWindow() {
  const socket = io(`http://${node.listen}`, { forceNew: true, reconnection: false });
  await socket.emitWithAck("join", "deck");
  socket.io.engine.close();
  await call("emit", { to: { rooms: ["deck"] }, event: "missed" });
}

/** A last run of the node logs copies, and a worker's emits that are not replayed. It writes no snapshot, so each reader applies them. */
async function emitWithoutReplay() {
  const last = await startNode([...GATEWAY, NO_SNAPSHOTS, ...settings]);
  const server = new Server({ flotilla: { url: `ws://${last.gateway}` } }).listen(0);
  await releaseKey(server, last);
  await copyData(server, last, "vic");
  const socket = io(`http://${last.listen}`, { transports: ["websocket"] });
  await until("a socket at the worker", () => server.sockets.sockets.size > 0);
  // A volatile emit enters the log only behind an uncommitted emit. The worker would drop it behind an emit to the same socket.
  await until("a volatile emit in the log", () => {
    server.to("deck").emit("kept");
    server.volatile.emit("volatile");
    server.local.emit("local");
    return isInLog('["volatile"]');
  });
  // `inspect` leaves out the last entry, because no later one records its commit.
  server.emit("last");
  await once(socket, "last");
  await last.kill();
}

const [ann, bob, cat, dan] = await Promise.all(["ann", "bob", "cat", "dan"].map(logIn));
// Cat is away, and Dan has left a room that is named after his socket.
cat.io.engine.close();
await bob.emitWithAck("join", dan.id);
dan.disconnect();
await changeRights("eve", "fay", "gus");
await grantByCalls("kim", "lee");
await emitToLargeId("oda", "pam");
await emitToNumericUser(7);
await missInSharedWindow();
// So many rooms that the cluster forgets the first ones.
for (let number = 0; number < 70; number++) {
  await bob.emitWithAck("join", `room ${number}`);
  await bob.emitWithAck("leave", `room ${number}`);
}
for (let number = 0; number < 30; number++) {
  await ann.emitWithAck("room", "harbour", { number, bytes: Buffer.from([number]) });
  await ann.emitWithAck("tell", { username: "cat" }, number);
  await bob.emitWithAck("increment", "count");
  await call("set_session", { to: { namespace, rooms: [ann.id] }, set: { number } }, { "idempotency-key": `key ${number}` });
}
const before = newestSnapshot();
await until("the next snapshot", async () => {
  await bob.emitWithAck("increment", "count");
  return newestSnapshot() !== before;
});
// The first round is in the snapshots, and this one in the log after them.
await changeRights("hal", "ivy", "joe");
await grantByCalls("max", "ned");
await emitToLargeId("rex", "sue");
await emitToNumericUser(8);
await missInSharedWindow();
await node.kill();
await emitWithoutReplay();
backend.close();
recordState();
// The workers and clients would keep looking for their nodes.
process.exit();
