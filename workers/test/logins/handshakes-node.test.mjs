// A cluster responds to each handshake as the official server does when it runs the same application.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import { createSecureServer } from "node:http2";
import { test } from "node:test";
import { Server } from "@flotilla/socket.io";
import cors from "cors";
import express from "express";
import session from "express-session";
import Koa from "koa";
import { Server as OfficialServer } from "socket.io";
import { WebSocketServer } from "ws";
import { path, startCluster, untilWorkers, within } from "../lib/cluster.mjs";
import { FRIEND, STRANGER, VISITORS, assertSameHandshakes } from "../lib/handshakes.mjs";
import { launch } from "../lib/launch.mjs";

const OPENSSL = "req -x509 -newkey ed25519 -nodes -subj /CN=app.example -keyout -";
const PEM = execFileSync("openssl", OPENSSL.split(" "), { stdio: "pipe" });
const PASSWORD = { visitors: { ...VISITORS, member: { headers: { origin: FRIEND, authorization: "open" } } } };
const SESSION = { secret: "a secret of the test", resave: false, saveUninitialized: true };
const SESSION_ID = /s%3A[^;]+/g;

const isMember = ({ headers }) => headers.authorization === "open";
const friendsOnly = (origin, decide) =>
  origin === STRANGER ? decide(new Error("a stranger")) : decide(null, origin === FRIEND);

/** Replaces the listeners of an event by one that calls them only if `check` returns true. */
function guard(http, event, check) {
  const listeners = http.listeners(event);
  http.removeAllListeners(event).on(event, (...args) => {
    if (check(...args)) for (const listener of listeners) listener.apply(http, args);
  });
}

/**
 * Each program has the `options` of its server, and can change that server in `prepare`. `shows` matches the official
 * server's responses as JSON, which proves that the program has its effect. The other keys are those of the harness.
 */
