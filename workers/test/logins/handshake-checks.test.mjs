// The handshake code of a Node.js application runs once, and a failure of it affects only that handshake.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { Server } from "@flotilla/socket.io";
import { WebSocket, WebSocketServer } from "ws";
import { RequestCopy } from "../../node/lib/handshakes/request-copy.js";
import { ask, connect, open } from "../lib/clients.mjs";
import { PASSES_HANDSHAKES, path, startCluster, until, untilWorkers } from "../lib/cluster.mjs";
import { STRANGER, UPGRADE, send } from "../lib/handshakes.mjs";
import { printedWarnings } from "../lib/printed-warnings.mjs";
import { scriptedServer, verdictOf } from "../lib/scripted-server.mjs";
import { scriptedNode } from "../lib/scripted.mjs";
import { connected, serve } from "../lib/servers.mjs";

const POLLING = "/socket.io/?EIO=4&transport=polling";
const WEBSOCKET = "/socket.io/?EIO=4&transport=websocket";
const TRANSPORTS = [["polling"], ["websocket"], ["polling", "websocket"]];

// The workers share this process, which must not restart.
process.env.FLOTILLA_TAKEOVER = "immediate";

/** Resolves to a worker whose middleware and `allowRequest` each use a ticket up. `spent` counts for all workers. */
async function serveTickets(t, cluster, spent, name) {
  const spend = (step, { _query }) =>
    spent.push(`${step} ${_query.ticket}`) && spent.indexOf(spent.at(-1)) === spent.length - 1;
  const allowRequest = (request, decide) => decide("spent", spend("allowRequest", request));
  const io = await serve(t, cluster, { allowRequest, flotilla: { name } });
  io.engine.use((request, _response, next) => {
    request.ticket = request._query.ticket;
    next(spend("middleware", request) ? undefined : new Error("spent"));
  });
  io.on("connection", (socket) => socket.on("ticket", (ack) => ack(socket.request.ticket)));
  return io;
}

for (const placement of [undefined, "query:doc", "single"]) {
  test(`a single-use ticket is spent once at a node and at each worker's port, placement: ${placement}`, async (t) => {
    const cluster = await startCluster(t, 1, { "gateway.placement": placement });
    const spent = [];
    const workers = [await serveTickets(t, cluster, spent, "one"), await serveTickets(t, cluster, spent, "two")];
    await untilWorkers(cluster.nodes, 2);
    let count = 0;
    for (const { url } of [...cluster.nodes, ...workers]) {
      for (const transports of TRANSPORTS) {
        const ticket = String((count += 1));
        const client = await connect(t, url, { transports, query: { ticket, doc: count % 4 } });
        await until("the upgrade", () => client.io.engine.transport.name === transports.at(-1));
        assert.equal(await ask(client, "ticket"), ticket);
        assert.deepEqual(spent.splice(0), [`middleware ${ticket}`, `allowRequest ${ticket}`]);
      }
    }
  });
}

for (const placement of [undefined, "query:doc", "single"]) {
  test(`the listeners of the HTTP server spend a ticket once at each port, placement: ${placement}`, async (t) => {
    const cluster = await startCluster(t, 1, { "gateway.placement": placement });
    const spent = [];
    function spend({ url, socket }) {
      const query = URL.parse(url, "http://app.example").searchParams;
      if (query.has("sid")) return;
      if (spent.includes(query.get("ticket"))) socket.destroy();
      spent.push(query.get("ticket"));
    }
    const workers = [];
    for (const name of ["one", "two"]) {
      const io = await serve(t, cluster, { flotilla: { name } });
      io.httpServer.prependListener("request", spend).prependListener("upgrade", spend);
      workers.push(io);
    }
    await untilWorkers(cluster.nodes, 2);
    const tickets = [];
    for (const { url } of workers) {
      for (const transports of TRANSPORTS) {
        const options = { transports, query: { ticket: tickets.length, doc: tickets.length % 4 }, reconnection: false };
        tickets.push(String(tickets.length));
        await connect(t, url, options);
        assert.deepEqual(spent, tickets);
        await assert.rejects(connect(t, url, options));
        spent.pop();
      }
    }
  });
}

test("no request at the application's port ends the worker", async (t) => {
  printedWarnings(t);
  const cluster = await startCluster(t, 1);
  const io = await serve(t, cluster, { path: "/", cors: { origin: STRANGER } });
  io.httpServer.prependListener("request", ({ headers }, response) => headers.banned && response.writeHead(401).end());
  const headers = { banned: "1" };
  for (const [method, target] of [
    ["GET", "/?sid=x"],
    ["OPTIONS", "/"],
    ["GET", "/active"],
  ])
    assert.equal((await send(io.url + target, { method, headers })).status, 401);
  for (const headers of [{}, UPGRADE]) assert.equal((await send(`${io.url}//`, { headers })).status, 400);
  (await connect(t, io.url, { path: "/" })).close();
});

