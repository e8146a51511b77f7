// Each documented option and member of the official server works in a Node.js worker, or warns when it is used.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { Server } from "@flotilla/socket.io";
import { build } from "esbuild";
import * as importedParser from "socket.io-parser";
import { differingSettings } from "../lib/differing-settings.mjs";
import { ask, connect, next } from "../lib/clients.mjs";
import { Cluster, Process, path, until, within } from "../lib/cluster.mjs";
import { declared } from "../lib/declared.mjs";
import { admit, scriptedServer, verdictOf } from "../lib/scripted-server.mjs";
import { scriptedNode } from "../lib/scripted.mjs";
import { connected, nextWarning, serve } from "../lib/servers.mjs";

const require = createRequire(import.meta.url);
const parser = require("socket.io-parser");
const { checkParser, parserLimits } = require("../../node/lib/process/parsers.js");
const MSGPACK_FILE = path("../cluster-tests/js/node_modules/socket.io-msgpack-parser/index.js");
const msgpackParser = require(MSGPACK_FILE);
const cluster = new Cluster();
before(() => cluster.start(1));
after(() => cluster.stop());

/** For each option: a value, and a part of the warning that it causes at a node with the default settings. */
const WARNING_OPTIONS = {
  addTrailingSlash: [false, "add_trailing_slash = false"],
  connectionStateRecovery: [{}, "\\[recovery\\]"],
  httpRequestBodyTimeout: [1000, "httpRequestBodyTimeout has no effect"],
  maxBufferedChunks: [1, "maxBufferedChunks has no effect"],
  parser: [msgpackParser, 'parser = "msgpack"'],
  path: ["/live", 'path = "/live"'],
  wsEngine: [class {}, "wsEngine has no effect"],
};
/** For each option: a value, and what it adds to the options of a verdict. */
const CONNECTION_OPTIONS = {
  allowEIO3: [true, { allow_eio3: true }],
  allowUpgrades: [true, { allow_upgrades: true }],
  connectTimeout: [1000, { connect_timeout_ms: 1000 }],
  cookie: [true, { cookie: false }],
  cors: [{ origin: "https://a.test" }, { cors: false }],
  httpCompression: [{ level: 0 }, { http_compression: false }],
  maxHttpBufferSize: [Infinity, { max_payload_bytes: 2 ** 53 }],
  perMessageDeflate: [
    { zlibDeflateOptions: { level: 3 } },
    { websocket_compression: { threshold_bytes: 1024, level: 3 } },
  ],
  pingInterval: ["1000", { ping_interval_ms: 1000 }],
  pingTimeout: [2000, { ping_timeout_ms: 2000 }],
  transports: [["websocket", "webtransport"], { transports: ["websocket"] }],
  upgradeTimeout: [3000, { upgrade_timeout_ms: 3000 }],
};
const valuesOf = (table) => Object.fromEntries(Object.entries(table).map(([name, [value]]) => [name, value]));
const REFUSED_OPTIONS = { initialPacket: "2" };
const WORKING_OPTIONS = {
  adapter: class {},
  cleanupEmptyChildNamespaces: true,
  serveClient: false,
  allowRequest: (_request, decide) => decide("no", false),
  destroyUpgrade: true,
  destroyUpgradeTimeout: 1,
};

test("each option works, prints its setting, warns, or is refused", async (t) => {
  const all = [
    ...declared("engine.io/build/server", "AttachOptions", "ServerOptions"),
    ...declared("socket.io/dist/index", "ServerOptions"),
  ];
  assert.deepEqual(
    new Set(all),
    new Set(Object.keys({ ...WARNING_OPTIONS, ...CONNECTION_OPTIONS, ...REFUSED_OPTIONS, ...WORKING_OPTIONS })),
  );
  await assert.rejects(scriptedServer(t, {}, REFUSED_OPTIONS), /initialPacket cannot work/);
  const warned = Object.values(WARNING_OPTIONS).map(([, text]) => nextWarning(t, new RegExp(text)));
  await scriptedServer(t, {}, valuesOf(WARNING_OPTIONS));
  await Promise.all(warned);

  const io = await serve(t, cluster, WORKING_OPTIONS);
  for (const path of ["/socket.io", "/other"])
    await assert.rejects(connect(t, io.url, { path }), { type: "TransportError" });
});

