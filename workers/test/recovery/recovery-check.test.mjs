// The frames with which a Node.js worker gives its verdict on a recovered socket. The node is scripted.

import assert from "node:assert/strict";
import { test } from "node:test";
import { connectFrame, scriptedServer, sync } from "../lib/scripted-server.mjs";

const CHECKED = "send:32 emit admit";

for (const [check, skipMiddlewares, verdict, expected] of [
  ["optional", undefined, "pass", `${CHECKED} send:0 accept`],
  ["optional", false, "pass", `${CHECKED} emit accept`],
  ["optional", true, "refuse", "admit emit accept"],
  ["required", true, "pass", `${CHECKED} emit accept`],
  ["required", true, "refuse", "send:32 emit refuse"],
  ["required", true, "fail", "close accept"],
  [undefined, undefined, "pass", "send:0 emit send:0 accept"],
]) {
  test(`the check ${check} with skipMiddlewares ${skipMiddlewares} and the verdict ${verdict}: ${expected}`, async (t) => {
    const connectionStateRecovery = skipMiddlewares === undefined ? undefined : { skipMiddlewares };
    const { io, link } = await scriptedServer(t, {}, { connectionStateRecovery, flotilla: { handover: "reconnect" } });
    io.engine.use((_request, _response, next) => next(verdict === "fail" && new Error("no database")));
    io.use((socket, next) => {
      assert.deepEqual([socket.recovered, socket.data], [true, { user: 7 }]);
      socket.emit("own");
      io.to(socket.id).emit("held");
      next(verdict === "refuse" && new Error("banned"));
    });
    io.on("connection", (socket) => socket.on("anything", () => {}).emit("greeting"));
    link.send(connectFrame(1, { stage: 2, auth: { pid: "pid" }, data: { user: 7 }, check }));
    const frames = (await sync(link)).filter(([kind]) => kind !== "data");
    assert.equal(frames.map((frame) => (frame[0] === "send" ? `send:${frame[4]}` : frame[0])).join(" "), expected);
  });
}

test("middleware that allows one login for each user does not find the socket that it checks", async (t) => {
  const { io, link } = await scriptedServer(t);
  const found = new Promise((resolve) => io.use(() => resolve(io.in("ann").fetchSockets())));
  link.send(connectFrame(1, { stage: 2, auth: { pid: "pid" }, rooms: ["ann"], check: "required" }));
  const ask = (await link.take("fetch"))[4];
  const rows = ["s1", "s2"].map((id) => ({ id, rooms: [id, "ann"], data: {}, handshake: {} }));
  link.send(["sockets", ask, rows, true]);
  assert.deepEqual(
    (await found).map(({ id }) => id),
    ["s2"],
  );
});

test("the data of a check precedes its admit", async (t) => {
  const { io, link } = await scriptedServer(t);
  io.use((socket, next) => {
    socket.data.user = 7;
    next();
  });
  link.send(connectFrame(1, { stage: 2, auth: { pid: "pid" }, check: "required" }));
  assert.deepEqual((await sync(link)).slice(0, 2), [
    ["data", 1, { user: 7 }],
    ["admit", 1],
  ]);
});

for (const check of ["required", "optional", undefined]) {
  test(`the check ${check} and the handlers see that a socket has recovered`, async (t) => {
    const connectionStateRecovery = { skipMiddlewares: check === "required" };
    const { io, link } = await scriptedServer(t, {}, { connectionStateRecovery });
    const seen = [];
    const note = (socket, next) => {
      seen.push(socket.recovered);
      next?.();
    };
    io.use(note).use(note);
    io.on("connection", (socket) => note(socket.on("anything", () => {})));
    link.send(connectFrame(1, { stage: 2, check }));
    await link.take("accept");
    assert.deepEqual(seen, [true, true, true]);
  });
}

test("a required check that replaces data drops the restored keys", async (t) => {
  const { io, link } = await scriptedServer(t);
  io.use((socket, next) => {
    socket.data = { user: 8 };
    next();
  });
  link.send(connectFrame(1, { stage: 2, auth: { pid: "pid" }, data: { user: 7, clicks: 3 }, check: "required" }));
  assert.deepEqual((await link.take("data"))[2], { user: 8 });
});
