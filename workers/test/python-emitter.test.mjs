// The emitters of the Python package: at a node, and at servers that fail as nodes can.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { test } from "node:test";
import { ask, connect, next } from "./lib/clients.mjs";
import { PUSH_KEY, runJob, startPushCluster } from "./python/push.mjs";
import { record } from "./python/servers.mjs";

test("jobs reach clients through the HTTP API", async (t) => {
  const cluster = await startPushCluster(t, 1);
  const [node] = cluster.nodes;
  await cluster.worker("counter.py");
  const [ann, bob] = await Promise.all([7, 8].map((team) => connect(t, node.url, { auth: { team } })));
  const records = [ann, bob].map(record);
  const env = { FLOTILLA_PUSH_URL: node.pushUrl, FLOTILLA_PUSH_KEY: PUSH_KEY, ANN: ann.id, BOB: bob.id };

  /** Runs a job whose last emit is "end". Resolves to the events of both clients before that. */
  async function eventsOf(t, code, more) {
    const ends = [ann, bob].map((client) => next(client, "end"));
    assert.deepEqual(await runJob(t, code, { ...env, ...more }), [0, ""]);
    await Promise.all(ends);
    return records.map((events) => events.splice(0).slice(0, -1));
  }

  await t.test("Emitter has the methods of a write-only manager, and filters", async (t) => {
    const code = `
import os
from flotilla_worker import Emitter
emitter, ann, bob = Emitter("redis://queue", write_only=True), os.environ["ANN"], os.environ["BOB"]
emitter.emit("one", (1, {"file": b"ab"}), room=ann)
emitter.emit("others", "é", skip_sid=ann)
emitter.emit("team", session={"team": 7})
emitter.emit("nobody", to=[])
emitter.enter_room(ann, "/", 5)
emitter.enter_room(None, "/", 5, session={"team": 8})
emitter.leave_room(ann, "/", 5)
emitter.emit("five", to=5)
emitter.close_room(5)
emitter.emit("closed", to=5)
emitter.emit("end")`;
    assert.deepEqual(await eventsOf(t, code), [
      [["one", 1, { file: Buffer.from("ab") }], ["team"]],
      [["others", "é"], ["five"]],
    ]);
  });

  await t.test("a hint of the node becomes one warning", async (t) => {
    const code = `
from flotilla_worker import Emitter
emitter = Emitter()
for team in "7", "8":
    emitter.emit("nobody", session={"team": team})`;
    const [status, output] = await runJob(t, code, env);
    assert.equal(status, 0);
    assert.match(output, /^the node reports for a call of an Emitter: .*"7" does not match 7.*\n$/);
  });

  await t.test("jobs of python-socketio and Flask-SocketIO change one import", async (t) => {
    const code = `
import asyncio
import flask
import flotilla_socketio as socketio
from flotilla_socketio.flask import SocketIO
socketio.RedisManager("redis://queue", write_only=True).emit("manager", 1)
asyncio.run(socketio.AsyncRedisManager("redis://queue", write_only=True).emit("async", 2, session={"team": 8}))
SocketIO(message_queue="redis://queue").emit("flask", 3, session={"team": 7})
SocketIO(flask.Flask("job"), async_mode="threading").emit("end")`;
    assert.deepEqual(await eventsOf(t, code, { FLOTILLA_URL: node.workersUrl }), [
      [
        ["manager", 1],
        ["flask", 3],
      ],
      [
        ["manager", 1],
        ["async", 2],
      ],
    ]);
  });

  await t.test("errors name their cause and their fix", async (t) => {
    const code = `
from flotilla_worker import Emitter
for attempt in (
    lambda: Emitter(key="not-the-key-of-the-cluster").emit("a"),
    lambda: Emitter("ws://node").emit("a"),
    lambda: Emitter().emit("a", session={}),
    lambda: Emitter().disconnect(),
    lambda: Emitter().emit("a", "x" * 2_000_000),
):
    try:
        attempt()
    except Exception as error:
        print(type(error).__name__, error)`;
    const [, output] = await runJob(t, code, env);
    const lines = [
      /^PushError BadKey.*FLOTILLA_PUSH_KEY/,
      /^ConfigurationError.*FLOTILLA_PUSH_URL/,
      /^ValueError session is empty/,
      /^ValueError Name the sockets/,
      /^PushError TooLarge/,
    ];
    lines.forEach((line, i) => assert.match(output.split("\n")[i], line));
    assert.doesNotMatch(output, /not-the-key/);
  });

  await t.test("Emitter disconnects by filter", async (t) => {
    const job = runJob(t, 'import flotilla_worker; flotilla_worker.Emitter().disconnect(session={"team": 8})', env);
    assert.deepEqual(await Promise.all([next(bob, "disconnect"), job]), ["io server disconnect", [0, ""]]);
    assert.equal(await ask(ann, "echo", 1), 1);
  });
});

const refusal =
  (status, code, happened = "no") =>
  (response) =>
    response.writeHead(status).end(JSON.stringify({ error: { code, message: "refused", happened } }));
const hangUp = (response) => response.destroy();
const succeed = (response) => response.end("{}");

/** Two servers give `answers` in turn to one emit. Resolves to the output of the job, and the requests. */
async function emitAgainst(t, answers) {
  const requests = [];
  const urls = [];
  for (const index of [0, 1]) {
    const server = createServer(async (request, response) => {
      requests.push({ server: index, key: request.headers["idempotency-key"], body: await json(request) });
      answers[requests.length - 1](response);
    }).listen(0, "127.0.0.1");
    t.after(() => server.close());
    await once(server, "listening");
    urls.push(`http://127.0.0.1:${server.address().port}`);
  }
  const code = `
from flotilla_worker import Emitter, PushError
try:
    Emitter(timeout=35).emit("paid", 81, to="user:7")
except PushError as error:
    print(error.code, error.happened, end="")`;
  const [, output] = await runJob(t, code, { FLOTILLA_PUSH_URL: urls.join(), FLOTILLA_PUSH_KEY: PUSH_KEY });
  assert.equal(requests.length, answers.length, output);
  return [output, requests];
}

test("a call is repeated with its key at the other node, until it succeeds", async (t) => {
  const failures = [hangUp, refusal(429, "Overloaded"), refusal(503, "NoQuorum"), refusal(504, "Timeout", "unknown")];
  const [output, requests] = await emitAgainst(t, [...failures, succeed]);
  const [first] = requests;
  assert.equal(output, "");
  assert.ok(first.key);
  requests.forEach((request, i) => assert.deepEqual(request, { ...first, server: (first.server + i) % 2 }));
});

test("a refusal after an attempt with an unknown outcome says that the outcome is unknown", async (t) => {
  const [output] = await emitAgainst(t, [hangUp, refusal(403, "Forbidden")]);
  assert.equal(output, "Forbidden unknown");
});

test("a call that the cluster takes only without a key is not repeated if it may have happened", async (t) => {
  for (const noKeys of [refusal(400, "NotReplicated"), refusal(503, "Upgrading")]) {
    const [output, requests] = await emitAgainst(t, [noKeys, refusal(503, "Draining"), hangUp]);
    assert.deepEqual([output, ...requests.map(({ key }) => Boolean(key))], ["Unreachable unknown", true, false, false]);
  }
});
