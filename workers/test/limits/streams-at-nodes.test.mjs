// The node's side of streams: bursts, the features direct and outbox, and acks that clients ignore.

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect, open } from "../lib/clients.mjs";
import { startCluster, until, untilWorkers, within } from "../lib/cluster.mjs";
import { newAsk, rawWorker } from "../lib/raw-worker.mjs";
import { isStopped } from "../lib/usage.mjs";

const SETTINGS = {
  "engine.ping_interval": "1h",
  "gateway.prefer_own_workers": true,
  "namespaces./direct.delivery": "direct",
  "namespaces./kept.recovery.max_age": "2m",
};
const DIRECT = 16;
const LARGE = "x".repeat(1_000_000);
const MAX_AWAITED_ACKS = 200_000;

const range = (count) => Array.from({ length: count }, (_, index) => index);

function send(client, text, { flags = 0, ask = 0, padding = "", event = "note" } = {}) {
  return ["send", client.number, [event, text, padding], 0, flags, ask, 0];
}

function broadcast(client, room, text, flags = 0) {
  return ["emit", client.nsp, [room], [], ["note", text], 0, flags, 0, 0];
}

/** Connects a client that acks each note. `heard` has its notes, and `number` is its socket's. */
async function clientOf(t, worker, node, namespace = "/", transport = "websocket") {
  const client = await connect(t, node.url + namespace, { transports: [transport] });
  client.heard = [];
  client.on("note", (text, ...rest) => {
    client.heard.push(text);
    if (typeof rest.at(-1) === "function") rest.at(-1)(text);
  });
  client.number = worker.sockets.get(client.id);
  await worker.take("connected", client.number);
  return client;
}

async function assertHeard(client, expected) {
  await until(
    `${expected.length} notes`,
    () => client.heard.length >= expected.length,
    () => client.heard,
  );
  assert.deepEqual(client.heard.splice(0), expected);
}

/** Lets the client ask, and resolves to the frame of the ack. The client notes the ack like a note. */
async function ackFrame(worker, client) {
  client.emit("question", (text) => client.heard.push(text));
  const [, , , , ack] = await worker.take("event", client.number);
  return ["ack", client.number, ["ack"], 0, ack];
}

/** Resolves to the next report of the client's outbox that `isWanted` accepts. */
async function report(worker, client, isWanted) {
  for (;;) {
    const [, , mark, packets, bytes, isOpen] = await worker.take("outbox", client.number);
    if (isWanted({ mark, packets, bytes, isOpen })) return { mark, packets, bytes, isOpen };
  }
}

/** Stops reading, and returns a function that continues. */
function stall({ io: { engine } }) {
  if (engine.transport.name === "websocket") {
    engine.transport.ws.pause();
    return () => engine.transport.ws.resume();
  }
  let isHeld = false;
  engine.transport._poll = () => (isHeld = true);
  return () => {
    delete engine.transport._poll;
    // The last poll may still be open, and a second one would close the connection.
    if (isHeld) engine.transport._poll();
  };
}

/** Sends parts until the outbox stays full, and resolves to their number, which is also the last mark. */
async function fillOutbox(worker, client, flags) {
  for (let mark = 1; ; mark += 1) {
    assert.ok(mark < 50, "the system's buffers hold less");
    worker.send(send(client, mark, { flags, padding: LARGE }), ["watch_outbox", client.number, mark]);
    const { packets } = await report(worker, client, (it) => it.mark === mark);
    // The client has not taken the previous part either.
    if (packets >= 3) return mark;
  }
}

