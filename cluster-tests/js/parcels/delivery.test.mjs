// Parcels change nothing that a client or a caller can see.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { after, test } from "node:test";
import { NEWEST_RELEASE, releasedProgram } from "../../../workers/test/lib/releases.mjs";
import { connectAll, fence, unique } from "../lib/client.mjs";
import { KEY, ok } from "../push/push.mjs";
import { counted, heardBy, membersOf, message, namesIn, packed, range, start, withParcels } from "./parcels.mjs";

const INDEXED = { "session.index": "username" };
const { nodes } = await start({ after }, [INDEXED, INDEXED, INDEXED, { ...INDEXED, "raft.parcel_bytes": 0 }, {}], {
  apps: "relay",
  "push.address": "127.0.0.1:0",
  "push.keys": KEY,
  "namespaces./recoverable.recovery.max_age": "2m",
});
const [, sender, , switchedOff, withoutIndex] = nodes;
const voters = nodes.slice(0, 3);
const SENDER = nodes.indexOf(sender);

const inParcels = (scenario) => withParcels([sender], nodes, scenario);
const emit = (to, name) => ({ to, event: "msg", args: [message(name)] });
const forAll = (names) => nodes.map(() => names);

test("with several senders, each message arrives once, and all clients see one order", async (t) => {
  const room = unique("room");
  const clients = await membersOf(t, nodes, room);
  // Broadcasts stay in the log, between the tickets.
  const target = (number) => (number % 4 === 3 ? ["bcast"] : ["room", room]);
  const send = (client, from, number) => client.done(...target(number), message([from, number]));
  await withParcels(nodes, nodes, async () => {
    await Promise.all(clients.flatMap((client, from) => range(20).map((number) => send(client, from, number))));
    const heard = await heardBy(clients);
    assert.deepEqual(heard, forAll(heard[0]));
    for (const at of range(clients.length)) {
      assert.deepEqual(heard[0].filter(([from]) => from === at).map(([, number]) => number), range(20));
    }
  });
});

test("an emit after the ack of a join reaches the client, and one after the ack of a leave does not", async (t) => {
  const clients = await connectAll(t, nodes);
  await inParcels(async () => {
    for (const [at, client] of clients.entries()) {
      const room = unique("room");
      await client.done("join", room);
      await clients[SENDER].done("room", room, message(at));
      await client.done("leave", room);
      await clients[SENDER].done("room", room, message("after the leave"));
    }
    assert.deepEqual(await heardBy(clients), clients.map((_, at) => [at]));
  });
});

test("a join, an emit and a leave in one entry take effect in this order", async (t) => {
  const clients = await connectAll(t, nodes);
  const everyone = { rooms: clients.map((client) => client.id) };
  await inParcels(async () => {
    const rooms = [unique("room")];
    const calls = [
      { emit: emit({ rooms }, "before") },
      { join: { to: everyone, rooms } },
      { emit: emit({ rooms }, "between") },
      { leave: { to: everyone, rooms } },
      { emit: emit({ rooms }, "after") },
    ];
    await ok(sender, "batch", { calls });
    assert.deepEqual(await heardBy(clients), forAll(["between"]));
  });
});

test("the sender gets its own message before the ack", async (t) => {
  const room = unique("room");
  const clients = await membersOf(t, nodes, room);
  const own = clients[SENDER];
  const heardAtAck = (number) =>
    new Promise((resolve) => own.socket.emit("room", room, message(number), () => resolve(namesIn(own.inbox))));
  await inParcels(async () => {
    const heard = await Promise.all(range(10).map(heardAtAck));
    heard.forEach((names, number) => assert.ok(names.includes(number), `ack ${number} came after only ${names}`));
    assert.deepEqual(await heardBy(clients), forAll(range(10)));
  });
});

test("attachments arrive unchanged", async (t) => {
  const room = unique("room");
  const clients = await membersOf(t, nodes, room, { transports: ["polling", "websocket"] });
  await inParcels(async () => {
    const data = { tag: unique("files"), files: [randomBytes(30_000), Buffer.alloc(0), randomBytes(3)] };
    await clients[SENDER].done("room", room, data);
    for (const client of clients) assert.deepEqual(await client.expectTagged(data.tag, 1), [data]);
  });
});

test("an emit by HTTP reaches each member of its rooms once, but none of `except`", async (t) => {
  const [first, second, muted] = ["first", "second", "muted"].map(unique);
  const clients = await connectAll(t, nodes);
  const rooms = [[first, second], [first], [second], [second, muted], []];
  await Promise.all(clients.flatMap((client, at) => rooms[at].map((room) => client.done("join", room))));
  await inParcels(async () => {
    await ok(sender, "emit", emit({ rooms: [first, second], except: [muted] }, "news"));
    assert.deepEqual(await heardBy(clients), [["news"], ["news"], ["news"], [], []]);
  });
});

test("a batch that is repeated with its idempotency key arrives once, and later emits are not skipped", async (t) => {
  const rooms = [unique("room")];
  const clients = await membersOf(t, nodes, rooms[0]);
  const batch = { calls: range(3).map((number) => ({ emit: emit({ rooms }, number) })) };
  await inParcels(async () => {
    const key = { "idempotency-key": unique("key") };
    // Calls at the same time can share a proposal, and then a parcel.
    const repeats = [sender, sender, withoutIndex].map((node) => ok(node, "batch", batch, key));
    const [, ...answers] = await Promise.all([ok(sender, "emit", emit({ rooms }, "other")), ...repeats]);
    assert.equal(answers.filter(({ repeated }) => !repeated).length, 1);
    assert.deepEqual(await ok(sender, "batch", batch, key), { repeated: true });
    await ok(sender, "emit", emit({ rooms }, "last"));
    const heard = await heardBy(clients);
    assert.deepEqual(heard, forAll(heard[0]));
    assert.deepEqual(heard[0], heard[0][0] === "other" ? ["other", 0, 1, 2, "last"] : [0, 1, 2, "other", "last"]);
  });
});