test("a verdict has the options that the application has passed or assigned, and no others", async (t) => {
  const { link } = await scriptedServer(t, {}, valuesOf(CONNECTION_OPTIONS));
  const expected = Object.assign({}, ...Object.values(CONNECTION_OPTIONS).map(([, added]) => added));
  assert.deepEqual((await verdictOf(link)).options, expected);

  const plain = await scriptedServer(t, {}, { pingTimeout: undefined });
  assert.deepEqual((await verdictOf(plain.link)).options, {});
  plain.io.connectTimeout(45_000).engine.opts.httpCompression.threshold = 5;
  const assigned = { connect_timeout_ms: 45_000, http_compression: { threshold_bytes: 5 } };
  assert.deepEqual((await verdictOf(plain.link)).options, assigned);
});

test("a path that a method sets prints its setting too", async (t) => {
  const node = await scriptedNode(t);
  const io = new Server({ flotilla: { url: node.workersUrl } }).path("/live");
  t.after(() => io.close());
  await Promise.all([nextWarning(t, /path = "\/live"/), node.link(), io.start()]);
});

test("each member exists, and those without an effect warn", async (t) => {
  const { io, link } = await scriptedServer(t);
  const socket = await admit(io, link, 1);
  for (const [object, ...source] of [
    [io, "socket.io/dist/index", "Server"],
    [io.sockets, "socket.io/dist/namespace", "Namespace"],
    [socket, "socket.io/dist/socket", "Socket"],
    [socket.handshake, "socket.io/dist/socket-types", "Handshake"],
    [socket.client, "socket.io/dist/client", "Client"],
    [io.engine, "engine.io/build/server", "BaseServer", "Server"],
    [socket.conn, "engine.io/build/socket", "Socket"],
  ]) {
    const names = declared(...source).filter((name) => name !== "httpServer");
    assert.ok(names.length > 1, String(source));
    assert.deepEqual(
      names.filter((name) => !(name in object)),
      [],
    );
  }
  const listeners = (emitter, events) => events.map((event) => [`"${event}" of`, () => emitter.on(event, () => {})]);
  for (const [text, use] of [
    ["generateId", () => (io.engine.generateId = () => "id")],
    ["onWebTransportSession", () => io.engine.onWebTransportSession({})],
    ["conn.send", () => socket.conn.write("text").send("2[").send('2/other,["news"]')],
    ["onconnection", () => io.connectTimeout(1).onconnection({ on() {} })],
    ...listeners(io.engine, ["drain", "flush"]),
    ...listeners(socket.conn, ["data", "flush", "heartbeat", "message", "packet", "upgrading"]),
    ["io.bind", () => io.bind({ on() {}, close() {} })],
  ])
    await Promise.all([nextWarning(t, new RegExp(text)), use()]);
  assert.throws(() => io.attachApp({}), /uWebSockets/);
});

test("the parsers that nodes have are recognised in each build", async () => {
  const outfile = join(cluster.directory, "msgpack.cjs");
  await build({ entryPoints: [MSGPACK_FILE], bundle: true, minify: true, platform: "node", outfile });
  assert.match(differingSettings({ parser: require(outfile) }, [], {}), /parser = "msgpack"/);
  for (const each of [importedParser, { Encoder: parser.Encoder, Decoder: parser.Decoder }])
    assert.match(differingSettings({ parser: each }, [], { "socketio.parser": "msgpack" }), /parser = "default"/);
});

