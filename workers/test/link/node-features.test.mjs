// The node's side of the features own_sockets, except_sockets, confirmed_rooms and kept_adapter.

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect, next } from "../lib/clients.mjs";
import { FLOTILLA, Process, startCluster, until, untilWorkers } from "../lib/cluster.mjs";
import { newAsk, rawWorker } from "../lib/raw-worker.mjs";
import { isStopped } from "../lib/usage.mjs";

const SETTINGS = { "namespaces./direct.delivery": "direct", "namespaces./kept.recovery.max_age": "2m" };
const NAMESPACES = ["/", "/direct", "/kept"];
const OWN_SOCKETS = 4;
const EXCEPT_SOCKETS = 8;
const CONFIRMED = { complete: true, answers: [], codes: [] };

function note(namespace, rooms, text, { except = [], flags = OWN_SOCKETS, ask = 0 } = {}) {
  return ["emit", namespace, rooms, except, ["note", text], 0, flags, ask, 0];
}

/** Connects a client that `worker` serves. `heard` has its notes, and `number` is its socket's. */
async function clientOf(t, worker, node, namespace) {
  const client = await connect(t, node.url + namespace);
  client.heard = [];
  client.on("note", (text, ...rest) => {
    client.heard.push(text);
    if (typeof rest.at(-1) === "function") rest.at(-1)(client.id);
  });
  client.number = worker.sockets.get(client.id);
  assert.ok(client.number, "another worker has got the client");
  await worker.take("connected", client.number);
  return client;
}

/** Resolves to the answer to the last frame, to which this adds an ask. */
function confirm(worker, ...frames) {
  const ask = newAsk();
  worker.send(...frames.slice(0, -1), [...frames.at(-1), ask]);
  return worker.answered(ask);
}

/** Takes what each client has heard of this worker. */
async function heardBy(worker, clients) {
  worker.send(note(clients[0].nsp, [], "end", { flags: 0 }));
  const heard = () => clients.map((client) => client.heard);
  await until("the last note", () => heard().every((notes) => notes.at(-1) === "end"), heard);
  return heard().map((notes) => notes.splice(0).slice(0, -1));
}

/** The first worker has a client at each of two nodes. The second worker's client is at the second node. */
async function twoWorkers(t, cluster, namespace) {
  const [first, second] = cluster.nodes;
  await untilWorkers(cluster.nodes, 0);
  const worker = await rawWorker(t, cluster, first);
  await untilWorkers(cluster.nodes, 1);
  const near = await clientOf(t, worker, first, namespace);
  const far = await clientOf(t, worker, second, namespace);
  const other = await rawWorker(t, cluster, second);
  const foreign = await clientOf(t, other, second, namespace);
  return { worker, other, near, far, foreign, clients: [near, far, foreign] };
}

async function checkOwnSockets(t, cluster, namespace) {
  const { worker, other, near, far, foreign, clients } = await twoWorkers(t, cluster, namespace);
  const game = near.id;
  assert.deepEqual(await confirm(worker, ["sockets_join", namespace, [foreign.id], [], [game, "lobby"]]), CONFIRMED);
  // A later change can overtake a direct emit. The answers to an emit show that the earlier ones have arrived.
  const send = async (...frames) => {
    worker.send(...frames);
    if (namespace !== "/direct") return;
    const ask = newAsk();
    worker.send(["emit", namespace, [far.id], [], ["barrier"], 0, 0, ask, 0]);
    await worker.answered(ask);
  };
  for (const client of clients) client.on("barrier", (ack) => ack());
  await send(
    note(namespace, [], "all"),
    note(namespace, ["lobby"], "nobody"),
    ["join", near.number, ["private"]],
    note(namespace, ["private"], "private"),
  );
  await send(
    ["sockets_join", namespace, [far.id], [], [game, "lobby"]],
    note(namespace, [game], "game"),
    note(namespace, [], "outside", { except: ["lobby"] }),
    note(namespace, [game], "guests", { except: [near.id], flags: EXCEPT_SOCKETS }),
    note(namespace, [game], "nobody", { except: [near.id], flags: 0 }),
    ["set_session", far.number, { team: "red" }, []],
    ["where", { team: "red" }, ...note(namespace, [], "red")],
  );
  worker.send(["leave", far.number, ["lobby"]], note(namespace, ["lobby"], "nobody"));
  assert.deepEqual(await heardBy(worker, clients), [
    ["all", "private", "game", "outside"],
    ["all", "game", "guests", "red"],
    ["guests"],
  ]);
  for (const [rooms, expected] of [
    [[game], [near.id, far.id]],
    [["lobby"], []],
  ]) {
    const ask = newAsk();
    worker.send(note(namespace, rooms, "ask", { ask }));
    const { complete, answers } = await worker.answered(ask);
    assert.deepEqual([complete, answers.sort()], [true, expected.sort()]);
  }
  await heardBy(worker, clients);

  await worker.release();
  await until("the handover", () => other.sockets.has(near.id) && other.sockets.has(far.id));
  worker.send(note(namespace, [], "last"));
  assert.deepEqual(await heardBy(worker, clients), [["last"], ["last"], []]);
  other.send(note(namespace, [], "next"));
  assert.deepEqual(await heardBy(other, clients), [["next"], ["next"], ["next"]]);
}

