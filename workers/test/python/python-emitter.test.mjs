// The emitters of the Python package: at a node, and at servers that fail as nodes can.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { test } from "node:test";
import { ask, connect, next } from "../lib/clients.mjs";
import { PUSH_KEY, runJob, startPushCluster } from "./push.mjs";
import { record } from "./servers.mjs";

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
    const [status, output] = await runJob(t, code, { ...env, ...more });
    // A job that lasts for 5 s says that it is no worker, and a worker names its first link.
    const notes = /^(this process has FLOTILLA_URL, but|Flotilla: linked to the node) .*\n/gm;
    assert.deepEqual([status, output.replace(notes, "")], [0, ""]);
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
for empty in [], frozenset(), {}.keys():
    emitter.emit("nobody", to=empty)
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

  await t.test("batch() keeps the order, and a refused call does not affect the others", async (t) => {
    const code = `
import asyncio, os
import flotilla_socketio as socketio
from flotilla_socketio.flask import SocketIO
from flotilla_worker.emitter.push import PushClient
ann, requests, call = os.environ["ANN"], [], PushClient.call
PushClient.call = lambda *args: (requests.append(args[1]), call(*args))[1]
for job in socketio.Emitter(), socketio.RedisManager("redis://", write_only=True), SocketIO(message_queue="redis://"):
    with job.batch(), job.batch():
        for number in range(1500):
            job.emit("n", number, to=ann)
async def main():
    manager = socketio.AsyncRedisManager("redis://", write_only=True)
    async with manager.batch():
        for number in range(1500):
            await manager.emit("n", number, to=ann)
asyncio.run(main())
assert requests == ["batch"] * 8, requests
emitter = socketio.Emitter()
try:
    with emitter.batch():
        emitter.enter_room(os.environ["BOB"], "/", "late")
        emitter.emit("lost", session={"team": 7}, namespace="no slash")
        emitter.emit("kept", to="late")
        1 / 0
except socketio.PushError as error:
    assert "1 of the last 3" in error.__notes__[0] and error.happened == "unknown"
    emitter.emit("end")`;
    const numbers = Array.from({ length: 6000 }, (_, index) => ["n", index % 1500]);
    assert.deepEqual(await eventsOf(t, code), [numbers, [["kept"]]]);
  });

  await t.test("a hint of the node becomes one warning", async (t) => {
    const code = `
from flotilla_worker import Emitter
emitter = Emitter()
for team in "7", "8":
    emitter.emit("nobody", session={"team": team})`;
    const [status, output] = await runJob(t, code, env);
    assert.equal(status, 0);
    assert.match(output, /^the node reports a problem with an Emitter call: .*"7" does not match 7.*\n$/);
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

  await t.test(
    "a job emits long text, pictures, and to many rooms, and each client gets the packet once",
    async (t) => {
      const code = `
import os
from flotilla_worker import Emitter
emitter, ann, bob = Emitter(timeout=120), os.environ["ANN"], os.environ["BOB"]
emitter.emit("text", "я" * 100_000, to=ann)
emitter.emit("picture", bytes(400_000), to=ann)
for room in 0, 1499:
    emitter.enter_room(ann, "/", room)
emitter.emit("followers", to=[*range(1500), bob])
emitter.emit("others", skip_sid=[*range(1500)])
emitter.emit("end")`;
      assert.deepEqual(await eventsOf(t, code), [
        [["text", "я".repeat(100_000)], ["picture", Buffer.alloc(400_000)], ["followers"]],
        [["followers"], ["others"]],
      ]);
    },
  );

  await t.test("each manager of a job reaches the clients, or says that it does not", async (t) => {
    const code = `
import asyncio, logging, os
import socketio as original
import flotilla_socketio as socketio
warnings = []
logging.getLogger("flotilla_socketio").addFilter(lambda record: warnings.append(record.getMessage()))

class Prefixed(socketio.RedisManager):
    def __init__(self):
        super().__init__("redis://queue", write_only=True)
    def emit(self, event, data, **options):
        super().emit(f"shop:{event}", data, **options)
    def _publish(self, message):
        pass
class Async(socketio.AsyncRedisManager):
    pass
class Foreign(original.PubSubManager):
    def _publish(self, message):
        pass

Prefixed().enter_room(os.environ["ANN"], "/", "shop")
Prefixed().emit("paid", 1, room="shop")
asyncio.run(Async("redis://queue", write_only=True).emit("async", 2, room="shop"))
socketio.RedisManager("redis://queue").emit("not write-only", 3, room="shop")
assert not warnings, warnings
for lost in lambda: Foreign(write_only=True).emit("lost", 4), lambda: Prefixed()._publish({}):
    try:
        lost()
    except socketio.ConfigurationError as error:
        assert "publishes to a queue" in str(error)
    else:
        raise AssertionError("the call has not failed")
Prefixed().close_room("shop")
socketio.Emitter().emit("end")`;
    const events = [
      ["shop:paid", 1],
      ["async", 2],
      ["not write-only", 3],
    ];
    assert.deepEqual(await eventsOf(t, code, { FLOTILLA_URL: node.workersUrl }), [events, []]);
  });

  await t.test("the test clients of Flask stay in their process", async (t) => {
    const code = `
import logging
import flask
from flotilla_socketio import Emitter
from flotilla_socketio.flask import SocketIO, join_room
logging.getLogger("flotilla_socketio").setLevel(logging.ERROR)

def create(is_testing):
    app = flask.Flask("tests")
    app.testing = is_testing
    io = SocketIO(app, async_mode="threading")
    io.on_event("reset", lambda: (join_room("staff"), io.emit("to staff", to="staff"), io.emit("to all")))
    app.get("/login", endpoint="login")(lambda: "in")
    app.get("/news", endpoint="news")(lambda: io.emit("from a view") or "sent")
    return app, io

app, io = create(False)
browser = app.test_client()
assert browser.get("/login").text == "in"
client = io.test_client(app, flask_test_client=browser)
client.emit("reset")
assert browser.get("/news").text == "sent"
assert [event["name"] for event in client.get_received()] == ["to staff", "to all", "from a view"]

app, io = create(True)
assert app.test_client().get("/news").text == "sent"

app, io = create(False)
io.server.start()
try:
    io.test_client(app)
except RuntimeError as error:
    assert "FLOTILLA_URL" in str(error)
    Emitter().emit("end")`;
    const worker = { FLOTILLA_URL: node.workersUrl, FLOTILLA_KEY: cluster.key };
    assert.deepEqual(await eventsOf(t, code, worker), [[], []]);
  });

  await t.test("a job counts recipients, and emits once for its own idempotency key, also in a batch", async (t) => {
    const code = `
import asyncio
from flotilla_worker import AsyncEmitter, Emitter
def notify(emitter, team):
    return emitter.emit("paid", session={"team": team}, count=True, idempotency_key=f"paid-{team}")
async def main():
    emitter = AsyncEmitter()
    async with emitter.batch():
        await emitter.emit("first")
        assert await notify(emitter, 7) == 1
        await emitter.emit("last")
asyncio.run(main())
assert (notify(Emitter(), 7), notify(Emitter(), 9)) == (None, 0)
Emitter().emit("end")`;
    assert.deepEqual(await eventsOf(t, code), [
      [["first"], ["paid"], ["last"]],
      [["first"], ["last"]],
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
    lambda: Emitter().emit("a", "x" * 30_000_000),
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
      /^ValueError Select the sockets/,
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
  const noKeys = refusal(400, "NotReplicated");
  const [output, requests] = await emitAgainst(t, [noKeys, refusal(503, "Draining"), hangUp]);
  assert.deepEqual([output, ...requests.map(({ key }) => Boolean(key))], ["Unreachable unknown", true, false, false]);
});