test("a worker with clients at two nodes", async (t) => {
  const cluster = await startCluster(t, 3, SETTINGS);
  const [own, other, third] = cluster.nodes;
  const worker = await rawWorker(t, cluster, own);
  await untilWorkers(cluster.nodes, 1);

  for (const [place, node] of Object.entries({ own, other })) {
    await t.test(`gets 3,000 acks of a client at the ${place} node`, async (t) => {
      const client = await clientOf(t, worker, node);
      const asks = range(3000).map(newAsk);
      worker.send(...asks.map((ask) => send(client, ask, { ask })));
      const ends = () => worker.frames.filter(([kind]) => kind === "answered");
      await until(
        "all ends",
        () => ends().length === asks.length,
        () => ends().length,
      );
      assert.ok(ends().every(([, , isComplete]) => isComplete));
      assert.equal(worker.frames.splice(0).filter(([kind]) => kind === "answer").length, asks.length);
    });

    for (const [transport, namespace, flags] of [
      ["websocket", "/", 0],
      ["websocket", "/direct", 0],
      ["polling", "/", DIRECT],
    ]) {
      await t.test(`follows a slow client at the ${place} node: ${transport}, ${namespace}`, async (t) => {
        const client = await clientOf(t, worker, node, namespace, transport);
        const resume = stall(client);
        const parts = await fillOutbox(worker, client, flags);
        resume();
        const drained = await report(worker, client, ({ packets }) => packets === 0);
        assert.deepEqual(drained, { mark: parts, packets: 0, bytes: 0, isOpen: true });
        await assertHeard(client, range(parts + 1).slice(1));

        worker.send(broadcast(client, client.id, "without a mark"));
        await report(worker, client, ({ packets }) => packets === 0);
        client.io.engine.close();
        await report(worker, client, ({ isOpen }) => !isOpen);
      });
    }

    for (const namespace of ["/", "/direct"]) {
      await t.test(`gets a report behind its earlier emits, at the ${place} node in ${namespace}`, async (t) => {
        const client = await clientOf(t, worker, node, namespace, "polling");
        stall(client);
        worker.send(send(client, "ends the last poll"));
        await assertHeard(client, ["ends the last poll"]);
        // That packet still counts if it was there before its poll.
        worker.send(["watch_outbox", client.number, 1]);
        const before = (await report(worker, client, ({ mark }) => mark === 1)).packets;
        const emits = [send(client, 1), broadcast(client, client.id, 2), send(client, 3, { flags: DIRECT })];
        for (const [index, emit] of emits.entries()) {
          worker.send(emit, ["watch_outbox", client.number, index + 2]);
          const { packets } = await report(worker, client, ({ mark }) => mark === index + 2);
          assert.equal(packets, before + index + 1);
        }
      });
    }

    await t.test(`keeps its order between both deliveries for a client at the ${place} node`, async (t) => {
      const client = await clientOf(t, worker, node, "/kept");
      const room = `chat ${place}`;
      const direct = (text, padding) => send(client, text, { flags: DIRECT, padding });
      const join = newAsk();
      worker.send(["join", client.number, [room], join]);
      await worker.answered(join);
      worker.send(
        send(client, 1),
        direct(2),
        broadcast(client, room, 3),
        direct(4),
        send(client, 5),
        broadcast(client, room, 6, DIRECT),
        direct(7, LARGE),
        send(client, 8),
      );
      await assertHeard(client, [1, 2, 3, 4, 5, 6, 7, 8]);
      const unrelated = broadcast(client, "nobody", 0);
      worker.send(unrelated, await ackFrame(worker, client), direct("token"));
      await assertHeard(client, ["ack", "token"]);
      worker.send(direct("token", LARGE), unrelated, await ackFrame(worker, client));
      await assertHeard(client, ["token", "ack"]);
    });
  }

  await t.test("gets the acks of 200 emits to a socket that is still connecting", async (t) => {
    const asks = range(200).map(newAsk);
    const { onConnect } = worker;
    t.after(() => (worker.onConnect = onConnect));
    worker.onConnect = (number) => [...asks.map((ask) => send({ number }, ask, { ask })), ["accept", number]];
    const client = open(t, own.url);
    client.on("note", (text, _padding, ack) => ack(text));
    for (const ask of asks) assert.deepEqual(await worker.answered(ask), { complete: true, answers: [ask], codes: [] });
  });

  await t.test("needs no commit for direct emits, or for the ack of a join with direct delivery", async (t) => {
    const streamed = await clientOf(t, worker, own);
    const bystander = await clientOf(t, worker, own);
    const joiner = await clientOf(t, worker, own, "/direct");
    worker.send(send(streamed, "first", { flags: DIRECT }));
    await assertHeard(streamed, ["first"]);
    const ack = await ackFrame(worker, joiner);
    const join = newAsk();

    const peers = [other, third];
    const resume = () => peers.forEach((node) => node.child.kill("SIGCONT"));
    t.after(resume);
    for (const node of peers) node.child.kill("SIGSTOP");
    await until("stopped nodes", () => peers.every(isStopped));
    worker.send(["join", joiner.number, ["deck"], join], ack, broadcast(joiner, "deck", "to the room"));
    await assertHeard(joiner, ["ack", "to the room"]);
    worker.send(send(bystander, "logged"), send(streamed, "token", { flags: DIRECT }));
    await assertHeard(streamed, ["token"]);
    assert.deepEqual([bystander.heard, worker.has("answered", join)], [[], false]);
    resume();
    await assertHeard(bystander, ["logged"]);
    assert.equal((await worker.answered(join)).complete, true);
  });

  await t.test("still follows a slow client after it has handed the client over", async (t) => {
    const client = await clientOf(t, worker, other);
    const resume = stall(client);
    const parts = await fillOutbox(worker, client, 0);
    await worker.release();
    resume();
    const drained = await report(worker, client, ({ mark, packets }) => mark === parts && packets === 0);
    assert.equal(drained.isOpen, true);
  });
});