test("an emit by an indexed filter reaches its sessions, also on a node without the index", async (t) => {
  const clients = await connectAll(t, [...nodes, ...nodes]);
  // A keeper fetches nothing. With recipients on all nodes, no node is the keeper of all three senders.
  for (const receivers of [nodes.slice(0, 4), [withoutIndex]]) {
    await withParcels(voters, receivers, async () => {
      const [ann, bob] = ["ann", "bob"].map(unique);
      const names = [...forAll(ann), ...forAll(bob)];
      await Promise.all(clients.map((client, at) => client.done("login", names[at])));
      for (const client of clients.slice(0, voters.length)) {
        for (const username of [ann, "nobody", bob]) await client.done("tell", { username }, message(username));
      }
      assert.deepEqual(await heardBy(clients), names.map((name) => voters.map(() => name)));
    });
  }
});

test("nodes without recipients fetch nothing", async (t) => {
  const clients = await connectAll(t, nodes);
  const [room, username] = ["room", "ann"].map(unique);
  // Of two nodes with recipients, at most one is the keeper.
  const members = [clients[2], clients[4]];
  for (const member of members) await Promise.all([member.done("join", room), member.done("login", username)]);
  const bystanders = [nodes[0], nodes[3]];
  const before = await counted(bystanders, "fetched");
  for (const [event, target] of [["room", room], ["tell", { username }]]) {
    await inParcels(async () => {
      await clients[SENDER].done(event, target, message(event));
      assert.deepEqual(await heardBy(clients), [[], [], [event], [], [event]]);
    });
  }
  assert.equal(await counted(bystanders, "fetched"), before);
});

test("packets of a namespace with recovery, and emits with an ack, stay in the log", async (t) => {
  const rooms = [unique("room")];
  const clients = await membersOf(t, nodes, rooms[0]);
  const recoverable = await membersOf(t, nodes, rooms[0], { namespace: "/recoverable" });
  for (const client of clients) client.socket.on("question", (_, answer) => answer(client.id));
  const before = await packed(nodes);

  await recoverable[SENDER].done("room", rooms[0], message("kept"));
  for (const client of recoverable) {
    await client.until("the message", () => client.inbox.length > 0);
    // The offset follows the arguments.
    assert.deepEqual(client.inbox[0][0], message("kept"));
  }
  const question = { to: { rooms }, event: "question", args: [message("who")], timeout_ms: 40_000 };
  const { answers } = await ok(sender, "ask", question);
  assert.deepEqual(answers.map(({ args }) => args[0]).sort(), clients.map((client) => client.id).sort());
  assert.equal(await packed(nodes), before);

  await inParcels(async () => {
    await ok(sender, "emit", emit({ rooms }, "plain"));
    assert.deepEqual(await heardBy(clients), forAll(["plain"]));
  });
});

test("a node with raft.parcel_bytes = 0 makes no parcels, but fetches those of others", async (t) => {
  const room = unique("room");
  const clients = await membersOf(t, nodes, room);
  await withParcels(voters, [switchedOff], async () => {
    for (const [at, client] of clients.entries()) await client.done("room", room, message(at));
    assert.deepEqual(await heardBy(clients), forAll(range(5)));
  });
  assert.equal(await packed([switchedOff]), 0);
});

test("small packets travel in a parcel if one node wants them, and stay in the log if all do", async (t) => {
  const room = unique("room");
  const clients = await membersOf(t, nodes, room);
  async function burst(to, receivers) {
    const small = (number) => ({ emit: { to, event: "msg", args: [{ number, text: "x".repeat(200) }] } });
    await ok(sender, "batch", { calls: range(80).map(small) });
    await fence(clients[0], clients);
    for (const client of receivers) {
      const heard = client.inbox.splice(0).filter(({ text }) => text);
      assert.deepEqual(heard.map(({ number }) => number), range(80));
    }
  }
  const before = await packed(nodes);
  await burst({ rooms: [room] }, clients);
  assert.equal(await packed(nodes), before);

  await inParcels(async () => {
    // A keeper fetches nothing, so each node takes its turn.
    for (const client of clients) await burst({ rooms: [client.id] }, [client]);
  });
  await inParcels(async () => {
    for (const client of clients) {
      const username = unique("ann");
      await client.done("login", username);
      await burst({ session: { username } }, [client]);
    }
  });
});

test("a node of the last release and the others fetch each other's parcels", async (t) => {
  const program = releasedProgram(t, NEWEST_RELEASE);
  if (!program) return;
  const { nodes: mixed } = await start(t, Array(5).fill({}), { apps: "relay" }, [program]);
  const clients = await membersOf(t, mixed, "room");
  const [released, ...others] = mixed;
  async function emitAtEachNode() {
    for (const [at, client] of clients.entries()) await client.done("room", "room", message(at));
    assert.deepEqual(await heardBy(clients), Array(5).fill(range(5)));
  }
  await withParcels([released], others, emitAtEachNode);
  await withParcels(others, [released], emitAtEachNode);
});
