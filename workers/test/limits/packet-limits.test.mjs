// The limits on the elements, attachments and depth of a packet hold in both directions, and no packet ends a worker.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { Emitter } from "@flotilla/socket.io/emitter";
import { Decoder, Encoder } from "socket.io-parser";
import { ask, connect, next } from "../lib/clients.mjs";
import { PYTHON, Process, path, startCluster, until, untilWorkers, within } from "../lib/cluster.mjs";
import { connected, nextWarning, serve } from "../lib/servers.mjs";

const RECOVERY = { "recovery.max_age": "2m" };
const PUSH = { "push.address": "127.0.0.1:0" };
const HIGHEST = { "socketio.max_elements": 4096, "socketio.max_attachments": 1000, "socketio.max_depth": 127 };
/** A parser without limits, for a client or a server. */
const GENEROUS = {
  Encoder,
  Decoder: Decoder.bind(null, { maxAttachments: Infinity, maxPayloadElements: Infinity, maxBinaryDepth: Infinity }),
};

const zeros = (count) => Array(count).fill(0);
const binaries = (count) => Array.from({ length: count }, (_, number) => Buffer.from(`${number}`));
/** As an argument, it has `value` at this depth of the packet. */
const nested = (depth, value = Buffer.from("x")) => (depth === 1 ? value : [nested(depth - 1, value)]);

/** Resolves to all arguments of the ack. */
const echo = (client, args) =>
  within("an echo", new Promise((resolve) => client.emit("echo", ...args, (...answer) => resolve(answer))));

/** Collects the arguments of each `event`. */
function listen(client, event) {
  const received = [];
  client.on(event, (...args) => received.push(args));
  return received;
}

const WORKERS = [
  ["Node.js", "packet-limits.js", {}],
  ["python-socketio", "packet_limits.py", { OPTIONS: '{"max_binary_attachment_count": 1000}' }],
  ["flotilla_worker", "packet_limits.py", { API: "worker" }],
];

async function startWorker(t, settings, app, env) {
  const cluster = await startCluster(t, 1, settings);
  const worker = cluster.spawn(path(`test/apps/${app}`), cluster.nodes, env);
  await untilWorkers(cluster.nodes, 1);
  return [cluster.nodes[0], worker];
}