test("ignored acks are given up, and other clients notice nothing", async (t) => {
  const cluster = await startCluster(t, 1, { "engine.ping_interval": "1h" });
  const [node] = cluster.nodes;
  const worker = await rawWorker(t, cluster, node);
  const silent = await clientOf(t, worker, node);
  const thinking = await clientOf(t, worker, node);
  // Without a listener for the messages of its connection, the client does not even parse them.
  silent.io.engine.transport.ws.onmessage = null;

  const dialog = newAsk();
  const asked = new Promise((resolve) => thinking.once("dialog", (_text, _padding, ack) => resolve(ack)));
  worker.send(send(thinking, "sure?", { ask: dialog, event: "dialog" }));
  const confirm = await within("the dialog", asked);
  const ignored = range(MAX_AWAITED_ACKS).map(newAsk);
  for (let start = 0; start < ignored.length; start += 1000) {
    worker.send(...ignored.slice(start, start + 1000).map((ask) => send(silent, 0, { ask })));
    if (start % 20_000 > 0) continue;
    // On a busy machine, a single wait would be too short for all these emits.
    const mark = newAsk();
    worker.send(["fetch", "/", [], [], mark]);
    await worker.take("sockets", mark);
  }

  assert.deepEqual(await worker.answered(ignored[0]), { complete: false, answers: [], codes: [] });
  assert.equal((await worker.take("warning"))[2], "AcksGivenUp");
  assert.equal(await node.metric("flotilla_acks_given_up_total"), 2000);
  await node.until("the log line", () => node.output.includes("acks that a worker's clients have not sent"));
  const hasWarning = async () => (await node.status()).warnings.some((text) => text.includes("worker_acks"));
  await node.until("the warning of status", hasWarning);

  const [question, fetch] = [newAsk(), newAsk()];
  worker.send(send(thinking, "still there?", { ask: question }), ["fetch", "/", [], [], fetch]);
  assert.deepEqual((await worker.answered(question)).answers, ["still there?"]);
  const [, , sockets, isComplete] = await worker.take("sockets", fetch);
  assert.deepEqual([sockets.length, isComplete], [2, true]);
  confirm("yes");
  assert.deepEqual(await worker.answered(dialog), { complete: true, answers: ["yes"], codes: [] });
});
