// Runs each pattern of docs/checklist.md twice: the old lines must show the fault, and the new lines must not.

import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { fromEvent } from "rxjs";
import { ask, next, open } from "./lib/clients.mjs";
import { path, startCluster, until, untilWorkers } from "./lib/cluster.mjs";
import { untilConnected } from "./lib/connect.mjs";
import { serve } from "./lib/servers.mjs";

const PAGE = readFileSync(path("../docs/checklist.md"), "utf8");
const DIFFS = [...PAGE.matchAll(/^```diff\n(.*?)^```/gms)].map(([, text]) => text);
const AsyncFunction = (async () => {}).constructor;

async function goOffline(socket) {
  const ended = next(socket, "disconnect");
  socket.io.engine.close();
  await ended;
}

async function recover(socket) {
  await next(socket.connect(), "connect");
  assert.ok(socket.recovered);
}

/** Resolves when the client has received all earlier emits of this worker. */
function flush(io, socket) {
  io.emit("flushed");
  return next(socket, "flushed");
}

/** In the order of the page. `run(variables, lastLine)` runs the page's code. */
const PATTERNS = {
  "the next user of a page": {
    results: [["for ann"], []],
    async play({ io, url, client, run }) {
      io.on("connection", (socket) => socket.join(socket.handshake.auth.user));
      const ann = await untilConnected(client({ auth: { user: "ann" } }));
      await flush(io, ann);
      await goOffline(ann);
      const variables = { socket: ann, url, auth: { user: "bob" }, io: (_url, options) => client(options) };
      const bob = await untilConnected(await run(variables, "return socket"));
      const mails = [];
      bob.on("mail", (mail) => mails.push(mail));
      io.to("ann").emit("mail", "for ann");
      await flush(io, bob);
      return mails;
    },
  },
  "the offset": {
    results: [
      ["object", "string", "TypeError"],
      ["string", "number"],
    ],
    async play({ io, client, run }) {
      const socket = await untilConnected(client());
      const seen = [];
      const page = new EventEmitter();
      socket.onAny((...args) => {
        try {
          page.emit(...args);
        } catch (error) {
          seen.push(error.name);
        }
      });
      await run({ socket: page, fromEvent, show: (value) => seen.push(typeof value) });
      io.emit("message", "ahoy");
      io.emit("refresh");
      io.emit("notice", "saved");
      await flush(io, socket);
      return seen;
    },
  },
  "a history": {
    results: [
      [1, 2, 2],
      [1, 2],
    ],
    async play({ io, client, run }) {
      const history = [{ id: 1 }];
      io.on("connection", (socket) => {
        for (const message of history.slice(socket.handshake.auth.last)) socket.emit("message", message);
      });
      const socket = client({ auth: { last: 0 } });
      const shown = [];
      await run({ socket, show: ({ id }) => shown.push(id) });
      await until("the first message", () => shown.length);
      await goOffline(socket);
      history.push({ id: 2 });
      io.emit("message", history[1]);
      await Promise.all([next(io, "connection"), recover(socket)]);
      await flush(io, socket);
      return shown;
    },
  },
  "a lost first join": {
    results: [false, true],
    async play({ io, client, run }) {
      io.on("connection", (socket) => {
        // The join of the first connection reaches no handler.
        if (socket.recovered) socket.on("join", (room) => socket.join(room));
        socket.on("has joined", (ack) => ack(socket.rooms.has("lobby")));
      });
      const socket = client();
      await run({ socket, room: "lobby" });
      await ask(await untilConnected(socket), "has joined");
      await goOffline(socket);
      await recover(socket);
      return ask(socket, "has joined");
    },
  },
  "a counted room": {
    results: ["full", "joined"],
    async play({ io, client, run }) {
      io.on("connection", (socket) =>
        socket.on("join", async (room, ack) => {
          const size = (await io.in(room).fetchSockets()).length;
          await run({ socket, room, ack, size }, 'socket.join(room); ack("joined")');
        }),
      );
      const socket = client();
      for (const caller of [client(), socket]) assert.equal(await ask(caller, "join", "call"), "joined");
      await goOffline(socket);
      await recover(socket);
      return ask(socket, "join", "call");
    },
  },
  "one socket for each user": {
    results: [false, true],
    async play({ io, client, run }) {
      const socket = await untilConnected(client());
      const previousId = socket.id;
      await flush(io, socket);
      await goOffline(socket);
      const [recovered] = await Promise.all([next(io, "connection"), recover(socket)]);
      await run({ io, socket: recovered, previousId });
      let isServed = false;
      socket.on("welcome", () => (isServed = true));
      io.emit("welcome");
      await until("an emit or the disconnect", () => isServed || !socket.connected);
      return socket.connected;
    },
  },
  "a slow disconnect handler": {
    results: [false, true],
    async play({ io, client, run }) {
      const store = new Map();
      const slowHandlers = [];
      io.on("connection", (socket) => {
        socket.join("user:7");
        store.set("7", socket.id);
        socket.on("disconnect", () => slowHandlers.push(() => store.get("7") === socket.id && store.delete("7")));
      });
      const socket = await untilConnected(client());
      await flush(io, socket);
      await goOffline(socket);
      await Promise.all([next(io, "connection"), recover(socket)]);
      await flush(io, socket);
      slowHandlers[0]();
      return run({ io, store, user: "7" }, "return isOnline");
    },
  },
  "a feed": {
    results: [[81, 81], [81]],
    async play({ t, cluster, io: first, client, run }) {
      const workers = [first, await serve(t, cluster)];
      await untilWorkers(cluster.nodes, 2);
      const feed = new EventEmitter();
      for (const io of workers) {
        io.on("connection", (socket) => socket.join("shop"));
        await run({ io, feed });
      }
      const orders = [];
      const socket = await untilConnected(client().on("order", (order) => orders.push(order)));
      for (const io of workers) await flush(io, socket);
      feed.emit("order", 81);
      for (const io of workers) await flush(io, socket);
      return orders;
    },
  },
};

test("each block of the page has a pattern here", () => assert.equal(DIFFS.length, Object.keys(PATTERNS).length));

for (const [index, [name, { results, play }]] of Object.entries(PATTERNS).entries())
  for (const isFixed of [false, true])
    test(`${name} ${isFixed ? "is harmless with" : "breaks code without"} the fix`, async (t) => {
      const code = DIFFS[index].replaceAll(isFixed ? /^-.*|^\+/gm : /^\+.*|^-/gm, "");
      const run = (variables, lastLine = "") =>
        new AsyncFunction(...Object.keys(variables), code + lastLine)(...Object.values(variables));
      const cluster = await startCluster(t, 1, { "recovery.skip_middlewares": false });
      const io = await serve(t, cluster, { flotilla: { handover: "reconnect" } });
      const [{ url }] = cluster.nodes;
      const client = (options) => open(t, url, options);
      assert.deepEqual(await play({ t, cluster, io, url, client, run }), results[Number(isFixed)]);
    });
