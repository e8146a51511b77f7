// What an existing application needs: `register`, its own options, and handovers that its clients survive.

import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { createServer } from "node:http";
import http2 from "node:http2";
import { connect as connectTcp } from "node:net";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { Server } from "@flotilla/socket.io";
import { ask, connect, next } from "../lib/clients.mjs";
import { Cluster, FLOTILLA, path, startCluster, until, within } from "../lib/cluster.mjs";
import { connected, nextWarning, serve as serveAny } from "../lib/servers.mjs";

const REGISTER = { NODE_OPTIONS: `--require "${path("node/register.js")}"` };
const RECONNECTING = { reconnection: true, reconnectionDelay: 10 };
const HANDSHAKE = "?EIO=4&transport=polling";

const cluster = new Cluster();
let node;
before(async () => {
  await cluster.start(1, { "namespaces./kept.recovery.max_age": "2m" });
  [node] = cluster.nodes;
});
after(() => cluster.stop());

/** A server that leaves no clients to the next test. */
const serve = (t, { flotilla, ...options } = {}) =>
  serveAny(t, cluster, { flotilla: { handover: "reconnect", ...flotilla }, ...options });

/** Starts `apps/plain.js`, and ends it with the test. */
function startPlain(t, env) {
  const app = cluster.spawn(path("test/apps/plain.js"), cluster.nodes, { ...REGISTER, ...env });
  t.after(() => app.stop("SIGTERM"));
  const urlOf = (role) => app.until("a port", () => new RegExp(`^${role} at (.*)\n`, "m").exec(app.output)?.[1]);
  return Object.assign(app, { urlOf });
}

const failure = async (app) => {
  assert.equal(await within("the end", app.ended, () => app.output), 1, app.output);
  return app.output;
};

const warning = async (t, pattern) => (await nextWarning(t, pattern)).message;

test("without FLOTILLA_URL, npm's server runs after one line of notice, except in production", async (t) => {
  const app = startPlain(t, { FLOTILLA_URL: undefined, INTERNAL: "1" });
  for (const role of ["public", "internal"])
    assert.equal(await ask(await connect(t, await app.urlOf(role)), "role"), role);
  assert.equal(app.output.match(/^Flotilla: FLOTILLA_URL is not set.*\n/gm).length, 1);
  assert.match(await failure(startPlain(t, { FLOTILLA_URL: undefined, NODE_ENV: "production" })), /Set FLOTILLA_URL/);
});

test("a second server of a process is refused, unless FLOTILLA_SERVER keeps it out of the cluster", async (t) => {
  assert.match(await failure(startPlain(t, { INTERNAL: "1" })), /two Socket.IO servers.*FLOTILLA_SERVER/);
  const app = startPlain(t, { INTERNAL: "1", FLOTILLA_SERVER: "1" });
  assert.equal(await ask(await connect(t, await app.urlOf("internal")), "role"), "internal");
  for (const url of [await app.urlOf("public"), node.url, node.url])
    assert.equal(await ask(await connect(t, url), "role"), "public");
});

test("another application is refused; with register, its name is that of its package", async (t) => {
  await serve(t, { flotilla: { application: "shop" } });
  assert.match(await failure(startPlain(t)), /refused the application "flotilla-workers".*FLOTILLA_APPLICATION/);
  const same = startPlain(t, { FLOTILLA_APPLICATION: "shop" });
  await same.until("its link", async () => (await node.metric("flotilla_workers")) === 2);
});

test("a wrong variable is named with its fix", (t) => {
  for (const [name, value] of [
    ["FLOTILLA_HANDOVER", "smooth"],
    ["FLOTILLA_WORKER_DRAIN_TIMEOUT", "5s"],
    ["FLOTILLA_TLS_CA", join(cluster.directory, "missing.pem")],
    ["FLOTILLA_SERVER", "first"],
    ["FLOTILLA_CLIENT_URL", "node:3001"],
  ]) {
    t.after(() => delete process.env[name]);
    process.env[name] = value;
    assert.throws(() => new Server(), new RegExp(`Set ${name}`));
    delete process.env[name];
  }
});