const PROGRAMS = {
  "no options": { shows: /"pingInterval":25000/ },
  "cors with a list and credentials": {
    options: { cors: { origin: [FRIEND], credentials: true, maxAge: 600, exposedHeaders: ["x-id"] } },
    shows: /allow-credentials: true/,
  },
  "cors with a wildcard": { options: { cors: { origin: "*", methods: ["GET", "POST"] } }, shows: /allow-origin: \*/ },
  "cors with a lookbehind": { options: { cors: { origin: /(?<=\/)friend\.example$/ } }, shows: /allow-origin: https/ },
  "cors.origin as a function": { options: { cors: { origin: friendsOnly } }, shows: /Bad request/ },
  "cors as a function that waits": {
    options: { cors: ({ headers }, done) => setImmediate(done, null, { origin: headers.origin === FRIEND }) },
    shows: /allow-origin: https/,
  },
  "cors as a middleware of the engine": {
    prepare: (io) => io.engine.use(cors({ origin: FRIEND, credentials: true })),
    shows: /allow-credentials: true/,
  },
  "CORS headers from a listener of the HTTP server": {
    prepare: (_io, http) =>
      http.prependListener("request", (_request, response) => response.setHeader("access-control-allow-origin", "*")),
    // The official server has no answer to preflights here, and a node has one for those with a sid.
    skipped: /preflight with a sid/,
    shows: /allow-origin: \*/,
  },
  "a cookie with a date, and the events for headers": {
    options: { cookie: { name: "affinity", expires: new Date("2040-01-01"), sameSite: "none", secure: true } },
    prepare(io) {
      io.engine.on("initial_headers", (headers, { method }) => (headers["x-first"] = method));
      io.engine.on("headers", (headers) => (headers["x-each"] = ["one", "two"]));
    },
    shows: /affinity=<sid>.*x-each: two.*x-first/,
  },
  "express-session": {
    options: { cors: { origin: FRIEND, credentials: true }, cookie: true },
    prepare: (io) => io.engine.use(session(SESSION)),
    random: SESSION_ID,
    shows: /connect.sid=.*io=<sid>/,
  },
  "a middleware that responds": {
    options: { cors: { origin: FRIEND } },
    prepare: (io) =>
      io.engine.use((request, response, next) => {
        if (isMember(request)) return next();
        response.writeHead(401, { "www-authenticate": 'Basic realm="caf\xe9"' });
        response.write("who ");
        response.end("are you?");
      }),
    ...PASSWORD,
    shows: /who are you/,
  },
  "a middleware that fails": {
    prepare(io) {
      io.engine.use((request, _response, next) => next(request.headers.origin === STRANGER && new Error("no")));
      io.engine.use(async (request, _response, next) => next(assert.ok(isMember(request))));
    },
    ...PASSWORD,
    shows: /Bad request/,
  },
  allowRequest: {
    options: { allowRequest: (request, decide) => setImmediate(decide, "members only", isMember(request)) },
    ...PASSWORD,
    shows: /"status":403/,
  },
  "a password in the listeners of the HTTP server": {
    prepare(_io, http) {
      guard(http, "request", (request, response) => {
        if (!isMember(request)) response.writeHead(302, { location: "/login" }).end();
        return isMember(request);
      });
      http.prependListener("upgrade", (request, socket) => {
        if (isMember(request)) return;
        socket.write("HTTP/1.1 401 Unauthorized\r\nX-Why: password\r\n\r\n");
        socket.destroy();
      });
    },
    ...PASSWORD,
    shows: /x-why: password.*location: \/login/,
  },
  "a route of Express that calls the engine": {
    prepare(io, http) {
      const app = express().use(cors({ origin: FRIEND, credentials: true }), session(SESSION));
      app.all("/socket.io/", (request, response) => io.engine.handleRequest(request, response));
      http.removeAllListeners("request").on("request", app);
    },
    random: SESSION_ID,
    shows: /connect.sid=.*x-powered-by/,
  },
  "Koa and a ws server beside Socket.IO": {
    create: () => createServer(new Koa().callback()),
    prepare(_io, http) {
      const feed = new WebSocketServer({ noServer: true });
      http.on("upgrade", (request, socket, head) => {
        if (request.url === "/feed") feed.handleUpgrade(request, socket, head, (ws) => ws.close());
      });
    },
    shows: /"status":101/,
  },
  "an HTTP/2 server that allows HTTP/1": {
    create: () => createSecureServer({ key: PEM, cert: PEM, allowHTTP1: true }),
    scheme: "https",
    options: { cors: { origin: FRIEND } },
    shows: /"status":101/,
  },
  "pings, a size limit and revision 3": {
    options: { pingInterval: 7000, pingTimeout: 9000, maxHttpBufferSize: 5e6, allowEIO3: true, allowUpgrades: false },
    shows: /revision 3":\{"status":200/,
  },
  "options that are assigned later": {
    prepare: (io) => Object.assign(io.engine.opts, { maxHttpBufferSize: 2e7, pingInterval: 11_000 }),
    shows: /"maxPayload":20000000/,
  },
  "only WebSockets": { options: { transports: ["websocket"] }, shows: /polling handshake":\{"status":400/ },
  "only polling": { options: { transports: ["polling"] }, shows: /WebSocket handshake":\{"status":400/ },
};

/** Resolves to the URL of the program's own port. */
async function start(t, Type, { create = createServer, scheme = "http", options, prepare }, flotilla) {
  const http = create();
  const io = new Type(http, { ...options, flotilla });
  prepare?.(io, http);
  t.after(() => io.close());
  await once(http.listen(0, "127.0.0.1"), "listening");
  await within("a link", io.start?.());
  return `${scheme}://127.0.0.1:${http.address().port}`;
}

test("the responses of a cluster equal those of the official server", async (t) => {
  const cluster = await startCluster(t, 3);
  const { nodes, key } = cluster;
  for (const [name, program] of Object.entries(PROGRAMS)) {
    await t.test(name, async (t) => {
      await untilWorkers(nodes, 0);
      const official = await start(t, OfficialServer, program);
      const ownPort = await start(t, Server, program, { url: nodes[0].workersUrl, key, application: "" });
      await untilWorkers(nodes, 1);
      const responses = await assertSameHandshakes({ official, nodes, ownPort }, program);
      assert.match(JSON.stringify(responses), program.shows);
    });
  }
});

for (const [name, file, shows] of [
  ["NestJS", path("test/apps/nest/handshakes.js"), /allow-credentials: true.*"pingInterval":7000/],
  ["@socket.io/sticky", "sticky.js", /"status":101/],
]) {
  test(`the responses of a cluster equal those of the official server with ${name}`, async (t) => {
    const cluster = await startCluster(t, 1);
    const { nodes } = cluster;
    const control = launch(t, ["node", file]);
    const worker = launch(t, ["node", "--require", path("node/register.js"), file], {}, cluster);
    const [official, ownPort] = await Promise.all([control.url(), worker.url(), untilWorkers(nodes, 1)]);
    assert.match(JSON.stringify(await assertSameHandshakes({ official, nodes, ownPort })), shows);
  });
}
