// The emitter: against three nodes, and against a stand-in that gives each kind of answer.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, request } from "node:http";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { Emitter } from "@flotilla/socket.io/emitter";
import { build } from "esbuild";
import { next } from "../lib/clients.mjs";
import { Cluster, Process, path, until, within } from "../lib/cluster.mjs";
import { reservedPort } from "../lib/ports.mjs";
import { connected, serve } from "../lib/servers.mjs";

const cluster = new Cluster();
const { key, nodes } = cluster;
let urls;
before(async () => {
  await cluster.start(3, {
    "push.address": "127.0.0.1:0",
    "push.keys": `[{ key = "${key}" }]`,
    "presence.rooms": "crew",
    "namespaces./fast.delivery": "direct",
  });
  urls = nodes.map(({ addresses }) => `http://${addresses.push}`);
});
after(() => cluster.stop());

/** Connects one client for each session. `seen` has the first argument of each event "news". */
async function listeners(t, sessions, namespace = "/") {
  const io = await serve(t, cluster, { flotilla: { handover: "reconnect" } });
  const start = async (session, i) => {
    const [client, socket] = await connected(t, io.of(namespace), nodes[i].url + namespace);
    const seen = [];
    client.on("news", (value) => seen.push(value));
    socket.setSession(session);
    await Promise.all([next(client, "ready"), socket.emit("ready")]);
    return { client, socket, seen };
  };
  return Promise.all(sessions.map(start));
}