test("SIGINT lets a running handler finish", async (t) => {
  const worker = await cluster.worker("counter.js", cluster.nodes, { FLOTILLA_WORKER_DRAIN_TIMEOUT: "40000" });
  const client = await connect(t, node.url);
  const answer = ask(client, "wait for signal");
  await next(client, "waiting");
  const takenOver = next(await serve(t, { flotilla: { handover: "seamless" } }), "connection");
  const stopped = worker.stop("SIGINT");
  await takenOver;
  worker.child.kill("SIGUSR2");
  assert.deepEqual([await answer, await stopped], [worker.pid, 0]);
  client.close();
});

for (const handover of ["seamless", "reconnect"]) {
  test(`with handover "${handover}", close waits for a handler that returns no promise`, async (t) => {
    const io = await serve(t, { flotilla: { handover, drainTimeout: 120_000 } });
    const [client, socket] = await connected(t, io, node.url);
    // The clock stands still, so that a busy machine cannot use up the time that such a handler gets.
    const now = performance.now();
    const clock = t.mock.method(performance, "now", () => now);
    client.emit("save");
    await next(socket, "save");
    const closed = io.close();
    for (let i = 0; i < 20; i++) await io.fetchSockets();
    socket.emit("saved");
    await next(client, "saved");
    clock.mock.restore();
    await closed;
    client.close();
  });
}

test('with handover "reconnect", a client that never pauses does not hold up the close', async (t) => {
  const io = await serve(t, { flotilla: { drainTimeout: 120_000 } });
  const [client, socket] = await connected(t, io, node.url);
  // Each event is answered only when the next one is there.
  let answerPrevious;
  socket.on("next", (ack) => {
    answerPrevious?.();
    answerPrevious = ack;
    socket.emit("more");
  });
  client.on("more", () => client.emit("next", () => {})).emit("next", () => {});
  await next(client, "more");
  const [reason] = await Promise.all([next(socket, "disconnect"), within("the close", io.close())]);
  assert.equal(reason, "server shutting down");
});

for (const namespace of ["/", "/kept"]) {
  test(`a client of ${namespace} whose token has expired at a handover comes back with a new one`, async (t) => {
    let valid = 1;
    const start = async () => {
      const io = await serve(t, { flotilla: { handover: "seamless" } });
      io.of(namespace).use(({ handshake }, proceed) =>
        proceed(handshake.auth.token === valid ? undefined : new Error("expired")),
      );
      return io;
    };
    let io = await start();
    let token = () => valid;
    const [client] = await connected(t, io.of(namespace), node.url + namespace, {
      ...RECONNECTING,
      auth: (give) => give({ token: token() }),
    });
    const deploy = async (outcome) => {
      const old = io;
      io = await start();
      valid += 1;
      return (await Promise.all([outcome(), old.close()]))[0];
    };
    for (let round = 0; round < 2; round++) {
      const socket = await deploy(() => next(io.of(namespace), "connection"));
      assert.equal(socket.handshake.auth.token, valid);
      await until("the client", () => client.connected);
    }
    token = () => 0;
    await deploy(() => until("a final refusal", () => !client.active));
  });
}

test("cors and path of the code work at the application's port", async (t) => {
  const origin = (name, decide) => decide(name === "http://bad.test" ? new Error("no") : null, true);
  const io = await serve(t, { path: "/live/", cors: { origin, credentials: true } });
  const send = (from, method) => fetch(`${io.url}/live/${HANDSHAKE}`, { method, headers: { origin: from } });
  for (const [method, status] of [
    ["GET", 200],
    ["OPTIONS", 204],
  ]) {
    const { status: actual, headers } = await send("http://good.test", method);
    assert.deepEqual(
      [actual, headers.get("access-control-allow-origin"), headers.get("access-control-allow-credentials")],
      [status, "http://good.test", "true"],
    );
  }
  assert.equal((await send("http://bad.test")).status, 400);
  for (const transport of ["polling", "websocket"])
    await connected(t, io, io.url, { path: "/live", transports: [transport] });
  await assert.rejects(connect(t, io.url, { path: "/live", extraHeaders: { origin: "http://bad.test" } }));
});