async function checkPausedNode(t, cluster) {
  const { worker, other, far, clients } = await twoWorkers(t, cluster, "/direct");
  const paused = cluster.nodes[2];
  const asks = [newAsk(), newAsk()];
  paused.child.kill("SIGSTOP");
  t.after(() => paused.child.kill("SIGCONT"));
  await until("the pause", () => isStopped(paused));
  worker.send(["join", far.number, ["deck"], asks[0]], ["sockets_join", "/direct", [], [], [], asks[1]]);
  // A direct emit waits for the commit of the join.
  await heardBy(worker, clients);
  await heardBy(worker, clients);
  assert.ok(asks.every((ask) => !worker.has("answered", ask)));
  paused.child.kill("SIGCONT");
  for (const ask of asks) assert.deepEqual(await worker.answered(ask), CONFIRMED);
  other.send(note("/direct", ["deck"], "deck", { flags: 0 }));
  assert.deepEqual(await heardBy(other, clients), [[], ["deck"], []]);
}

async function goOffline(worker, client) {
  client.io.engine.close();
  await worker.take("disconnected", client.number);
}

function returnOf(client) {
  return next(client.connect(), "connect");
}

async function heardAfterRecovery(t, cluster) {
  const { worker, other, far, foreign, clients } = await twoWorkers(t, cluster, "/kept");
  await heardBy(worker, clients);
  await goOffline(other, foreign);
  // This client loses the packet on its way.
  far.io.engine.transport.ws.onmessage = () => {};
  assert.deepEqual(await confirm(worker, note("/kept", [], "own"), ["sockets_join", "/kept", [], [], []]), CONFIRMED);
  await goOffline(worker, far);
  await Promise.all([far, foreign].map(returnOf));
  assert.deepEqual([far.recovered, foreign.recovered], [true, true]);
  return heardBy(worker, clients);
}

