// Handlers on a cluster see what they see in python-socketio, which runs the same application as the control.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Manager } from "socket.io-client";
import { ask, connect, next } from "../lib/clients.mjs";
import { Cluster, Process, path, startCluster, until } from "../lib/cluster.mjs";
import { connectFrame } from "../lib/scripted-server.mjs";
import { scriptedNode } from "../lib/scripted.mjs";
import { runJob } from "./push.mjs";
import { record } from "./servers.mjs";

const APP = path("test/apps/socketio_parity.py");
// The bytes of UTF-8, as a browser sends them.
const COOKIE = Buffer.from("id=abc; city=東京; owner=O’Neil").toString("latin1");

/** Resolves to the URL of a server that answers. */
async function urlOf(server) {
  const [, port] = await server.until("a port", () => /^port (\d+)$/m.exec(server.output));
  await fetch(`http://127.0.0.1:${port}/`);
  return `http://127.0.0.1:${port}`;
}

async function seenVariables(t, url) {
  const manager = new Manager(url, { transports: ["websocket"], extraHeaders: { "x-tenant": "north" } });
  const ann = manager.socket("/", { auth: { user: "ann" } });
  t.after(() => ann.close());
  await next(ann, "connect");
  const bob = await connect(t, url, { auth: { user: "bob" }, extraHeaders: { "x-tenant": "south" } });
  const other = manager.socket("/other");
  t.after(() => other.close());
  const seen = [];
  for (const client of [ann, bob, ann, other]) seen.push(await ask(client, "variables"));
  const later = (name) => until(`the handler of ${name}`, () => ask(bob, "seen later", name));
  ann.on("question", (ack) => ack()).emit("ask me");
  seen.push(await later("callback"));
  ann.disconnect();
  return [...seen, await later("disconnect")];
}

async function seenEnviron(t, url, transport = "websocket") {
  const extraHeaders = { cookie: COOKIE, "content-type": "text/plain" };
  return ask(await connect(t, url, { extraHeaders, transports: [transport] }), "environ");
}

async function seenHeaders(t, url, extraHeaders, ...keys) {
  return ask(await connect(t, url, { extraHeaders }), "headers", keys);
}

async function seenInEqualRooms(t, url) {
  const client = await connect(t, url);
  const events = record(client);
  await Promise.all([next(client, "end"), client.emit("equal rooms")]);
  return events;
}

/** The types of the arguments of each event, or `null` if its handler has not run before that of a later event. */
async function seenTypes(t, url) {
  const client = await connect(t, url);
  const bytes = Buffer.from("a");
  const seen = [];
  for (const args of [[0.1], [bytes, 0.1], [bytes, bytes]]) {
    const index = seen.push(null) - 1;
    client.emit("types", ...args, (types) => (seen[index] = types));
    await ask(client, "types");
  }
  return seen;
}