async function listen(t, handler) {
  const server = createServer(handler).listen(0, "127.0.0.1");
  t.after(() => server.close().closeAllConnections());
  await once(server, "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

/** Answers with `[status, code]` of `answers` in turn, and then with 200. A status of 0 drops the connection. */
async function standIn(t, answers) {
  const calls = [];
  const url = await listen(t, async (incoming, response) => {
    const body = JSON.parse(Buffer.concat(await incoming.toArray()));
    calls.push({ name: incoming.url.slice("/v1/".length), key: incoming.headers["idempotency-key"], body });
    const [status, code] = answers.shift() ?? [200];
    if (status === 0) return response.destroy();
    const error = { code, message: "as planned", happened: status === 504 ? "unknown" : "no" };
    response.writeHead(status).end(JSON.stringify(code ? { error } : {}));
  });
  return { url, calls };
}

test("a hint of the node becomes one warning, also from a batch", async (t) => {
  const [{ seen }] = await listeners(t, [{ floor: 1 }]);
  const warnings = [];
  const record = ({ message }) => message.includes('"floor"') && warnings.push(message);
  process.on("warning", record);
  t.after(() => process.off("warning", record));
  const emitter = new Emitter({ url: urls, key });
  await until("a hint", async () => {
    await Promise.all(["1", "2"].map((floor) => emitter.session({ floor }).emit("news", "nobody")));
    return warnings.length > 0;
  });
  await emitter.session({ floor: "3" }).emit("news", "nobody");
  await emitter.emit("news", "end");
  await until("the last emit", () => seen.includes("end"));
  assert.equal(warnings.length, 1);
  assert.match(warnings[0], /reports a problem with an Emitter call: .*"1" does not match 1/);
});

const numbers = (count) => Array.from({ length: count }, (_, i) => i + 1);

test("emits, joins, leaves and disconnects keep their order, with rooms, filters and binary data", async (t) => {
  const [ann, bea] = await listeners(t, [{ team: 7 }, { team: 8 }]);
  const emitter = new Emitter({ url: urls, key });
  const file = { bytes: Buffer.from([0, 255]) };
  emitter.session({ team: 7 }).socketsJoin(["deck", 7]);
  emitter.to("deck").compress(false).emit("news", file);
  emitter.except(7).emit("news", Buffer.from("others"));
  emitter.in("deck").socketsLeave("deck");
  emitter.to("deck").emit("news", "nobody");
  emitter.to([]).emit("news", "nobody");
  emitter.session({ team: "7" }).emit("news", "nobody");
  for (const number of numbers(1500)) emitter.of("/").emit("news", number);
  await emitter.flush();
  await until("all emits", () => [ann, bea].every(({ seen }) => seen.at(-1) === 1500));
  assert.deepEqual(
    [ann.seen, bea.seen],
    [
      [file, ...numbers(1500)],
      [Buffer.from("others"), ...numbers(1500)],
    ],
  );
  await Promise.all([next(bea.client, "news"), emitter.volatile.to(bea.socket.id).emit("news")]);
  await Promise.all([next(ann.client, "disconnect"), emitter.session({ team: 7 }).disconnectSockets()]);
  assert.ok(bea.client.connected);
});

test("an emit may be as large as that of a worker, and reaches a client once through many rooms", async (t) => {
  const [ann, bea] = await listeners(t, [{ shift: 1 }, { shift: 2 }]);
  const emitter = new Emitter({ url: urls, key, timeout: 120_000 });
  const [text, picture] = ["я".repeat(400_000), Buffer.alloc(15 * 2 ** 20, 7)];
  await emitter.session({ shift: 1 }).socketsJoin(numbers(1500));
  await emitter.to(numbers(20_000)).emit("news", text);
  await emitter.except(numbers(1500)).emit("news", picture);
  await assert.rejects(emitter.emit("news", Buffer.alloc(17 * 2 ** 20)), { code: "TooLarge", happened: "no" });
  await emitter.emit("news", "end");
  await until("the last emit", () => [ann, bea].every(({ seen }) => seen.at(-1) === "end"));
  assert.deepEqual([ann.seen.length, bea.seen.length], [2, 2]);
  assert.ok(ann.seen[0] === text && picture.equals(bea.seen[0]));
});

test("a bad call fails alone, and emits of a direct namespace arrive", async (t) => {
  const [{ seen }] = await listeners(t, [{}], "/fast");
  const emitter = new Emitter({ url: urls[0], key }).of("fast");
  const outcomes = await Promise.allSettled([
    emitter.emit("news", 1),
    emitter.to("x".repeat(5000)).socketsJoin("deck"),
    emitter.emit("news", 2),
  ]);
  assert.deepEqual(
    outcomes.map(({ reason }) => reason?.code),
    [undefined, "BadRequest", undefined],
  );
  await until("both emits", () => seen.length === 2);
  assert.deepEqual(seen, [1, 2]);
});

test("a call whose answer is lost is repeated at another node, and arrives once", async (t) => {
  const [{ seen }] = await listeners(t, [{}]);
  let losses = 3;
  const lossy = (target) =>
    listen(t, (incoming, response) => {
      const { method, headers, url } = incoming;
      const onAnswer = (answer) =>
        losses-- > 0 ? (answer.resume(), response.destroy()) : answer.pipe(response.writeHead(answer.statusCode));
      incoming.pipe(request(target + url, { method, headers, agent: false }, onAnswer));
    });
  const emitter = new Emitter({ url: await Promise.all(urls.map(lossy)), key });
  await Promise.all([emitter.emit("news", 1), emitter.emit("news", 2)]);
  await emitter.emit("news", 3);
  await until("the last emit", () => seen.includes(3));
  assert.deepEqual(seen, [1, 2, 3]);
});

test("a job that awaits nothing loses nothing, and its failures show in its output and exit code", async (t) => {
  const [{ seen }] = await listeners(t, [{}]);
  const run = async (env) => {
    const job = cluster.spawn(path("test/apps/job.mjs"), [], {
      FLOTILLA_PUSH_URL: urls.join(),
      FLOTILLA_PUSH_KEY: key,
      ...env,
    });
    return `${await within("the end of the job", job.ended, () => job.output)}: ${job.output}`;
  };
  assert.equal(await run(), "0: ");
  await until("three emits", () => seen.length === 3);
  assert.match(
    await run({ FLOTILLA_PUSH_KEY: "not-the-key-of-this-cluster" }),
    /^1: .*3 calls.*BadKey.*FLOTILLA_PUSH_KEY/,
  );
  assert.match(await run({ FLOTILLA_PUSH_URL: nodes[0].url }), /^1: .*FLOTILLA_PUSH_URL.*push\.address/);
  assert.equal(await run({ EXIT: "1" }), "0: ");
  await until("three more emits", () => seen.length === 6);
});

test("a batch keeps its key through 429, 503, 504 and a lost connection", async (t) => {
  const { url, calls } = await standIn(t, [[429, "Overloaded"], [503, "NoQuorum"], [504, "Timeout"], [0]]);
  const emitter = new Emitter({ url: [url, url, url, url, url], key });
  await Promise.all([emitter.emit("a"), emitter.emit("b")]);
  await emitter.emit("c");
  assert.deepEqual(
    calls.map(({ name }) => name),
    [...Array(5).fill("batch"), "emit"],
  );
  assert.deepEqual(
    calls.map((call) => call.key === calls[0].key),
    [...Array(5).fill(true), false],
  );
});

test("volatile emits share a batch without a key, and go singly to a node that refuses it", async (t) => {
  const { url, calls } = await standIn(t, [[202], [200], [400, "NotReplicated"]]);
  const emitter = new Emitter({ url, key });
  await Promise.all([..."abCde"].map((name) => (name === "C" ? emitter : emitter.volatile).emit(name)));
  assert.deepEqual(
    calls.map(({ key, body }) => [Boolean(key), body.event ?? body.calls.map(({ emit }) => emit.event).join("")]),
    [
      [false, "ab"],
      [true, "C"],
      [false, "de"],
      [false, "d"],
      [false, "e"],
    ],
  );
});

test("a job counts recipients, lists members, and emits once for its own idempotency key", async (t) => {
  const [ann] = await listeners(t, [{ user: "ann" }, { user: "bea" }]);
  const run = (user) => new Emitter({ url: urls, key }).session({ user }).idempotencyKey(`paid-${user}`);
  assert.equal(await run("ann").emitWithCount("news", "paid"), 1);
  assert.equal(await run("ann").emitWithCount("news", "paid"), null);
  assert.equal(await run("cem").emitWithCount("news", "paid"), 0);
  await assert.rejects(run("ann").emit("news", "other"), { code: "KeyReused" });
  await assert.rejects(run("bea").volatile.emit("news"), { code: "NotReplicated" });

  // The neighbours of a call with a key differ between two runs of a job.
  const emitter = new Emitter({ url: urls, key });
  for (const neighbour of [1, 2]) {
    emitter.emit("news", neighbour);
    emitter.idempotencyKey("sale").emit("news", "sale");
  }
  await emitter.socketsJoin("crew");
  await until("the emits", () => ann.seen.length === 4);
  assert.deepEqual(ann.seen, ["paid", 1, "sale", 2]);
  const users = async () => (await emitter.in("crew").members()).map(({ user }) => user).join();
  await until("both members", async () => (await users()) === "ann,bea");
  await assert.rejects(emitter.members(), { code: "BadTarget" });
  assert.throws(() => emitter.idempotencyKey("é"), /printable ASCII/);
});

test("members reads all pages", async (t) => {
  const url = await listen(t, async (incoming, response) => {
    const { after } = JSON.parse(Buffer.concat(await incoming.toArray()));
    response.end(JSON.stringify(after ? { members: [after], next: null } : { members: ["first"], next: "second" }));
  });
  assert.deepEqual(await new Emitter({ url }).in("crew").members(), ["first", "second"]);
});

/** Returns the arguments with which Node.js runs `code` from a minified bundle that contains the package. */
async function bundled(code) {
  const outfile = join(cluster.directory, "job.cjs");
  const stdin = { contents: code, resolveDir: path("") };
  await build({ stdin, bundle: true, minify: true, keepNames: true, platform: "node", outfile });
  return [outfile];
}

for (const isBundled of [false, true])
  test(`at process.exit(0), a request in flight and the calls behind it arrive once${isBundled ? " from a bundle" : ""}`, async (t) => {
    const [{ seen }] = await listeners(t, [{}]);
    // The first request takes effect, but the job exits before it gets the answer.
    let requests = 0;
    const url = await listen(t, (incoming, response) => {
      const { method, headers } = incoming;
      const onAnswer = (answer) =>
        requests++ === 0
          ? (answer.resume(), job.child.kill("SIGUSR2"))
          : answer.pipe(response.writeHead(answer.statusCode));
      incoming.pipe(request(urls[0] + incoming.url, { method, headers, agent: false }, onAnswer));
    });
    const code = `const emitter = new (require("@flotilla/socket.io/emitter").Emitter)();
    emitter.emit("news", 1);
    emitter.emit("news", 2);
    process.on("SIGUSR2", () => {
      emitter.emit("news", 3);
      process.exit(0);
    });`;
    const job = new Process(
      process.execPath,
      isBundled ? await bundled(code) : ["-e", code],
      { FLOTILLA_PUSH_URL: url, FLOTILLA_PUSH_KEY: key },
      { cwd: path("") },
    );
    assert.deepEqual([await within("the end of the job", job.ended), job.output], [0, ""]);
    await until("the last emit", () => seen.includes(3));
    assert.deepEqual(seen, [1, 2, 3]);
  });

test("at process.exit(0), a bundled job skips a node that is down, and fails if its call is refused", async (t) => {
  const [{ seen }] = await listeners(t, [{}]);
  const args = await bundled(
    'new (require("@flotilla/socket.io/emitter").Emitter)().emit("news", 1); process.exit(0);',
  );
  const FLOTILLA_PUSH_URL = `http://127.0.0.1:${await reservedPort(t)}, ${urls[0]}/v1/`;
  const refused = new Process(process.execPath, args, { FLOTILLA_PUSH_URL, FLOTILLA_PUSH_KEY: "wrong" });
  assert.equal(await within("the end of the job", refused.ended), 1);
  assert.match(refused.output, /exits before 1 calls .* HTTP 401/);
  const job = new Process(process.execPath, args, { FLOTILLA_PUSH_URL, FLOTILLA_PUSH_KEY: key });
  assert.deepEqual([await within("the end of the job", job.ended), job.output], [0, ""]);
  await until("the emit", () => seen.includes(1));
});

test("at process.exit(0), a bundled job sends its Redis key, and fails if the nodes refuse it", async (t) => {
  const url = await listen(t, ({ headers }, response) => {
    if (headers["flotilla-channel"] !== "back%20office") return response.end("{}");
    response.writeHead(409).end(JSON.stringify({ error: { code: "OtherChannel", message: "no", happened: "no" } }));
  });
  const args = await bundled(`const { Emitter } = require("@flotilla/socket.io/emitter");
    new Emitter({ publish() {} }, { key: "back office" }).emit("news");
    process.exit(0);`);
  const job = new Process(process.execPath, args, { FLOTILLA_PUSH_URL: url });
  assert.equal(await within("the end of the job", job.ended), 1);
  assert.match(job.output, /exits before 1 calls .* HTTP 409 OtherChannel/);
});

test("at process.exit(0), a bundled job turns to the next node, and repeats only what has not happened", async (t) => {
  const args = await bundled(`const emitter = new (require("@flotilla/socket.io/emitter").Emitter)();
    for (const event of ["first", "second"]) emitter.emit(event);
    process.exit(0);`);
  for (const [answer, exitCode, events] of [
    [[503, "Draining"], 0, ["first", "second"]],
    [[429, "QueueFull"], 0, ["first", "second"]],
    [[504, "Timeout"], 1, ["second"]],
  ]) {
    const [failing, healthy] = [await standIn(t, [answer, answer]), await standIn(t, [])];
    const job = new Process(process.execPath, args, { FLOTILLA_PUSH_URL: `${failing.url},${healthy.url}` });
    assert.equal(await within("the end of the job", job.ended), exitCode);
    assert.deepEqual([failing.calls.length, healthy.calls.map(({ body }) => body.event)], [1, events]);
  }
});

test("process.exit(0) becomes 1 if no node confirms the last emit", async (t) => {
  const code = 'new (require("@flotilla/socket.io/emitter").Emitter)().emit("news"); process.exit(0);';
  const job = new Process(
    process.execPath,
    ["-e", code],
    { FLOTILLA_PUSH_URL: await listen(t, () => {}) },
    { cwd: path("") },
  );
  assert.equal(await within("the end of the job", job.ended), 1);
  assert.match(job.output, /exits before 1 calls of an Emitter are confirmed/);
});

test("after its timeout, a call says whether it may have happened", async (t) => {
  const { url } = await standIn(t, [[503, "NoQuorum"], [0]]);
  const emitter = new Emitter({ url, key, timeout: 0 });
  await assert.rejects(emitter.emit("a"), { code: "NoQuorum", happened: "no" });
  await assert.rejects(emitter.emit("a"), { code: "Unreachable", happened: "unknown" });
});

test("the key of the Redis emitter causes no warning", async () => {
  const code = `const { Emitter } = require("@flotilla/socket.io/emitter");
    for (const key of ["shop", "shop", "blog"]) console.log(new Emitter({ publish() {} }, { key }).of("/a") && key);`;
  const env = { FLOTILLA_PUSH_URL: urls[0], FLOTILLA_PUSH_KEY: key };
  const job = new Process(process.execPath, ["-e", code], env, { cwd: path("") });
  assert.equal(await within("the end of the job", job.ended), 0);
  assert.doesNotMatch(job.output, /warning|no effect/i);
});

test("bad options and arguments throw at once", () => {
  const url = "http://127.0.0.1:7001";
  for (const [options, message] of [
    [{ url: "", key }, /FLOTILLA_PUSH_URL/],
    [{ url: "ws://127.0.0.1:7001", key }, /FLOTILLA_PUSH_URL/],
    [{ url, key: "" }, /FLOTILLA_PUSH_KEY/],
    [{ url, key, timeout: "5s" }, /FLOTILLA_PUSH_TIMEOUT/],
    [{ url, key, retries: 3 }, /retries is not an option/],
    [url, /options such as/],
  ])
    assert.throws(() => new Emitter(options), message);
  const emitter = new Emitter({ url, key });
  assert.throws(() => emitter.emit("connect"), /reserved/);
  assert.throws(() => emitter.emit("news", () => {}), /no acks/);
  assert.throws(() => emitter.session({}), /at least one key/);
});