test("on three nodes", async (t) => {
  const cluster = await startCluster(t, 3, SETTINGS);
  const [first, second] = cluster.nodes;

  for (const namespace of NAMESPACES)
    await t.test(`own_sockets reaches only the worker's sockets in ${namespace}`, (t) =>
      checkOwnSockets(t, cluster, namespace),
    );

  await t.test("a recovery does not replay an emit with own_sockets", async (t) => {
    assert.deepEqual(await heardAfterRecovery(t, cluster), [["own"], [], []]);
  });

  await t.test("watch shows the rooms of an emit with own_sockets", async (t) => {
    const { worker, near } = await twoWorkers(t, cluster, "/");
    const watch = new Process(FLOTILLA, ["watch", "--room", "deck", "--json", "--admin", first.addresses.admin]);
    t.after(() => watch.stop("SIGKILL"));
    await confirm(worker, ["join", near.number, ["deck"]]);
    await watch.until("the socket", () => watch.output.includes(near.id));
    worker.send(note("/", ["deck"], "seen"));
    const line = await watch.until("the emit", () => /^.*"emit".*\n/m.exec(watch.output));
    assert.deepEqual(JSON.parse(line[0]).to, { rooms: ["deck"], own_sockets: true });
  });

  await t.test("watch hides the acks of an event whose arguments it hides", async (t) => {
    const { worker, near } = await twoWorkers(t, cluster, "/");
    const watch = new Process(FLOTILLA, ["watch", "--socket", near.id, "--payloads", "--admin", first.addresses.admin]);
    t.after(() => watch.stop("SIGKILL"));
    await watch.until("the socket", () => watch.output.includes(near.id));
    near.on("get_token", (ack) => ack("the client's secret"));
    const ask = newAsk();
    worker.send(["send", near.number, ["get_token"], 0, 0, ask, 0]);
    assert.deepEqual((await worker.answered(ask)).answers, ["the client's secret"]);
    for (const [event, answer] of [
      ["get_token", "the worker's secret"],
      ["get_time", "noon"],
    ]) {
      near.emit(event, () => {});
      const [, , , , ack] = await worker.take("event", near.number);
      worker.send(["ack", near.number, [answer], 0, ack]);
    }
    await watch.until("the last ack", () => watch.output.includes("noon"));
    assert.match(watch.output, /client_ack.*hidden[^]* ack .*hidden/);
    assert.doesNotMatch(watch.output, /secret/);
  });

  await t.test("a join in a direct namespace is confirmed only when every live node has it", (t) =>
    checkPausedNode(t, cluster),
  );

  await t.test("each join and leave with an ask gets its answer", async (t) => {
    const { worker, other, near, far, foreign, clients } = await twoWorkers(t, cluster, "/");
    const failure = (...codes) => ({ complete: false, answers: [], codes });
    for (const { id, number } of [near, far]) {
      assert.deepEqual(await confirm(worker, ["join", number, ["deck"]]), CONFIRMED);
      assert.deepEqual(await confirm(worker, ["join", number, [id]]), CONFIRMED);
      const tooLong = ["sockets_join", "/", [id], [], ["x".repeat(5000)]];
      assert.deepEqual(await confirm(worker, tooLong), failure("RoomNameTooLong"));
      const barrier = ["sockets_join", "/", [], [], []];
      assert.deepEqual(await confirm(worker, tooLong, barrier), failure("RoomNameTooLong"));
      assert.deepEqual(await confirm(worker, barrier), CONFIRMED);
    }
    assert.deepEqual(await confirm(worker, ["leave", near.number, ["deck"]]), CONFIRMED);
    assert.deepEqual(await confirm(worker, ["sockets_join", "/", [foreign.id], [], ["deck"]]), CONFIRMED);
    assert.deepEqual(await confirm(worker, ["sockets_leave", "/", [far.id], [], ["deck"]]), CONFIRMED);
    other.send(note("/", ["deck"], "deck", { flags: 0 }));
    assert.deepEqual(await heardBy(other, clients), [[], [], ["deck"]]);
    await goOffline(worker, far);
    assert.deepEqual(await confirm(worker, ["join", far.number, ["deck"]]), failure());
    const tooMany = Array.from({ length: 16_385 }, (_, number) => `room ${number}`);
    assert.deepEqual(await confirm(worker, ["join", near.number, tooMany]), failure("TooManyRooms"));
  });

  await t.test("a worker learns the joins and leaves that come just before a disconnect", async (t) => {
    const { worker, other, near, far } = await twoWorkers(t, cluster, "/");
    const target = ["/", [near.id, far.id], []];
    for (const { number } of [near, far]) await confirm(worker, ["join", number, ["left", "kept"]]);
    other.send(
      ["sockets_join", ...target, ["joined"]],
      ["sockets_leave", ...target, ["left"]],
      ["sockets_disconnect", ...target, false],
      ["sockets_leave", ...target, ["kept"]],
    );
    for (const { number } of [near, far]) {
      await until("the end of the socket", () => worker.has("disconnected", number));
      const own = worker.frames.filter(([kind, socket]) => socket === number && /^(room|disconnected)$/.test(kind));
      const before = own.slice(
        0,
        own.findIndex(([kind]) => kind === "disconnected"),
      );
      assert.deepEqual(Object.fromEntries(before.map((frame) => frame.slice(2))), { joined: true, left: false });
    }
  });

  await t.test("a worker learns the changes of others, but not its own quick joins and leaves", async (t) => {
    const { worker, other, near } = await twoWorkers(t, cluster, "/");
    const join = ["join", near.number, ["deck"]];
    const leave = ["leave", near.number, ["deck"]];
    for (const frames of [[join, leave], [join], [leave, join]]) await confirm(worker, ...frames);
    await confirm(other, ["sockets_leave", "/", [near.id], [], ["deck"]]);
    assert.deepEqual(await worker.take("room", near.number), ["room", near.number, "deck", false]);
    assert.ok(!worker.has("room", near.number));
  });

  await t.test("a join before accept is confirmed at once, and one after accept at the connect", async (t) => {
    await untilWorkers(cluster.nodes, 0);
    const worker = await rawWorker(t, cluster, first);
    await untilWorkers(cluster.nodes, 1);
    for (const node of [first, second]) {
      const [early, late, undone] = [newAsk(), newAsk(), newAsk()];
      let number;
      worker.onConnect = (asking) => [["join", (number = asking), ["early"], early]];
      const connecting = clientOf(t, worker, node, "/");
      assert.deepEqual(await worker.answered(early), CONFIRMED);
      worker.send(
        ["accept", number],
        ["join", number, ["late"], late],
        ["join", number, ["undone"], undone],
        ["leave", number, ["undone"]],
      );
      const client = await connecting;
      for (const ask of [late, undone]) assert.deepEqual(await worker.answered(ask), CONFIRMED);
      worker.send(...["early", "late", "undone"].map((room) => note("/", [room], room)));
      assert.deepEqual(await heardBy(worker, [client]), [["early", "late"]]);
    }
  });

  for (const [how, end] of [
    ["is lost", (worker) => worker.ws.terminate()],
    ["stops", (worker) => worker.release()],
  ])
    await t.test(`the clients of the last worker with a kept adapter are closed when it ${how}`, async (t) => {
      await untilWorkers(cluster.nodes, 0);
      const worker = await rawWorker(t, cluster, first, { kept_adapter: true });
      await untilWorkers(cluster.nodes, 1);
      const clients = [await clientOf(t, worker, first, "/"), await clientOf(t, worker, second, "/kept")];
      await end(worker);
      await until("the end of the connections", () => clients.every((client) => !client.connected));
      assert.ok(
        clients.every((client) => client.active),
        "a client would not reconnect",
      );
    });

  await t.test("no client of a worker with a kept adapter recovers its socket", async (t) => {
    await untilWorkers(cluster.nodes, 0);
    const plain = await rawWorker(t, cluster, first);
    const client = await clientOf(t, plain, first, "/kept");
    const kept = await rawWorker(t, cluster, first, { kept_adapter: true });
    const ids = new Set([client.id]);
    await plain.release();
    await until("the end of a connection that another worker has served", () => !client.connected);
    await returnOf(client);
    ids.add(client.id);
    client.number = kept.sockets.get(client.id);
    await goOffline(kept, client);
    await returnOf(client);
    assert.deepEqual([Boolean(client.recovered), ids.add(client.id).size], [false, 3]);
  });
});

test("with placement by namespace, own_sockets tells the sockets of one connection apart", async (t) => {
  const cluster = await startCluster(t, 1, { "gateway.placement": "namespace" });
  const [node] = cluster.nodes;
  const workers = [
    await rawWorker(t, cluster, node, { name: "/a" }),
    await rawWorker(t, cluster, node, { name: "/b" }),
  ];
  const first = await clientOf(t, workers[0], node, "/a");
  const second = first.io.socket("/b");
  t.after(() => second.close());
  await next(second, "connect");
  for (const [at, client] of [first, second].entries()) {
    for (const [sender, worker] of workers.entries()) {
      const ask = newAsk();
      client.off("note").on("note", (text, ack) => ack(text));
      worker.send(note(client.nsp, [], "own", { ask }));
      assert.deepEqual((await worker.answered(ask)).answers, sender === at ? ["own"] : []);
    }
  }
});