test("an exception or a rejected promise rejects its handshake, and nothing else", async (t) => {
  const cluster = await startCluster(t, 1, { "socketio.client_dir": path("node_modules/socket.io-client/dist") });
  const warnings = printedWarnings(t);
  const throwAtStranger = (origin) => assert.notEqual(origin, STRANGER, "an expired token");
  const places = {
    "io.engine.use": (wrap) => [{}, wrap(({ headers }, _response, next) => next(throwAtStranger(headers.origin)))],
    allowRequest: (wrap) => [
      { allowRequest: wrap(({ headers }, done) => done(throwAtStranger(headers.origin), true)) },
    ],
    "cors.origin": (wrap) => [{ cors: { origin: wrap((origin, done) => done(throwAtStranger(origin), true)) } }],
    cors: (wrap) => [{ cors: wrap(({ headers }, done) => done(throwAtStranger(headers.origin), {})) }],
  };
  const ways = {
    throws: (run) => run,
    rejects:
      (run) =>
      (...args) =>
        Promise.resolve().then(() => run(...args)),
    "rejects without a reason":
      (run) =>
      (...args) =>
        Promise.try(run, ...args).catch(() => Promise.reject()),
  };
  for (const [place, build] of Object.entries(places)) {
    for (const [way, wrap] of Object.entries(ways)) {
      await t.test(`${place} ${way}`, async (t) => {
        await untilWorkers(cluster.nodes, 0);
        const [options, middleware] = build(wrap);
        const io = await serve(t, cluster, options);
        if (middleware) io.engine.use(middleware);
        const headers = { origin: STRANGER };
        for (const url of [cluster.nodes[0].url, io.url]) {
          assert.equal((await send(url + POLLING, { headers })).status, 400);
          assert.equal((await send(url + WEBSOCKET, { headers: { ...headers, ...UPGRADE } })).status, 400);
          assert.equal((await send(`${url}/socket.io/socket.io.min.js`, { headers })).status, 200);
          (await connect(t, url, { transports: ["polling"] })).close();
        }
      });
    }
  }
  assert.match(String(warnings), /allowRequest has failed, so a handshake was rejected.*an expired token/);

  await t.test("allowRequest refuses a WebSocket with an Error, which the official engine cannot send", async (t) => {
    await untilWorkers(cluster.nodes, 0);
    const allowRequest = (_request, decide) => setImmediate(decide, new Error("no"), false);
    const io = await serve(t, cluster, { allowRequest });
    for (const url of [cluster.nodes[0].url, io.url])
      assert.equal((await send(url + WEBSOCKET, { headers: UPGRADE })).status, 400);
  });
});

/** Resolves to a scripted link, and to an HTTP server whose engine has the path `/live`. */
async function scriptedWithHttp(t, app) {
  const node = await scriptedNode(t);
  const http = createServer(app);
  const io = new Server(http, { path: "/live", flotilla: { url: node.workersUrl, drainTimeout: 0 } });
  t.after(() => io.close());
  const [link] = await Promise.all([node.link({ path: "/live/" }), io.start()]);
  return { io, http, link };
}

test("a copy reaches the engine at the application's path, and never another route", async (t) => {
  const { io, link } = await scriptedWithHttp(t, () => assert.fail("a route has run"));
  const urls = [];
  io.engine.use(({ url }, _response, next) => next(void urls.push(url)));
  const query = "?EIO=4&transport=polling";
  for (const start of ["/socket.io/", "/live/../admin", "/live/%2e%2E/admin", "/live/below"])
    assert.equal((await verdictOf(link, { url: start + query, headers: {} })).keeps_request, true);
  assert.deepEqual(urls, [...Array(3).fill(`/live/${query}`), `/live/below${query}`]);
});

for (const [what, status, listener] of [
  ["throws", 400, () => assert.fail("a fault of the listener")],
  ["destroys the stream", 400, (_request, socket) => socket.destroy()],
  ["ends the stream", 400, (_request, socket) => socket.end()],
  [
    "is a ws server without a path",
    400,
    (...args) => new WebSocketServer({ noServer: true }).handleUpgrade(...args, () => {}),
  ],
  ["responds and leaves the stream open", 401, (_request, socket) => socket.write("HTTP/1.1 401 No\r\n\r\n")],
]) {
  test(`a listener for upgrade that ${what} refuses the client, before and behind the engine`, async (t) => {
    printedWarnings(t);
    const { http, link } = await scriptedWithHttp(t);
    http.prependOnceListener("upgrade", listener);
    assert.equal((await verdictOf(link, { headers: UPGRADE })).status, status);
    http.once("upgrade", listener);
    assert.equal((await verdictOf(link, { headers: UPGRADE })).status, 400);
    assert.equal((await verdictOf(link, { headers: UPGRADE })).keeps_request, true);
  });
}

