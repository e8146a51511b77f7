// Replays what the clients for Java, C++, .NET, PHP and Swift do differently from the one for JavaScript.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { WebSocket } from "ws";
import { connect, next } from "../lib/clients.mjs";
import { Cluster, path, until } from "../lib/cluster.mjs";

const [EMPTY_FRAME, NO_FRAME] = [1005, 1006];
const SETTINGS = {
  "engine.allow_eio3": true,
  "engine.check_origin": true,
  "engine.websocket_compression": true,
  "engine.ping_interval": "10m",
};
const cluster = new Cluster();
let node, secure, worker, ca;

before(async () => {
  const [certificate, key] = ["certificate.pem", "key.pem"].map((name) => join(cluster.directory, name));
  const command = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test".split(" ");
  const extensions = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"];
  execFileSync("openssl", [...command, ...extensions, "-keyout", key, "-out", certificate], { stdio: "pipe" });
  ca = readFileSync(certificate);
  node = await cluster.addNode(SETTINGS);
  secure = await cluster.addNode({ ...SETTINGS, "listen.tls.certificate": certificate, "listen.tls.key": key });
  secure.url = secure.url.replace("http", "https");
  worker = await cluster.worker("native.js", [node], { NODE_OPTIONS: `-r "${path("node/register.js")}"` });
  worker.url = /^at (.*)$/m.exec(worker.output)[1];
  await node.until("a worker", () => node.metric("flotilla_workers"));
});
after(() => cluster.stop());

/** @param {string} line */
const printed = (line) => worker.until(line, () => worker.output.includes(`${line}.`));

/**
 * Opens a connection at the first node. `request` polls, or posts a body.
 * @param {string} query
 */
async function polling(query) {
  let url = `${node.url}/socket.io/?transport=polling&${query}`;
  const request = async (body) => (await fetch(url, { method: body ? "POST" : "GET", body })).text();
  const [, sid] = /"sid":"(.*?)"/.exec(await request());
  url += `&sid=${sid}`;
  return { sid, request };
}

/**
 * @param {{ url: string }} server
 * @param {string} query
 * @param {import("ws").ClientOptions} [options]
 */
async function websocket({ url }, query, options) {
  const stream = new WebSocket(`${url}/socket.io/?transport=websocket&${query}`, { ca, ...options });
  const packets = [];
  let code, error;
  stream.on("message", (packet) => packets.push(String(packet)));
  stream.on("close", (received) => (code = received)).on("error", (failure) => (error = failure));
  await until("the handshake", () => stream.readyState !== WebSocket.CONNECTING);
  if (error) throw error;
  return Object.assign(stream, { packets, closeCode: () => until("the close", () => code) });
}

/** @type {Record<string, (query: string, options?: import("ws").ClientOptions) => ReturnType<typeof websocket>>} */
const WAYS = {
  directly: (query, options) => websocket(node, query, options),
  "by TLS": (query, options) => websocket(secure, query, options),
  "at the worker's port": (query, options) => websocket(worker, query, options),
  "through another node": async (query, options) => {
    const stream = await websocket(secure, `${query}&sid=${(await polling(query)).sid}`, options);
    stream.send("5");
    return stream;
  },
};

/**
 * @param {string} way
 * @param {import("ws").ClientOptions} [options]
 */
async function enter(way, options) {
  const stream = await WAYS[way]("EIO=4", options);
  stream.send("40");
  await until("the CONNECT", () => stream.packets.some((packet) => packet.startsWith("40")));
  return stream;
}

for (const way of Object.keys(WAYS)) {
  test(`a native client that must come back gets its last packet and no close frame, ${way}`, async () => {
    for (const [event, last, code] of [
      ["move", '42["last"]', NO_FRAME],
      ["kick", "41", EMPTY_FRAME],
    ]) {
      const stream = await enter(way);
      stream.send(`42["${event}"]`);
      assert.deepEqual([await stream.closeCode(), stream.packets.at(-1)], [code, last]);
    }
  });
}

test("browsers, Swift and the WebSocket of Node.js keep their close frame", async () => {
  const swift = node.url.replace("http", "ws");
  for (const headers of [{ origin: node.url }, { origin: swift }, { "sec-fetch-mode": "websocket" }]) {
    const stream = await enter("directly", { headers });
    stream.send('42["move"]');
    assert.equal(await stream.closeCode(), EMPTY_FRAME);
  }
});

