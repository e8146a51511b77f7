// Python workers stream tokens, follow slow clients, and keep nothing for sockets that they have lost.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { ask, connect as connectClient, next } from "../lib/clients.mjs";
import { Cluster, path, startCluster, until, untilWorkers } from "../lib/cluster.mjs";
import { scriptedNode } from "../lib/scripted.mjs";
import { runJob } from "./push.mjs";
import { record } from "./servers.mjs";

const APP = path("test/apps/streams.py");
const DIRECT = 16;
const CONNECTION = { url: "/", headers: {}, address: "127.0.0.1", port: 0, secure: false, protocol: 4, remote: true };

const connect = (s, auth = {}) => ["connect", s, s, `s${s}`, "/", 1, auth, { ...CONNECTION, id: `c${s}` }, [], {}];
const event = (socket, ack, ...args) => ["event", socket, args, 0, ack];
const isEmit = ([kind]) => kind === "send" || kind === "emit";
/** The arguments and the flags of each emit so far. An emit to a socket's guests repeats one to the socket. */
const emitsOf = (link) =>
  link.frames
    .filter((frame) => isEmit(frame) && !String(frame[2]).startsWith("flotilla:room:"))
    .map((frame) => (frame[0] === "send" ? [frame[2], frame[4]] : [frame[4], frame[6]]));
const hasAck = (link, ack) => link.frames.find((frame) => frame[0] === "ack" && frame[4] === ack);
const ackOf = async (link, ack) => (await until(`the ack ${ack}`, () => hasAck(link, ack)))[2][0];

async function start(t, MODE) {
  const [cluster, node] = [new Cluster(), await scriptedNode(t)];
  t.after(() => cluster.stop());
  const libraries = MODE === "eventlet" ? { PYTHONPATH: `${path("python")}:${path(".venv/launchers")}` } : {};
  const worker = cluster.spawn(APP, [node], { MODE, FLOTILLA_WORKER_DRAIN_TIMEOUT: "100", ...libraries });
  const count = (pattern) => worker.output.match(new RegExp(pattern, "gm"))?.length ?? 0;
  let link;
  let sockets = 0;
  /** Ends the last link. Resolves to the next one, with the numbers of two new sockets. */
  async function relink() {
    link?.ws.terminate();
    const numbers = [sockets + 1, sockets + 2];
    sockets += 2;
    link = await node.link({}, ...numbers.map((number) => connect(number)));
    await until("two verdicts", () => link.frames.filter(([kind]) => kind === "accept").length === 2);
    return [link, ...numbers];
  }
  return { worker, relink, count, says: (pattern) => worker.until(pattern, () => count(pattern) > 0) };
}

