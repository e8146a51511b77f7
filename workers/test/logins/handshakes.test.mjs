// Handlers and middleware see the handshake that they see on the official server.

import assert from "node:assert/strict";
import { once } from "node:events";
import { Agent, createServer } from "node:http";
import { test } from "node:test";
import { promisify } from "node:util";
import { Server } from "@flotilla/socket.io";
import session from "express-session";
import { next } from "../lib/clients.mjs";
import { startCluster, until } from "../lib/cluster.mjs";
import { connected, serve } from "../lib/servers.mjs";

const BALANCED = { "x-forwarded-for": "203.0.113.9", "x-forwarded-proto": "https" };

const proxyHeaders = (headers) =>
  Object.fromEntries(Object.entries(headers).filter(([name]) => /^(x-forwarded|flotilla)-/.test(name)));

test("forwarding headers", async (t) => {
  const cluster = await startCluster(t, 3, { "engine.trust_proxy": '["127.0.0.1"]' });
  const allowRequest = (request, decide) => decide(null, (request.checked = proxyHeaders(request.headers)));
  const [node, other] = cluster.nodes;

  for (const clientUrl of [undefined, other.url]) {
    await t.test(`stay as they reach the application's port, through ${clientUrl ? "any" : "its"} node`, async (t) => {
      const io = await serve(t, cluster, { allowRequest, flotilla: { clientUrl } });
      for (const transports of [["websocket"], ["polling"]]) {
        for (const expected of [BALANCED, {}]) {
          const extraHeaders = {
            ...expected,
            "flotilla-proxy": "guess",
            "flotilla-original-x-forwarded-for": "forged",
          };
          const [client, { handshake, request }] = await connected(t, io, io.url, { transports, extraHeaders });
          assert.deepEqual([proxyHeaders(handshake.headers), request.checked], [expected, expected]);
          assert.equal(handshake.address, expected["x-forwarded-for"] ?? "127.0.0.1");
          assert.equal(handshake.secure, expected === BALANCED);
          client.close();
        }
      }
    });
  }

  await t.test("cannot be replaced by a client of a node", async (t) => {
    const io = await serve(t, cluster);
    const extraHeaders = { ...BALANCED, "flotilla-proxy": "guess", "flotilla-original-x-forwarded-for": "forged" };
    const [, { handshake }] = await connected(t, io, node.url, { extraHeaders });
    assert.deepEqual(proxyHeaders(handshake.headers), BALANCED);
  });
});

test("a client at the application's port has its own address, and cannot choose another", async (t) => {
  const io = await serve(t, await startCluster(t, 1));
  const agent = new Agent({ localAddress: "127.0.0.7" });
  for (const transport of ["websocket", "polling"]) {
    for (const claim of [undefined, "203.0.113.9", "203.0.113.9,", "\t\xe9, 127.0.0.1"]) {
      const extraHeaders = { ...(claim && { "x-forwarded-for": claim }), "flotilla-retry": "1" };
      const [, { handshake }] = await connected(t, io, io.url, { transports: [transport], extraHeaders, agent });
      assert.deepEqual([handshake.address, handshake.headers["flotilla-retry"]], ["127.0.0.7", undefined]);
    }
  }
});

/** The values that do not depend on the ports. */
function fieldsOf(request) {
  const { socket, rawHeaders } = request;
  const isPlain = ([name, value]) => !name.startsWith("_") && (value === null || typeof value !== "object");
  const own = Object.entries(request).filter(isPlain);
  return {
    ...Object.fromEntries(own.filter(([name, value]) => name !== "url" && typeof value !== "function")),
    // These belong to the parser of HTTP.
    parser: undefined,
    complete: undefined,
    joinDuplicateHeaders: undefined,
    res: request.res ?? undefined,
    query: Object.keys(request._query).sort(),
    rawNames: rawHeaders.flatMap((text, index) => (index % 2 === 0 ? text.toLowerCase() : [])).sort(),
    raw: rawHeaders[rawHeaders.indexOf("x-user") + 1],
    distinct: request.headersDistinct["x-user"],
    trailers: [request.trailers, request.rawTrailers],
    aliases: [request.connection === socket, request.client === socket],
    remote: [socket.remoteAddress, socket.remoteFamily, socket.remotePort > 0],
    peer: { ...socket._peername, port: socket._peername.port === socket.remotePort },
    local: [socket.localAddress, socket.localFamily, socket.localPort === socket.server.address().port],
    address: { ...socket.address(), port: socket.address().port === socket.localPort },
    state: [socket.destroyed, Boolean(socket.encrypted)],
    chained: socket.setNoDelay(true).setKeepAlive(true).setTimeout(0) === socket,
  };
}