test("the official client gets its last packet and the reason transport close", async (t) => {
  const client = await connect(t, node.url);
  const [, reason] = await Promise.all([next(client, "last"), next(client, "disconnect"), client.emit("move")]);
  assert.equal(reason, "transport close");
});

for (const revision of [3, 4]) {
  test(`Java's base64 may have line feeds, in Engine.IO ${revision}`, async () => {
    const { request } = await polling(`EIO=${revision}&b64=1`);
    const post = (packet) => request(revision === 3 ? `${packet.length}:${packet}` : packet);
    if (revision === 4) await post("40");
    await request();
    const bytes = randomBytes(100);
    await post('451-0["hex",{"_placeholder":true,"num":0}]');
    await post((revision === 3 ? "b4" : "b") + bytes.toString("base64").replace(/.{1,76}/g, "$&\n"));
    assert.match(await request(), new RegExp(bytes.toString("hex")));
  });
}

test("PHP's event is handled if it leaves before middleware admits it, and only then", async (t) => {
  const operator = await connect(t, node.url);
  let count = 0;
  const emitAndLeave = async (way, namespace, isWelcome, disconnects = false) => {
    const [name, prefix] = [`php${(count += 1)}`, namespace === "/" ? "" : `${namespace},`];
    const stream = await WAYS[way](`EIO=3&held=${name}&at=${namespace}`);
    if (prefix) stream.send(`40${prefix}`);
    stream.send(`42${prefix}["job","${name}"]`);
    if (disconnects) stream.send(`41${prefix}`);
    await printed(`holds ${name}`);
    stream.send("1");
    await stream.closeCode();
    operator.emit("admit", name, isWelcome);
    return name;
  };
  const refused = await emitAndLeave("directly", "/", false);
  for (const way of Object.keys(WAYS)) {
    for (const namespace of ["/", "/jobs"]) {
      await printed(`${await emitAndLeave(way, namespace, true)} left: transport close`);
    }
  }
  await printed(`${await emitAndLeave("directly", "/jobs", true, true)} left: client namespace disconnect`);
  assert.ok(!worker.output.includes(`job ${refused}.`));
});

test("PHP's event is handled if it drops its stream, or closes by polling", async () => {
  for (const way of ["directly", "by TLS", "through another node"]) {
    const stream = await WAYS[way]("EIO=3", { perMessageDeflate: false });
    stream.send("40/jobs,");
    stream.send(`42/jobs,["job","${way}"]`, () => stream.terminate());
    await printed(`job ${way}`);
  }
  const { request } = await polling("EIO=3");
  await request(["40/jobs,", '42/jobs,["job","polled"]', "1"].map((packet) => `${packet.length}:${packet}`).join(""));
  await printed("job polled");
});

test("Swift's origin passes if it is the node's own, and Swift gets no compression", async () => {
  const from = (origin) => websocket(node, "EIO=4", { origin, headers: { host: "rt.example:443" } });
  for (const origin of ["wss://rt.example", "wss://rt.example:443"]) assert.equal((await from(origin)).extensions, "");
  for (const origin of ["wss://other.example", "wss://rt.example:444"]) await assert.rejects(from(origin), /400/);
  assert.equal((await from("https://rt.example")).extensions, "permessage-deflate");
  // With an origin of the app's choice. This client would fail if the node took the offer.
  const offer = "permessage-deflate; client_max_window_bits; server_max_window_bits=15";
  const headers = { origin: node.url, "sec-websocket-extensions": offer };
  await websocket(node, "EIO=4", { perMessageDeflate: false, headers });
});

test("a drain and a deployment send no close frame to native clients", async () => {
  for (const [stopping, ways] of [
    [secure, ["by TLS", "through another node"]],
    [worker, ["directly", "at the worker's port"]],
  ]) {
    const streams = await Promise.all(ways.map((way) => enter(way)));
    stopping.child.kill("SIGTERM");
    for (const stream of streams) assert.equal(await stream.closeCode(), NO_FRAME);
  }
});