describe("with a scripted node", { concurrency: 3 }, () => {
  for (const MODE of ["worker", "asgi", "threading", "gevent", "eventlet", "flask"]) {
    test(MODE, { concurrency: 1 }, async (t) => {
      const { worker, relink, count, says } = await start(t, MODE);
      const check = (name, applies, work) => applies && t.test(name, work);
      const isSocketio = MODE !== "worker";

      await check("a synchronous iterator streams, and all clients are served meanwhile", isSocketio, async () => {
        const [link, reader, other] = await relink();
        link.send(event(reader, 1, "tokens", null));
        await until("a token", () => emitsOf(link).length > 0);
        link.send(event(other, 2, "stop"));
        await ackOf(link, 2);
        assert.equal(hasAck(link, 1), undefined);
        link.send(event(reader, 3, "stop"));
        await ackOf(link, 1);
        const tokens = emitsOf(link).map(([[, token]]) => token);
        assert.deepEqual(tokens, [...tokens.keys()]);
        assert.equal(count("without yielding"), 0);
      });

      await check("one overdue emit does not reorder a client's events", MODE === "asgi", async () => {
        const [link, reader] = await relink();
        link.send(event(reader, 1, "tokens", 2), event(reader, 2, "stop"));
        assert.deepEqual([(await link.take("ack"))[4], (await link.take("ack"))[4]], [1, 2]);
      });

      await check("an emit that cannot suspend warns once, and its event stays one message", !isSocketio, async () => {
        const [link, reader] = await relink();
        const messages = [];
        link.ws.on("message", (text) => messages.push(JSON.parse(text).slice(1)));
        const tokens = 20;
        link.send(event(reader, 1, "tokens", tokens));
        await ackOf(link, 1);
        assert.equal(messages.find((frames) => frames.some(isEmit)).filter(isEmit).length, tokens);
        await says("without yielding.*await socket.drain");
        assert.equal(count("without yielding"), 1);
      });

      await t.test("direct marks only its own emit", async () => {
        const [link, reader] = await relink();
        link.send(event(reader, 1, "answer"));
        await ackOf(link, 1);
        const flags = emitsOf(link).map(([, flags]) => flags);
        assert.deepEqual(flags, [DIRECT, DIRECT, 0]);
      });

      await t.test("drain waits for an empty outbox after its own emits, and then ends the watch", async () => {
        const [link, reader] = await relink();
        link.send(event(reader, 1, "download", 1, 10));
        const [, , mark] = await link.take("watch_outbox");
        const early = [
          ["outbox", reader, mark - 1, 0, 0, true],
          ["outbox", reader, mark, 1, 10, true],
        ];
        link.send(...early, event(reader, 2, "stop"));
        await ackOf(link, 2);
        assert.equal(hasAck(link, 1), undefined);
        link.send(["outbox", reader, mark, 0, 0, true]);
        assert.equal(await ackOf(link, 1), true);
        assert.deepEqual(await link.take("watch_outbox"), ["watch_outbox", reader, 0]);
      });

      await t.test("drain ends with the connection, the socket or its timeout", async () => {
        const [link, reader, other] = await relink();
        link.send(event(reader, 1, "download", 2, 10));
        link.send(["outbox", reader, (await link.take("watch_outbox"))[2], 0, 0, false]);
        assert.equal(await ackOf(link, 1), false);
        link.frames.length = 0;
        link.send(event(other, 2, "download", 2, 10));
        await link.take("watch_outbox");
        link.send(["disconnected", other, "transport close"]);
        assert.equal(await ackOf(link, 2), false);
        await says(`^disconnect s${other} transport close$`);
        if (!isSocketio) return;
        link.send(event(reader, 3, "download", 2, 10, 0.01));
        assert.equal(await ackOf(link, 3), "timeout");
      });

      await check("a look at the sockets of python-engineio warns", isSocketio, async () => {
        const [link, reader] = await relink();
        assert.equal(count("sio.eio has no sockets"), 0);
        link.send(event(reader, 1, "queue"));
        await says("sio.eio has no sockets.*sio.drain");
      });

      await check("no callback stays for an ack that was given up, or never asked for", isSocketio, async () => {
        const [link, reader] = await relink();
        link.send(event(reader, 1, "ask", 1), event(reader, 2, "ask", 200_000));
        await Promise.all([ackOf(link, 1), ackOf(link, 2)]);
        link.send(event(reader, 3, "callbacks"));
        assert.equal(await ackOf(link, 3), 2);
        const asks = link.frames.filter(isEmit).map((frame) => frame[frame[0] === "send" ? 5 : 7]);
        link.send(...asks.map((ask) => ["answered", ask, false]), event(reader, 4, "callbacks"));
        assert.equal(await ackOf(link, 4), 0);
        assert.equal(count("called back"), 0);
      });

      for (const end of ["broken", "released"]) {
        await t.test(`a ${end} link runs the disconnect handler without effects`, async () => {
          const [link, ...numbers] = await relink();
          if (isSocketio && end === "broken") {
            numbers.push(1000 + numbers[0]);
            // The handler waits for the end of the link, or for the first socket of the next one.
            link.send(connect(numbers[2], { waits: `s${numbers[1] + 1}` }).with(5, 0));
            await says(`^connect s${numbers[2]}$`);
          }
          if (end === "released") {
            link.send(["stopping"]);
            await until("the end of the link", () => link.ws.readyState === link.ws.CLOSED);
          }
          const [later, other] = await relink();
          for (const number of numbers) await says(`^disconnect s${number} handover$`);
          later.send(event(other, 1, "stop"));
          await ackOf(later, 1);
          for (const number of numbers) assert.equal(count(`^disconnect s${number} `), 1);
          const effects = [...link.frames, ...later.frames].filter(([kind]) => /^(emit|send|sockets_)/.test(kind));
          assert.deepEqual(effects, []);
        });
      }

      await t.test(
        "a worker that stops runs no disconnect handler, and exits also in the middle of a stream",
        async () => {
          assert.equal(count("^Traceback"), 0, worker.output);
          const [link, ...numbers] = await relink();
          if (MODE === "asgi") {
            link.send(event(numbers[0], 1, "tokens", null));
            await until("a token", () => emitsOf(link).length > 0);
          }
          await worker.stop("SIGTERM");
          assert.equal(count(`^disconnect s(${numbers.join("|")}) `), 0);
        },
      );
    });
  }
});