for (const [webServer, options] of [
  ["uvicorn", { max_binary_attachment_count: 1 }],
  ["aiohttp", { async_handlers: false, allow_binary_packets: false }],
  ["threads", {}],
  ["threads", { async_handlers: false, allow_binary_packets: false }],
]) {
  test(`${webServer} with ${JSON.stringify(options)} behaves as python-socketio does`, async (t) => {
    const env = { WEB_SERVER: webServer, OPTIONS: JSON.stringify(options) };
    const official = new Process(path(".venv/bin/python"), [APP], env);
    t.after(() => official.stop("SIGKILL"));
    const cluster = await startCluster(t, 1);
    const worker = cluster.spawn(APP, cluster.nodes, env);
    await worker.until("a link", () => /^linked to the node/m.test(worker.output));
    const [control, ownPort] = await Promise.all([official, worker].map(urlOf));

    /** Resolves to what both have seen. */
    async function compare(t, look, url = cluster.nodes[0].url, ...more) {
      const expected = await look(t, control, ...more);
      assert.deepEqual(await look(t, url, ...more), expected);
      return expected;
    }

    await t.test("context variables", async (t) => {
      const [first] = await compare(t, seenVariables);
      if (webServer !== "threads")
        assert.deepEqual(first, { import: "set", start: "set", tenant: "north", user: "ann", event: "" });
    });

    await t.test("a cookie beyond ASCII, at a node and at the application's port", async (t) => {
      const [cookie] = await compare(t, seenEnviron);
      assert.equal(cookie, webServer === "threads" ? COOKIE : Buffer.from(COOKIE, "latin1").toString());
      for (const transport of ["websocket", "polling"]) await compare(t, seenEnviron, ownPort, transport);
    });

    await t.test("a header with an underscore arrives, unless a proxy could have set its twin", async (t) => {
      for (const url of [cluster.nodes[0].url, ownPort]) {
        const seen = await compare(t, seenHeaders, url, { access_token: "sesame" }, "HTTP_ACCESS_TOKEN");
        assert.deepEqual(seen, [webServer === "threads" ? null : "sesame"]);
        const twins = { "x-user": "ann", x_user: "admin", x_forwarded_host: "other" };
        assert.deepEqual(await seenHeaders(t, url, twins, "HTTP_X_USER", "HTTP_X_FORWARDED_HOST"), ["ann", null]);
      }
    });

    await t.test("the application's port leaves the forwarding headers as they are", async (t) => {
      const keys = ["HTTP_X_FORWARDED_FOR", "HTTP_X_FORWARDED_PROTO", "HTTP_FLOTILLA_PROXY"];
      const look = async (t, url, options) => ask(await connect(t, url, options), "headers", keys);
      const balanced = { "x-forwarded-for": "203.0.113.9, 10.0.0.1", "x-forwarded-proto": "https" };
      for (const transports of [["websocket"], ["polling"]]) {
        for (const extraHeaders of [balanced, { "flotilla-original-x-forwarded-for": "forged" }])
          await compare(t, look, ownPort, { transports, extraHeaders });
      }
    });

    await t.test("environ has the client's port", async (t) => {
      const client = await connect(t, cluster.nodes[0].url, { transports: ["websocket"] });
      const { localPort } = client.io.engine.transport.ws._socket;
      assert.deepEqual(await ask(client, "headers", ["REMOTE_PORT"]), [String(localPort)]);
    });

    await t.test("equal values are one room", async (t) => {
      const names = (await compare(t, seenInEqualRooms)).map(([name]) => name);
      assert.deepEqual(names, [...Array(7).fill("inside"), "end"]);
    });

    // Only these servers run a client's handlers in a fixed order.
    if (webServer !== "threads" || options.async_handlers === false) {
      await t.test("json decodes the arguments, and the limits of binary data hold", async (t) => {
        const withOne = options.allow_binary_packets === false ? null : ["bytes", "Decimal"];
        assert.deepEqual(await compare(t, seenTypes), [["Decimal"], withOne, null]);
        await worker.until("a warning", () => /dropped, because of allow_binary_packets/.test(worker.output));
      });
    }
  });
}

test("each option and each parameter of python-socketio is known, and all minimum versions agree", async (t) => {
  const code = `
import inspect, tomllib
from packaging.requirements import Requirement
import socketio
import flotilla_socketio
from flotilla_socketio import options
from flotilla_socketio.process import versions
assert not options.unknown_options(), options.unknown_options()

for name in "Server", "AsyncServer":
    original, ours = getattr(socketio, name), getattr(flotilla_socketio, name)
    assert set(options.parameters(original)) <= {*options.WORKER_OPTIONS, *options.CONNECTION_OPTIONS}
    for method in (vars(ours).keys() & dir(original)) - {"__doc__", "__module__"}:
        theirs, own = (list(inspect.signature(getattr(kind, method)).parameters.values()) for kind in (original, ours))
        for wanted, parameter in zip(theirs, [*own, None], strict=False):
            if parameter and parameter.kind is parameter.VAR_POSITIONAL or wanted.kind is wanted.VAR_KEYWORD:
                break
            assert parameter and parameter.name == wanted.name, (name, method, wanted)
            assert wanted.default in (wanted.empty, parameter.default), (name, method, wanted)
assert flotilla_socketio.Server(None, False, "default", None, False, async_mode="threading").async_handlers is False

project = tomllib.load(open("${path("python/pyproject.toml")}", "rb"))["project"]
declared = {Requirement(text) for text in sum(project["optional-dependencies"].values(), project["dependencies"])}
assert declared == {Requirement(f"{name}>={first}") for name, first in versions.MINIMUMS.values()}
import flask_socketio
assert not versions.version_warnings("aiohttp")
server = socketio.AsyncServer(async_mode="aiohttp")
assert not versions.name_warnings(server)
del socketio.AsyncServer._trigger_event, flask_socketio._ManagedSession
print(versions.name_warnings(server))
versions.MINIMUMS["flask_socketio"] = "flask-socketio", "99"
print(versions.version_warnings("threading"))`;
  const [exit, output] = await runJob(t, code);
  assert.equal(exit, 0, output);
  assert.match(output, /lacks _trigger_event.*flask_socketio lacks _ManagedSession/);
  assert.match(output, /flask-socketio [\d.]+ is too old.*"flask-socketio>=99"/);
});

