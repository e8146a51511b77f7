// At a seamless handover, a Node.js worker keeps sockets and their events as long as its logins finish.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { until } from "../lib/cluster.mjs";
import { connectFrame, scriptedServer, sync } from "../lib/scripted-server.mjs";

const takenOver = (s) => connectFrame(s, { stage: 2 });
const say = (s, value) => ["event", s, ["say", value], 0, 0];

/** Each item of `logins` lets one socket pass its middleware. */
async function start(t, options, ownerOfMiddleware = (io) => io) {
  const server = await scriptedServer(t, {}, options);
  const logins = [];
  const heard = [];
  ownerOfMiddleware(server.io).use((...args) => logins.push(args.at(-1)));
  server.io.on("connection", (socket) => {
    socket.on("say", (value) => heard.push(value));
    socket.on("disconnect", () => heard.push("disconnect"));
  });
  return { ...server, logins, heard };
}

for (const [name, owner] of [
  ["io.use", (io) => io],
  ["io.engine.use", (io) => io.engine],
]) {
  test(`events and the socket's end wait in order for a slow login in ${name}`, async (t) => {
    const { link, logins, heard } = await start(t, {}, owner);
    link.send(takenOver(1), takenOver(2));
    await until("both logins", () => logins.length === 2);
    logins[0]();
    await link.take("accept");
    link.send(say(2, "first"), say(2, "second"), ["disconnected", 2, "transport close"], say(1, "other"));
    assert.deepEqual(await sync(link), []);
    logins[1]();
    await until("the end", () => heard.includes("disconnect"));
    assert.deepEqual(heard, ["other", "first", "second", "disconnect"]);
  });
}

test("connectTimeout closes only the socket whose own login hangs", async (t) => {
  const { io, link } = await scriptedServer(t, {}, { connectTimeout: 500 });
  const heard = [];
  let pool = Promise.resolve();
  io.use((socket, next) => {
    if (socket.id !== "s1") pool = pool.then(() => delay(25)).then(() => next());
  });
  io.on("connection", (socket) => socket.on("say", (value) => heard.push(value)));
  const sockets = Array.from({ length: 40 }, (_, index) => index + 1);
  link.send(...sockets.map(takenOver));
  await until("the first login", () => io.sockets.sockets.size > 0);
  link.send(...sockets.map((s) => say(s, s)));
  assert.deepEqual(await link.take("close"), ["close", 1]);
  await until("all other events", () => heard.length === sockets.length - 1);
});

async function startWithHeldEvent(t) {
  const server = await start(t);
  server.link.send(takenOver(1));
  await until("the login", () => server.logins.length === 1);
  server.link.send(say(1, "held"));
  await sync(server.link);
  return server;
}

test("a worker that stops closes a connection whose events still wait for its login", async (t) => {
  const { io, link } = await startWithHeldEvent(t);
  await io.close();
  assert.deepEqual(await link.take("close"), ["close", 1]);
});

test("events that wait for a login do not hold up the next link", async (t) => {
  const { io, link, relink } = await startWithHeldEvent(t);
  link.ws.terminate();
  await relink();
  assert.equal(io.engine.clientsCount, 0);
});