test("session writes that return to an earlier value do not stay, and hide no change from elsewhere", async (t) => {
  const code = `
from flotilla_worker.data import session
from flotilla_worker.data.session import SessionCopy

def kept(copy):
    return sum(map(len, copy._unconfirmed.values()))

def work(copy, state="busy"):
    copy.write({"state": state}, [])
    copy.write({"state": "idle"}, [])

copy = SessionCopy({"state": "idle"})
for job in range(100):
    work(copy, f"job {job}")
    copy.report({"state": "idle"})
assert kept(copy) == 0
copy.report({"state": "job 7"})
assert copy.values == {"state": "job 7"}

# The report of a later write of another key confirms the earlier writes, but no later one.
copy = SessionCopy({"state": "idle"})
work(copy)
copy.write({"jobs": 1}, [])
copy.write({"state": "busy"}, [])
copy.report({"state": "idle", "jobs": 1})
assert (kept(copy), copy.values) == (1, {"state": "busy", "jobs": 1})

# One report for many jobs, and a copy that several sockets share.
for has_one_socket in (True, False):
    copy = SessionCopy({"state": "idle"})
    for _ in range(1000):
        work(copy)
    copy.report({"state": "idle"}, has_one_socket)
    assert kept(copy) <= session.MAX_REPEATED_WRITES

# Different values all stay, because the report of any of them must not undo the last one.
copy = SessionCopy({})
for number in range(1000):
    copy.write({"number": number}, [])
copy.report({"number": 1})
assert copy.values == {"number": 999}
later = session.time.monotonic() + session.CONFIRM_SECONDS + 1
session.time.monotonic = lambda: later
copy.write({"number": 1000}, [])
assert kept(copy) == 1`;
  const [exit, output] = await runJob(t, code, {});
  assert.equal(exit, 0, output);
});

test("a task that a handler starts at a handover does not lose its effects for ever", async (t) => {
  const code = `
import contextvars
from flotilla_worker.sockets import dropped_effects
from flotilla_worker.sockets.dropped_effects import TASK_SECONDS, dropping_effects, drops_effects

with dropping_effects():
    task = contextvars.copy_context()
assert task.run(drops_effects) and not drops_effects()
later = dropped_effects.time.monotonic() + TASK_SECONDS
dropped_effects.time.monotonic = lambda: later
assert not task.run(drops_effects)`;
  const [exit, output] = await runJob(t, code, {});
  assert.equal(exit, 0, output);
  assert.match(output, /had its effects dropped for 60 s/);
});

test("on three nodes", async (t) => {
  const cluster = await startCluster(t, 3, {
    "push.address": "127.0.0.1:0",
    "outbox.max_bytes": "1MiB",
    "namespaces./.recovery.max_age": "2m",
    "namespaces./direct.delivery": "direct",
  });
  const [first, second, third] = cluster.nodes;
  cluster.spawn(APP, [first], { MODE: "asgi" });
  await untilWorkers(cluster.nodes, 1);

  await t.test("a polling client of another node gets more than its outbox holds", async (t) => {
    const client = await connectClient(t, second.url, { transports: ["polling"] });
    const parts = [];
    client.on("part", (number) => parts.push(number));
    assert.equal(await ask(client, "download", 6, 400_000), true);
    assert.deepEqual(parts, [0, 1, 2, 3, 4, 5]);
  });

  await t.test("direct tokens have no offset, and the answer has one and comes last", async (t) => {
    const client = await connectClient(t, second.url);
    const events = record(client);
    await ask(client, "answer");
    const types = events.map(([name, ...args]) => [name, ...args.map((value) => typeof value)]);
    const emitted = types.filter(([name]) => name !== "left");
    assert.deepEqual(emitted, [
      ["token", "number"],
      ["token", "number"],
      ["answer", "string"],
    ]);
  });

  await t.test("in a direct namespace, an emit of another node sees a confirmed join", async (t) => {
    const client = await connectClient(t, `${second.url}/direct`);
    for (let number = 0; number < 10; number += 1) {
      client.emit("join", `room ${number}`, `http://${third.addresses.push}`);
      assert.equal(await next(client, "joined"), `room ${number}`);
    }
  });
});