test("a function in cors also decides at the nodes, on every transport", async (t) => {
  const check = (origin) => (origin === "http://bad.test" ? new Error("no") : null);
  const forms = [
    { origin: (origin, decide) => setImmediate(decide, check(origin), true) },
    (request, decide) => decide(check(request.headers.origin), { origin: true }),
  ];
  for (const cors of forms) {
    await t.test(typeof cors, async (t) => {
      const io = await serve(t, { cors });
      const origins = new Set();
      io.use(({ handshake }, next) => (origins.add(handshake.headers.origin), next()));
      for (const transport of ["polling", "websocket"]) {
        const from = (origin) => ({ transports: [transport], extraHeaders: { origin } });
        await assert.rejects(connect(t, node.url, from("http://bad.test")), { type: "TransportError" });
        await connected(t, io, node.url, from("http://good.test"));
      }
      assert.ok(origins.has("http://good.test") && !origins.has("http://bad.test"));
    });
  }
});

test("a cors option that is assigned after the constructor decides, and sets the headers", async (t) => {
  const io = await serve(t);
  io.engine.opts.cors = { origin: (name, decide) => decide(name === "http://bad.test" ? new Error("no") : null, true) };
  for (const url of [node.url, io.url]) {
    for (const transport of ["polling", "websocket"]) {
      const options = { transports: [transport], extraHeaders: { origin: "http://bad.test" } };
      await assert.rejects(connect(t, url, options), { type: "TransportError" });
    }
    const { status, headers } = await fetch(`${url}/socket.io/${HANDSHAKE}`, {
      headers: { origin: "http://good.test" },
    });
    assert.deepEqual([status, headers.get("access-control-allow-origin")], [200, "http://good.test"]);
  }
});

test("options that differ are refused with TOML, and a node with this TOML agrees with them", async (t) => {
  const options = {
    path: "/live/",
    maxHttpBufferSize: 1e7,
    connectionStateRecovery: { maxDisconnectionDuration: 30_000, skipMiddlewares: false },
  };
  const unwritten = { "engine.path": undefined };
  const { message } = await serveAny(t, await startCluster(t, 1, unwritten), options).catch((error) => error);
  assert.match(message, /lacks the settings.*path, connectionStateRecovery/);
  assert.doesNotMatch(message, /max_payload_bytes/);
  const file = join(cluster.directory, "pasted.toml");
  writeFileSync(file, message.slice(message.indexOf("\n")));
  const program = join(cluster.directory, "with-pasted-settings");
  writeFileSync(program, `#!/bin/sh\nexec "${FLOTILLA}" --config "${file}" "$@"\n`, { mode: 0o755 });
  const pasted = new Cluster([program]);
  t.after(() => pasted.stop());
  await pasted.start(1, unwritten);
  await connected(t, await serveAny(t, pasted, options), pasted.nodes[0].url, { path: "/live" });
});

test("compress(false) reaches WebSockets, also through the application's port", async (t) => {
  const io = await serve(t, { perMessageDeflate: true });
  const [client, socket] = await connected(t, io, io.url);
  const stream = client.io.engine.transport.ws._socket;
  const text = "so it goes, ".repeat(500);
  for (const sender of [socket, io]) {
    for (const wish of [false, true]) {
      const before = stream.bytesRead;
      sender.compress(wish).emit("news", text);
      assert.equal(await next(client, "news"), text);
      assert.equal(stream.bytesRead - before < text.length, wish);
    }
  }
});