test("a decoder that only passes limits to the official one is accepted, and its limits are read", () => {
  for (const base of [parser, importedParser]) {
    class Generous extends base.Decoder {
      constructor() {
        super({ maxAttachments: Infinity, maxPayloadElements: 100, maxBinaryDepth: 110 });
      }
    }
    const own = { Encoder: class extends base.Encoder {}, Decoder: Generous };
    checkParser(own);
    assert.deepEqual(parserLimits(own), { max_attachments: 2 ** 31 - 1, max_depth: 110 });
    const bound = { ...base, Decoder: base.Decoder.bind(null, { maxPayloadElements: 5 }) };
    assert.deepEqual(parserLimits(bound), { max_elements: 5 });
  }
  for (const plain of [undefined, parser, msgpackParser]) assert.deepEqual(parserLimits(plain), {});
});

test("a decoder's reviver reads auth, events and acks, as on the official server", async (t) => {
  const reviver = (key, value) => {
    if (key === "forbidden") throw new Error("a forbidden key");
    return key === "at" ? new Date(value) : value;
  };
  const own = { ...parser, Decoder: parser.Decoder.bind(null, { reviver }) };
  const http = createServer().listen(0, "127.0.0.1");
  const control = new Server(http, { parser: own, flotilla: false });
  t.after(() => control.close());
  await once(http, "listening");
  control.url = `http://127.0.0.1:${http.address().port}`;

  for (const io of [control, await serve(t, cluster, { parser: own })]) {
    const client = await connect(t, io.url, { auth: { at: 1 } });
    const socket = await until("the socket", () => io.sockets.sockets.get(client.id));
    client.on("when", (ack) => ack({ at: 3 }));
    client.emit("note", { at: 2, file: Buffer.from("text") });
    assert.deepEqual(await next(socket, "note"), { at: new Date(2), file: Buffer.from("text") });
    assert.deepEqual(socket.handshake.auth, { at: new Date(1) });
    assert.deepEqual(await ask(socket, "when"), { at: new Date(3) });
    assert.deepEqual(await io.to(socket.id).timeout(40_000).emitWithAck("when"), [{ at: new Date(3) }]);
    socket.on("note", assert.fail).on("error", () => {});
    client.emit("note", { forbidden: true });
    await next(client, "disconnect");
  }
});

test("a server with its own parser throws, unless it runs without a cluster", (t) => {
  const hide = ({ data, ...packet }) => ({ ...packet, data: data.slice(0, 1) });
  const create = (own, flotilla = { url: cluster.nodes[0].workersUrl }) => new Server({ parser: own, flotilla });
  const subclassWith = (Base, method) =>
    class extends Base {
      [method]() {}
    };
  const converting = [{ ...parser, Encoder: parser.Encoder.bind(null, () => null) }];
  for (const base of [parser, msgpackParser]) {
    class Hiding {
      encode(packet) {
        return new base.Encoder().encode(hide(packet));
      }
    }
    for (const own of [
      { ...base, Encoder: Hiding },
      { ...base, Encoder: subclassWith(base.Encoder, "encode") },
      { ...base, Decoder: subclassWith(base.Decoder, "add") },
      { ...base, Decoder: subclassWith(base.Decoder, "emit") },
      ...(base === parser ? converting : [{ ...base, Decoder: class extends base.Decoder {} }]),
    ]) {
      assert.throws(() => create(own), /parser cannot run.*Remove the option/);
      assert.ok(create(own, false).encoder instanceof own.Encoder);
    }
    create(base);
    t.mock.method(base.Encoder.prototype, "encode");
    assert.throws(() => create(base), /parser cannot run/);
  }
});

test("a Socket.IO without one of the private names causes a warning at load", async () => {
  const code = `const { prototype } = require("socket.io").Socket; delete prototype._onclose; require("@flotilla/socket.io")`;
  const loader = new Process(process.execPath, ["-e", code], {}, { cwd: path("") });
  await within("the end", loader.ended);
  assert.match(loader.output, /lacks Socket\._onclose\(\), so/);
});

