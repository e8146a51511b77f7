// Which stores of AsyncLocalStorage the handlers of a Node.js worker see. The node is scripted.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { Server } from "@flotilla/socket.io";
import { connectFrame, scriptedServer, sync } from "../lib/scripted-server.mjs";
import { scriptedNode } from "../lib/scripted.mjs";

const storage = new AsyncLocalStorage();
const listen = (app) => createServer(app).listen(0, "127.0.0.1");

async function inRequest(t, run) {
  const http = listen((_request, response) => response.end(void storage.run("store", run, http)));
  t.after(() => http.close());
  await once(http, "listening");
  await fetch(`http://127.0.0.1:${http.address().port}`);
}

for (const [place, expected, start] of [
  ["around the start", "store", (_t, create) => storage.run("store", () => create(listen()))],
  ["of a request to the same server", undefined, inRequest],
  ["of a request to another server", undefined, (t, create) => inRequest(t, () => create(listen()))],
  [
    "around io.start() without an HTTP server",
    undefined,
    (_t, create) => void storage.run("store", () => create().start()),
  ],
]) {
  test(`handlers ${expected ? "see" : "do not see"} a store ${place}`, async (t) => {
    const node = await scriptedNode(t);
    const seen = [];
    const look = () => void seen.push(storage.getStore());
    await start(t, (http) => {
      const io = new Server(http, { flotilla: { handover: "seamless", url: node.workersUrl, drainTimeout: 0 } });
      t.after(() => io.close());
      io.use((_socket, next) => next(look())).on("connection", (socket) => look(socket.on("look", look)));
      return io;
    });
    const link = await node.link({}, connectFrame(1));
    await link.take("accept");
    link.send(["event", 1, ["look"], 0, 0]);
    await sync(link);
    assert.deepEqual(seen, [expected, expected, expected]);
  });
}

for (const [name, middleware] of Object.entries({
  run: ({ id }, next) => storage.run(id, next),
  enterWith: ({ id }, next) => next(storage.enterWith(id)),
})) {
  test(`${name} in middleware gives the store to the connection handler of that socket alone`, async (t) => {
    const { io, link } = await scriptedServer(t);
    const seen = [];
    io.use((socket, next) => (socket.id === "s4" ? next() : middleware(socket, next)));
    io.on("connection", ({ id }) => seen.push(`${id} ${storage.getStore()}`));
    link.send(...[0, 0, 2, 0].map((stage, index) => connectFrame(index + 1, { stage })));
    await sync(link);
    link.send(["connected", 1], ["connected", 2], ["connected", 4]);
    await sync(link);
    assert.deepEqual(seen.sort(), ["s1 s1", "s2 s2", "s3 s3", "s4 undefined"]);
  });
}