test("options that the worker cannot follow are named, and the others need no setting", async (t) => {
  const options = {
    compression_threshold: 200,
    http_compression: true,
    cors_allowed_origins: ["https://app.example"],
    cors_credentials: true,
    engineio_logger: true,
    monitor_clients: false,
  };
  const cluster = await startCluster(t, 1);
  const worker = cluster.spawn(APP, cluster.nodes, { WEB_SERVER: "threads", OPTIONS: JSON.stringify(options) });
  await worker.until("a link", () => /^linked to the node/m.test(worker.output));
  for (const name of ["engineio_logger", "monitor_clients"]) assert.match(worker.output, new RegExp(`^${name}`, "m"));
  assert.doesNotMatch(worker.output, /need these settings/);
});

/** For each member: the frame that it sends, its result, or that it warns. `members.py` fails if one is missing. */
const MEMBERS = {
  emit: { frame: "emit" },
  send: { frame: "emit" },
  call: { result: "answer" },
  enter_room: { frame: "join" },
  rooms: { result: ["s1", "deck"] },
  "manager.get_participants": { result: [["s1", "c1"]] },
  leave_room: { frame: "leave" },
  close_room: { frame: "sockets_leave" },
  save_session: {},
  get_session: { result: { user: "ann" } },
  session: { result: { user: "ann" } },
  get_environ: { result: "127.0.0.1" },
  transport: { result: "websocket" },
  disconnect: { frame: "sockets_disconnect" },
  "disconnect with ignore_queue": {},
  instrument: { warns: true },
  "manager.emit": { frame: "emit" },
  "manager.enter_room": { frame: "join" },
  "manager.leave_room": { frame: "leave" },
  "manager.close_room": { frame: "sockets_leave" },
  "manager.disconnect": { frame: "sockets_disconnect" },
};

for (const MODE of ["asgi", "flask"]) {
  test(`${MODE}: each public member works or warns`, async (t) => {
    const cluster = new Cluster();
    t.after(() => cluster.stop());
    const node = await scriptedNode(t);
    const worker = cluster.spawn(path("test/python/members.py"), [node], { MODE });
    const failure = worker.ended.then(() => assert.fail(worker.output));
    const link = await Promise.race([node.link({}, connectFrame(1)), failure]);
    await link.take("accept");
    for (const [name, { frame, result = null, warns = false }] of Object.entries(MEMBERS)) {
      link.send(["event", 1, ["use", name], 0, 1]);
      if (name === "call") {
        const question = await link.take("send");
        await link.take("emit"); // For the guests of the sid.
        link.send(["answer", question[5], ["answer"], 0]);
      }
      const [, , seen] = await worker.until(name, () => link.frames.find(([kind]) => kind === "ack"));
      const [sent] = link.frames.splice(0).find(([kind]) => !["ack", "data", "done"].includes(kind)) ?? [];
      assert.deepEqual([sent, ...seen], [frame, result, warns], name);
    }
  });
}