test("an application can route requests and upgrades to io.engine itself", async (t) => {
  const io = await serve(t, cluster);
  io.on("connection", (socket) => socket.on("transport", (ack) => ack(socket.conn.transport.name)));
  const http = createServer((...args) => io.engine.handleRequest(...args));
  http.on("upgrade", (...args) => io.engine.handleUpgrade(...args));
  t.after(() => http.close());
  await once(http.listen(0, "127.0.0.1"), "listening");
  for (const transport of ["polling", "websocket"]) {
    const client = await connect(t, `http://127.0.0.1:${http.address().port}`, {
      path: "/own",
      transports: [transport],
    });
    assert.equal(await ask(client, "transport"), transport);
  }
});

test("an id from middleware is a second name, which sockets can share", async (t) => {
  const space = (await serve(t, cluster)).of("/middleware");
  const rename = (socket) => void (socket.id = socket.handshake.auth.user);
  space.use((socket, next) => next(rename(socket)));
  space.on("connection", (socket) => socket.on("id", (ack) => ack(socket.id)).join("lobby"));
  const clients = [];
  for (const user of ["ann", "bob", "bob"]) {
    const client = await connect(t, `${cluster.nodes[0].url}/middleware`, { auth: { user } });
    clients.push(Object.assign(client, { got: [] }).onAny((event) => client.got.push(event)));
    assert.equal(await ask(client, "id"), user);
  }
  space.to("bob").emit("new id");
  space.local.to(clients[0].id).emit("old id");
  space.sockets.get("ann").broadcast.emit("others");
  space.sockets.get(clients[1].id).emit("own");
  space.to("lobby").emit("room");
  await until("the last emit", () => clients.every(({ got }) => got.includes("room")));
  assert.deepEqual(
    clients.map(({ got }) => String(got)),
    ["old id,room", "new id,others,own,room", "new id,others,room"],
  );
  assert.equal(space.sockets.size, 3);

  space.sockets.get("bob").disconnect();
  assert.deepEqual([...space.sockets.keys()], ["ann", "bob"]);
  for (const client of clients) client.close();
  const { adapter, sockets, _preConnectSockets } = space;
  const tables = [adapter.handles, adapter.sids, adapter.rooms, sockets, _preConnectSockets];
  await until("empty tables", () => tables.every(({ size }) => size === 0));
});

test("an id from a connection handler does not open the room of that name", async (t) => {
  const space = (await serve(t, cluster)).of("/games");
  space.on("connection", (socket) => {
    socket.join("1");
    socket.id = "2";
    socket.on("play", () => ["2", "1"].forEach((game) => space.to(game).emit("move", game)));
  });
  const client = await connect(t, `${cluster.nodes[0].url}/games`);
  assert.equal(await next(client.emit("play"), "move"), "1");
  client.close();
  await until("empty tables", () => space.sockets.size + space.adapter.rooms.size === 0);
});

test("rooms work through a Proxy of a socket", async (t) => {
  const { io, link } = await scriptedServer(t);
  const socket = new Proxy(await admit(io, link, 1), {});
  socket.join(["deck", "galley"]);
  socket.leave("galley");
  socket.to("deck").emit("hello");
  assert.deepEqual([...socket.rooms], ["s1", "deck"]);
  await link.take("emit");
});

test("an event that the application has encoded reaches the client through socket.conn", async (t) => {
  const io = await serve(t, cluster);
  for (const [namespace, prefix] of Object.entries({ "/": "2", "/chat": "2/chat," })) {
    const [client, socket] = await connected(t, io.of(namespace), cluster.nodes[0].url + namespace);
    const seen = [];
    client.on("news", (value) => seen.push(value));
    await new Promise((resolve) => socket.conn.write(`${prefix}["news",1]`).send(`${prefix}["news",2]`, {}, resolve));
    await until("both events", () => seen.length === 2);
    assert.deepEqual(seen, [1, 2]);
  }
});
