// A Node.js worker that runs for long keeps nothing of the sockets and acks that it has lost. The node is scripted.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Cluster, path, until } from "../lib/cluster.mjs";
import { admit, connectFrame, scriptedServer, sync } from "../lib/scripted-server.mjs";
import { scriptedNode } from "../lib/scripted.mjs";

function causeEffects(io, other) {
  io.emit("left");
  io.local.emit("left");
  io.socketsJoin("lobby");
  io.socketsLeave("deck");
  io.disconnectSockets();
  io.serverSideEmit("left");
  other.emit("left");
  other.join("lobby");
  other.leave("deck");
  other.setSession({ left: true });
  other.disconnect(true);
}

const LOSSES = {
  "a lost link": (link) => link.ws.terminate(),
  "a node that stops": (link) => link.send(["stopping"]),
};

for (const placement of [null, "query"]) {
  for (const [loss, cause] of Object.entries(LOSSES)) {
    test(`after ${loss} with the placement ${placement}, disconnect runs without effects`, async (t) => {
      const { io, link, relink } = await scriptedServer(t, { placement });
      const socket = await admit(io, link, 1, { rooms: ["deck"] });
      const other = await admit(io, link, 2, { rooms: ["deck"] });
      const seen = [];
      socket.on("disconnecting", (reason) => seen.push([reason, ...socket.rooms]));
      socket.on("disconnect", (reason) => {
        causeEffects(io, other);
        seen.push([reason, ...other.rooms]);
      });
      other.on("disconnect", (reason) => seen.push([reason]));
      cause(link);
      const next = await relink();
      assert.deepEqual(seen, [["handover", "s1", "deck"], ["handover", "s2", "deck"], ["handover"]]);
      assert.deepEqual([link.frames.filter(([kind]) => kind !== "done"), await sync(next)], [[], []]);
      assert.deepEqual([io.sockets.sockets.size, io.sockets.adapter.sids.size, io.engine.clientsCount], [0, 0, 0]);
    });
  }
}

test("an async handler has no effects while other code has, and its socket returns only after it", async (t) => {
  const { io, link, relink } = await scriptedServer(t);
  const socket = await admit(io, link, 1);
  const seen = [];
  let proceed;
  socket.on("disconnect", async () => {
    await new Promise((resolve) => (proceed = resolve));
    io.emit("left");
    seen.push("disconnect");
    setImmediate(() => io.emit("from a later timer"));
  });
  io.on("connection", ({ id }) => seen.push(id));
  link.ws.terminate();
  const next = await relink();
  // The worker handles these frames in order, so the first socket has had its chance to overtake the handler.
  io.on("proceed", () => {
    io.emit("from other code");
    proceed();
  });
  next.send(connectFrame(1), ["server_event", "/", ["proceed"], 0]);
  const events = [(await next.take("emit"))[4], (await next.take("emit"))[4]];
  assert.deepEqual(events, [["from other code"], ["from a later timer"]]);
  assert.deepEqual(seen, ["disconnect", "s1"]);
});

test("the client of a lost node has really left, so its handler has effects", async (t) => {
  const { io, link, relink } = await scriptedServer(t);
  const socket = await admit(io, link, 1, { remote: false });
  socket.on("disconnect", (reason) => io.emit("left", reason));
  link.ws.terminate();
  assert.deepEqual((await (await relink()).take("emit"))[4], ["left", "transport close"]);
});

test("in a worker that stops, only close runs", async (t) => {
  const { io, link } = await scriptedServer(t);
  const socket = await admit(io, link, 1);
  const seen = [];
  socket.on("disconnect", () => seen.push("disconnect"));
  socket.conn.on("close", (reason) => seen.push(reason));
  await io.close();
  await until("the end of the connection", () => seen.length > 0);
  assert.deepEqual(seen, ["handover"]);
});

test("a disconnect handler that throws reaches the process, and the worker links again", async (t) => {
  const cluster = new Cluster();
  t.after(() => cluster.stop());
  const node = await scriptedNode(t);
  const worker = cluster.spawn(path("test/apps/throwing-disconnect.js"), [node]);
  const link = await node.link({}, connectFrame(1), connectFrame(2, { remote: false }));
  await worker.until("two sockets", () => worker.output.match(/^connected/gm)?.length === 2);
  link.ws.terminate();
  await node.link();
  await worker.until("two errors", () => /^uncaught handover\nuncaught transport close$/m.test(worker.output));
});

test("a socket whose middleware never calls next leaves nothing", async (t) => {
  const { io, link } = await scriptedServer(t);
  const sockets = [];
  io.use((socket) => {
    socket.join("deck");
    sockets.push(socket);
  });
  link.send(...[1, 2, 3].map((s) => connectFrame(s, { stage: 0 })));
  await until("three sockets", () => sockets.length === 3);
  link.send(["disconnected", 1, "transport close"], ["closed", 2, "transport close"]);
  await sync(link);
  link.ws.terminate();
  await until("the end of the link", () => io.engine.clientsCount === 0);
  for (const socket of sockets) socket.join("late");
  const { adapter, _preConnectSockets } = io.of("/");
  assert.deepEqual(
    [adapter.handles.size, adapter.sids.size, adapter.rooms.size, _preConnectSockets.size],
    [0, 0, 0, 0],
  );
});

test("the callback of an ack that the node has given up, or never got, is forgotten and never runs", async (t) => {
  const { io, link } = await scriptedServer(t);
  const socket = await admit(io, link, 1);
  const answers = [];
  socket.emit("too large", "x".repeat(200_000), (answer) => answers.push(answer));
  socket.emit("ignored", (answer) => answers.push(answer));
  socket.emit("answered", (answer) => answers.push(answer));
  const ignored = (await link.take("send"))[5];
  const answered = (await link.take("send"))[5];
  link.send(["answered", ignored, false], ["answer", ignored, ["late"], 0]);
  await sync(link);
  assert.equal(socket.acks.size, 1);
  link.send(["answer", answered, ["yes"], 0], ["answered", answered, true]);
  await sync(link);
  assert.deepEqual([answers, socket.acks.size], [["yes"], 0]);
});

test("a socket of the previous link can leave a room once its client is back", async (t) => {
  const { io, link, relink } = await scriptedServer(t, {}, { flotilla: { handover: "seamless" } });
  const old = await admit(io, link, 1, { rooms: ["trial"] });
  link.ws.terminate();
  const next = await relink();
  await admit(io, next, 1, { stage: 2, rooms: ["trial"] });
  old.leave("trial");
  assert.deepEqual(
    (await sync(next)).find(([kind]) => kind === "leave"),
    ["leave", 1, ["trial"]],
  );
});