describe("the limits of a packet", { concurrency: 2 }, () => {
  for (const [name, app, env] of WORKERS) {
    test(`a worker with ${name} survives all that the highest limits allow`, async (t) => {
      const [node, worker] = await startWorker(t, HIGHEST, app, env);
      const client = await connect(t, node.url, { parser: GENEROUS });
      const wide = Object.fromEntries(zeros(50_000).map((_, key) => [`k${key}`, key]));
      for (const args of [
        zeros(4095),
        binaries(1000),
        [nested(126)],
        [nested(127, 1)],
        [zeros(400_000)],
        [zeros(200_000), ...binaries(1)],
        [wide, ...binaries(1)],
      ])
        assert.deepEqual(await echo(client, args), args);
      if (name === "Node.js") {
        client.on("question", (answer) => answer(...zeros(4096)));
        assert.equal(await ask(client, "ask"), 4096);
      }

      const elements = (count) => `["echo"${",0".repeat(count - 1)}]`;
      const deep = `["echo",${"[".repeat(100_000)}${"]".repeat(100_000)}]`;
      for (const packet of [`2${elements(4097)}`, `2${elements(200_000)}`, `31${elements(200_000)}`, `2${deep}`]) {
        const sender = await connect(t, node.url);
        sender.io.engine.write(packet);
        await next(sender, "disconnect");
      }
      assert.deepEqual(await echo(client, [1]), [1]);
      assert.deepEqual([worker.child.exitCode, client.disconnectReasons], [null, []]);
    });
  }

  for (const [name, app, env] of WORKERS.slice(1)) {
    test(`${name} raises an error for an emit beyond them, and counts the offset of recovery`, async (t) => {
      const [node] = await startWorker(t, RECOVERY, app, { API: env.API });
      const client = await connect(t, node.url);
      const made = listen(client, "made");
      assert.match(await ask(client, "make", 100, 0, 2), /101 elements.*socketio\.max_elements is 100/);
      assert.match(await ask(client, "make", 2, 11, 2), /11 binary values.*socketio\.max_attachments is 10/);
      assert.match(await ask(client, "make", 2, 1, 101), /socketio\.max_depth is 100/);
      assert.equal(await ask(client, "make", 99, 10, 100), "sent");
      assert.deepEqual([made.map((args) => args.length), client.disconnectReasons], [[99], []]);
    });
  }

  test("python-socketio may emit as many attachments as its own packet class takes", async (t) => {
    const [node] = await startWorker(t, {}, "packet_limits.py", { OPTIONS: '{"max_binary_attachment_count": 12}' });
    const client = await connect(t, node.url, { parser: GENEROUS });
    const made = listen(client, "made");
    assert.match(await ask(client, "make", 2, 13, 2), /socketio\.max_attachments is 12/);
    assert.equal(await ask(client, "make", 2, 12, 2), "sent");
    assert.equal(made[0][0].length, 12);
  });

  test("a Node.js worker's emit or ack beyond them is dropped with a warning", async (t) => {
    const cluster = await startCluster(t, 1, RECOVERY);
    const io = await serve(t, cluster);
    io.use((socket, proceed) => {
      socket.emit("early", ...zeros(100));
      proceed();
    });
    const early = nextWarning(t, /"early" was dropped.*socketio\.max_elements/);
    const [client, socket] = await connected(t, io, cluster.nodes[0].url);
    await early;
    const received = [];
    client.onAny((event) => received.push(event));
    for (const [event, args, limit] of [
      ["long", zeros(99), "max_elements"],
      ["album", binaries(11), "max_attachments"],
      ["deep", [nested(101)], "max_depth"],
    ]) {
      const warning = nextWarning(t, RegExp(`"${event}" was dropped.*socketio\\.${limit}`));
      for (const emitter of [io, socket, io.local]) emitter.emit(event, ...args);
      await warning;
    }
    const warning = nextWarning(t, /an ack was dropped.*socketio\.max_elements/);
    socket.on("rows", (ack) => ack(...zeros(101)));
    client.emit("rows", () => received.push("ack"));
    await warning;
    await assert.rejects(io.timeout(1000).emitWithAck("asked", ...zeros(100)));

    // An event that wants an ack gets no offset.
    client.on("asked", (...args) => args.at(-1)(args.length - 1));
    assert.equal(await socket.emitWithAck("asked", ...zeros(99)), 99);
    const converted = { toJSON: () => ({ bytes: Buffer.from("x") }) };
    io.emit("fits", converted, nested(100), ...binaries(8), ...zeros(88));
    assert.deepEqual(await next(client, "fits"), converted.toJSON());
    assert.deepEqual([received, client.disconnectReasons], [["asked", "fits"], []]);
  });

  test("a Node.js worker may emit what its own parser takes", async (t) => {
    const cluster = await startCluster(t, 1);
    const io = await serve(t, cluster, { parser: GENEROUS });
    const [client] = await connected(t, io, cluster.nodes[0].url, { parser: GENEROUS });
    const args = [nested(110), ...binaries(20), ...zeros(200)];
    const received = listen(client, "large");
    io.emit("large", ...args);
    await until("the event", () => received.length > 0);
    assert.deepEqual(received, [args]);
  });

  test("the HTTP API refuses an emit beyond them with 400, and both emitters report it", async (t) => {
    const cluster = await startCluster(t, 1, { ...RECOVERY, ...PUSH });
    const [node] = cluster.nodes;
    const url = `http://${node.addresses.push}`;
    const [client] = await connected(t, await serve(t, cluster), node.url);
    const received = listen(client, "rows");
    async function post(call, body) {
      const response = await fetch(`${url}/v1/${call}`, { method: "POST", body: JSON.stringify(body) });
      return `${response.status} ${(await response.json()).error?.message}`;
    }
    const rows = (more) => ({ to: { everyone: true }, event: "rows", ...more });
    const long = rows({ args: zeros(99) });
    assert.match(await post("emit", long), /^400 args: .*socketio\.max_elements/);
    assert.match(await post("ask", rows({ args: zeros(100) })), /^400 args: .*socketio\.max_elements/);
    assert.match(await post("batch", { calls: [{ emit: rows() }, { emit: long }] }), /^400 calls\[1]\.emit\.args: /);
    const album = rows({ attachments: Array(11).fill("AA") });
    assert.match(await post("emit", album), /^400 attachments: .*socketio\.max_attachments/);
    const deep = rows({ args: [nested(101, { _placeholder: true, num: 0 })], attachments: ["AA"] });
    assert.match(await post("emit", deep), /^400 args: .*socketio\.max_depth/);

    const code = `from flotilla_worker import Emitter; Emitter("${url}").emit("rows", (0,) * 99)`;
    const job = new Process(PYTHON, ["-c", code], { PYTHONPATH: path("python") });
    assert.equal(await within("the job's end", job.ended), 1);
    assert.match(job.output, /socketio\.max_elements/);

    const emitter = new Emitter({ url });
    const [refused, sent] = [99, 98].map((count) => emitter.emit("rows", ...zeros(count)));
    await Promise.all([assert.rejects(refused, /socketio\.max_elements/), sent]);
    await until("the event that fits", () => received.length > 0);
    assert.deepEqual([received.map((args) => args.length), client.disconnectReasons], [[99], []]);
  });

  test("a recovery skips a stored packet beyond them, also after a restart", async (t) => {
    const cluster = await startCluster(t, 1, { ...RECOVERY, ...HIGHEST, "raft.durability": "fsync" });
    const io = await serve(t, cluster);
    const [client] = await connected(t, io, cluster.nodes[0].url);
    io.emit("first");
    await next(client, "first");
    client.io.engine.close();
    await until("the end of the socket", () => io.sockets.sockets.size === 0);
    for (const args of [["before"], zeros(99), binaries(11), [nested(101)], ["after"]]) io.emit("missed", ...args);
    await io.fetchSockets();
    await io.close();

    await cluster.nodes[0].stop("SIGTERM");
    const defaults = Object.fromEntries(Object.keys(HIGHEST).map((key) => [key, undefined]));
    const node = await cluster.resume(cluster.nodes[0], defaults);
    await serve(t, cluster);
    const missed = listen(client, "missed");
    client.io.uri = node.url;
    client.connect();
    await until("the packets that fit", () => missed.length === 2);
    assert.deepEqual([missed.map(([first]) => first), client.recovered], [["before", "after"], true]);
    await node.until("the warning", () => /WARN.*skips a stored packet.*missed/.test(node.output));
  });
});