test("the request has the fields of the official server's, and the client's port", async (t) => {
  const cluster = await startCluster(t, 1);
  const checked = [];
  const allowRequest = (request, decide) => decide(null, checked.push(request.socket.remotePort) > 0);
  const io = await serve(t, cluster, { allowRequest });
  const http = createServer().listen(0, "127.0.0.1");
  const official = new Server(http, { flotilla: false });
  t.after(() => official.close());
  await once(http, "listening");
  for (const transport of ["polling", "websocket"]) {
    const options = { transports: [transport], extraHeaders: { "x-user": "ann" } };
    let expected;
    official.engine.once("connection", ({ request }) => (expected = fieldsOf(request)));
    await connected(t, official, `http://127.0.0.1:${http.address().port}`, options);
    const [client, { request }] = await connected(t, io, cluster.nodes[0].url, options);
    assert.deepEqual(fieldsOf(request), expected);
    assert.ok(!Object.keys(request.socket).includes("server"), "a log of the request would show the server's keys");
    if (transport === "polling") continue;
    const { localPort } = client.io.engine.transport.ws._socket;
    assert.deepEqual([request.socket.remotePort, checked.at(-1)], [localPort, localPort]);
    await Promise.all([next(client, "disconnect"), request.socket.destroy()]);
  }
});

/** Returns the statuses of the responses that have ended. */
function useSession(io, store) {
  const statuses = [];
  io.engine.use((_request, response, next) => {
    response.on("finish", () => statuses.push(response.statusCode));
    next();
  });
  io.engine.use(session({ secret: "a secret of the test", resave: false, saveUninitialized: true, store }));
  return statuses;
}

const countSessions = (store) => promisify(store.length).call(store);

test("the end of a handshake's response", async (t) => {
  const cluster = await startCluster(t, 1);
  const [{ url }] = cluster.nodes;

  await t.test("saves a guest's session, whose cookie the client gets", async (t) => {
    const store = new session.MemoryStore();
    const io = await serve(t, cluster, { flotilla: { handover: "reconnect" } });
    const statuses = useSession(io, store);
    for (const [index, target] of [url, io.url].entries()) {
      const [client, { request }] = await connected(t, io, target, { transports: ["polling"], withCredentials: true });
      await promisify(request.session.reload).call(request.session);
      const cookies = new Map(client.io.engine._cookieJar.cookies);
      assert.ok(decodeURIComponent(cookies.get("connect.sid").value).includes(request.sessionID));
      assert.deepEqual([statuses.splice(0), await countSessions(store)], [[200], index + 1]);
    }
  });

  await t.test("does not save a guest's session again at a handover", async (t) => {
    const cluster = await startCluster(t, 1);
    const store = new session.MemoryStore();
    const first = await serve(t, cluster);
    const statuses = useSession(first, store);
    const [client] = await connected(t, first, cluster.nodes[0].url, { transports: ["polling"] });
    const second = await serve(t, cluster);
    const later = useSession(second, store);
    const onClose = t.mock.fn();
    second.engine.use((_request, response, next) => (response.on("close", onClose), next()));
    await first.close();
    await until("the handover", () => second.sockets.sockets.has(client.id));
    assert.deepEqual([statuses, later, await countSessions(store), onClose.mock.callCount()], [[200], [], 1, 1]);
  });

  await t.test("comes with a refusal, too", async (t) => {
    const io = await serve(t, cluster, { flotilla: { handover: "reconnect" } });
    const statuses = useSession(io);
    io.engine.use((_request, response) => response.writeHead(403).end());
    await assert.rejects(connected(t, io, url, { transports: ["polling"] }), { description: 403 });
    assert.deepEqual(statuses, [403]);
  });

  await t.test("admits the client although the store fails, as on the official server", async (t) => {
    const io = await serve(t, cluster, { flotilla: { handover: "reconnect" } });
    const set = t.mock.fn((_id, _session, done) => done(new Error("the store is down")));
    useSession(io, Object.assign(new session.MemoryStore(), { set }));
    await connected(t, io, url, { transports: ["polling"] });
    assert.equal(set.mock.callCount(), 1);
  });
});