test("an HTTP/2 server passes polling on", async (t) => {
  const http = http2.createServer().listen(0, "127.0.0.1");
  const io = new Server(http, { flotilla: { url: node.workersUrl, key: cluster.key, handover: "reconnect" } });
  await once(http, "listening");
  // Before the first link, a handshake is checked as a copy, which has the headers of HTTP/1.
  await within("a link", io.start());
  const host = `127.0.0.1:${http.address().port}`;
  const session = http2.connect(`http://${host}`);
  t.after(() => (session.destroy(), io.close()));
  const send = async (query, body) => {
    const stream = session.request({ ":path": `/socket.io/${HANDSHAKE}${query}`, ":method": body ? "POST" : "GET" });
    if (body) stream.end(body);
    return (await within("a response", stream.toArray())).join("");
  };
  const { sid } = JSON.parse((await send("")).slice(1));
  const [socket] = await Promise.all([next(io, "connection"), send(`&sid=${sid}`, "40")]);
  assert.match(await send(`&sid=${sid}`), /^40\{"sid"/);
  assert.equal(socket.handshake.headers[":authority"], host);
});

test("a path in FLOTILLA_URL is that of a proxy, and is dropped if the node itself answers", async (t) => {
  const { hostname, port } = new URL(node.workersUrl);
  const proxy = createServer().on("upgrade", ({ url, headers }, client) => {
    if (!url.startsWith("/cluster/")) return client.end("HTTP/1.1 502 Bad Gateway\r\n\r\n");
    const lines = Object.entries(headers).map(([name, value]) => `${name}: ${value}\r\n`);
    const upstream = connectTcp(port, hostname).on("error", () => client.destroy());
    upstream.write(`GET ${url.slice("/cluster".length)} HTTP/1.1\r\n${lines.join("")}\r\n`);
    client
      .on("error", () => upstream.destroy())
      .pipe(upstream)
      .pipe(client);
  });
  t.after(() => proxy.close());
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  for (const url of [
    `ws://127.0.0.1:${proxy.address().port}/cluster/`,
    `${node.workersUrl}/v1/workers`,
    `${node.workersUrl}/other`,
  ])
    await serve(t, { flotilla: { url } });
});

test("another worker sees what a connection handler wrote into the handshake, also after a wait", async (t) => {
  const io = await serve(t);
  const { promise: lookup, resolve } = Promise.withResolvers();
  io.on("connection", async ({ handshake }) => {
    handshake.auth.name = "ann";
    handshake.team = await lookup;
  });
  const [client] = await connected(t, io, node.url);
  const other = await serve(t);
  const fetchHandshake = async () => (await other.in(client.id).fetchSockets())[0].handshake;
  assert.equal((await fetchHandshake()).auth.name, "ann");
  resolve(7);
  await until("the later change", async () => (await fetchHandshake()).team === 7);
  assert.equal((await fetchHandshake()).auth.name, "ann");
});

test("another worker sees what middleware wrote into the handshake, and socket.data stays clean", async (t) => {
  const io = await serve(t);
  io.use((socket, proceed) => {
    Object.assign(socket.handshake, { user: { name: "ann" }, socket });
    delete socket.handshake.auth.password;
    socket.data.score = 1;
    proceed();
  });
  const [client] = await connected(t, io, node.url, { auth: { login: "ann", password: "secret" } });
  const [{ handshake, data }] = await (await serve(t)).in(client.id).fetchSockets();
  assert.deepEqual([handshake.user, handshake.auth, data], [{ name: "ann" }, { login: "ann" }, { score: 1 }]);
});

test("a dynamic namespace that a worker has only been asked about is removed", async (t) => {
  const asked = await startCluster(t, 1);
  const io = await serveAny(t, asked, { cleanupEmptyChildNamespaces: true });
  const checking = new Promise((resolve) => io.of((_name, _auth, decide) => resolve(decide)));
  const main = await connect(t, asked.nodes[0].url);
  main.io.socket("/document");
  const decide = await within("the check", checking);
  main.io.engine.close();
  await until("the end of the client", () => io.engine.clientsCount === 0);
  decide(null, true);
  await until("the removal", () => !io._nsps.has("/document"));
});

test("different objects are different rooms, and database ids match by their text", async (t) => {
  const io = await serve(t);
  const [, socket] = await connected(t, io, node.url);
  const [room, id] = [{ name: "b" }, () => ({ toString: () => "65f0" })];
  const warned = warning(t, /An object is used as a room/);
  socket.join([room, id()]);
  const count = async (target) => (await io.in(target).fetchSockets()).length;
  assert.deepEqual(await Promise.all([room, id(), { name: "a" }, "[object Object]"].map(count)), [1, 1, 0, 0]);
  await warned;
});

test("warnings name the limit, and a fix that exists", async (t) => {
  const io = await serve(t);
  const [, socket] = await connected(t, io, node.url);
  for (const [pattern, act] of [
    [/max_message_bytes is 16777216. Send it in parts/, () => socket.emit("huge", Buffer.alloc(20e6))],
    [/127 levels/, () => socket.emit("deep", JSON.parse("[".repeat(200) + "]".repeat(200)))],
    [/a new socket.*gateway.max_data_bytes is 16384/, () => (socket.data.text = "x".repeat(20_000))],
    [/It must be an object/, () => (socket.data = "ann")],
  ]) {
    const warned = warning(t, pattern);
    act();
    await warned;
  }
});