test("a handshake that the application never answers ends with 504, and its response closes", async (t) => {
  const warnings = printedWarnings(t);
  const { io, link } = await scriptedServer(t);
  io.engine.use(({ _query }, response, next) => (_query.hangs ? response.on("close", closed) : next()));
  const closed = t.mock.fn();
  const details = { id: "r2", url: `${POLLING}&hangs=1`, headers: {}, address: "127.0.0.1", port: 0 };
  const outcome = new RequestCopy(details, {}, io.engine).run(10);
  assert.equal((await verdictOf(link)).keeps_request, true);
  assert.equal((await outcome).status, 504);
  await until("the end of the response", () => closed.mock.callCount() === 1);
  assert.match(String(warnings), /not responded to a handshake/);
});

test("a polling handshake leaves no timer that would delay the exit of the process", async (t) => {
  const { io } = await scriptedServer(t);
  const countTimers = () => process.getActiveResourcesInfo().filter((type) => type === "Timeout").length;
  const before = countTimers();
  const details = { id: "r1", url: POLLING, headers: {}, address: "127.0.0.1", port: 0 };
  const { isAdmitted } = await new RequestCopy(details, {}, io.engine).run();
  assert.deepEqual([isAdmitted, countTimers()], [true, before]);
});

test("a worker tells a node of 0.2.0 only whether it admits a client, and warns of its ignored options", async (t) => {
  const warnings = printedWarnings(t);
  const allowRequest = ({ headers }, decide) => decide("no ticket", "ticket" in headers);
  const { link } = await scriptedServer(t, {}, { allowRequest, pingInterval: 1000 });
  assert.equal(await verdictOf(link, { origin_allowed: undefined }), "no ticket");
  const headers = { ...UPGRADE, ticket: "1" };
  assert.equal((await verdictOf(link, { origin_allowed: undefined, headers })).keeps_request, true);
  assert.equal(warnings.filter((line) => line.includes("version 0.2.0")).length, 1);
});

test("the application's own route under another path passes its request to the handlers", async (t) => {
  const cluster = await startCluster(t, 1);
  const io = new Server({ flotilla: { url: cluster.nodes[0].workersUrl, key: cluster.key, application: "" } });
  t.after(() => io.close());
  const asAnn = (request) => Object.assign(request, { user: "ann" });
  const http = createServer((request, response) => io.engine.handleRequest(asAnn(request), response));
  http.on("upgrade", (request, socket, head) => io.engine.handleUpgrade(asAnn(request), socket, head));
  t.after(() => http.close());
  await Promise.all([once(http.listen(0, "127.0.0.1"), "listening"), io.start()]);
  for (const transports of TRANSPORTS) {
    const url = `http://127.0.0.1:${http.address().port}`;
    const [, { request }] = await connected(t, io, url, { path: "/api/live", transports });
    assert.deepEqual([request.user, request.url.split("?")[0]], ["ann", "/api/live/"]);
  }
});

test("the application's refusals and the namespace of the admin UI", async (t) => {
  const cluster = await startCluster(t, 1, PASSES_HANDSHAKES);
  const [{ url }] = cluster.nodes;
  const allowRequest = ({ headers }, decide) => decide("banned", !headers.banned);
  const io = await serve(t, cluster, { allowRequest });
  io.engine.use(({ headers }, response, next) => (headers.cookie ? next() : response.writeHead(401).end()));
  const handlers = t.mock.fn();
  io.use(handlers);
  const auth = { username: "admin", password: PASSES_HANDSHAKES["admin_ui.password"] };

  for (const transports of TRANSPORTS) {
    await connect(t, `${url}/admin`, { auth, transports });
    const stranger = open(t, url, { transports });
    // For a WebSocket, the official engine closes the stream instead of sending the status.
    const isOut = () =>
      transports[0] === "polling" ? stranger.refusals[0] : stranger.io.engine.readyState === "closed";
    await until("the refusal", isOut);
    const banned = { auth, transports, extraHeaders: { cookie: "a=1", banned: "1" } };
    await assert.rejects(connect(t, `${url}/admin`, banned), { type: "TransportError" });
  }
  assert.equal(handlers.mock.callCount(), 0);
});

test("a connected client's event does not wait behind 2,000 handshakes", async (t) => {
  const cluster = await startCluster(t, 1);
  const [node] = cluster.nodes;
  const worker = await cluster.worker("counted-handshakes.js");
  const client = await connect(t, node.url);
  // The worker reads nothing, so the node gets all handshakes and the event before the first check runs.
  worker.child.kill("SIGSTOP");
  const crowd = [];
  t.after(() => crowd.forEach((ws) => ws.terminate()));
  while (crowd.length < 2000) {
    const batch = Array.from({ length: 100 }, () => new WebSocket(node.url + WEBSOCKET).on("error", () => {}));
    crowd.push(...batch);
    await Promise.all(batch.map((ws) => once(ws._req, "finish")));
  }
  const received = await node.metric("flotilla_packets_received_total");
  const checks = ask(client, "checks");
  await until("the event at the node", async () => (await node.metric("flotilla_packets_received_total")) > received);
  worker.child.kill("SIGCONT");
  // A worker gets at most 256 unhandled logins, and may finish some more while the event is on its way.
  assert.ok((await checks) <= 600, `the event has waited for ${await checks} checks`);
  await until("all handshakes", () => crowd.every((ws) => ws.readyState === ws.OPEN));
});
