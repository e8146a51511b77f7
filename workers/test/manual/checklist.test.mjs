// Runs each pattern of the manual's checklists twice: the old lines must show the fault, and the new lines must not.

import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { fromEvent } from "rxjs";
import { ask, next, open } from "../lib/clients.mjs";
import { path, startCluster, until, untilWorkers, within } from "../lib/cluster.mjs";
import { untilConnected } from "../lib/connect.mjs";
import { startNetwork } from "../lib/network.mjs";
import { serve } from "../lib/servers.mjs";

const section = (page, heading) =>
  readFileSync(path(`../docs/guides/${page}.md`), "utf8").split(`\n## ${heading}\n`)[1];
const PAGE =
  section("connection-state-recovery", "Checklist") + section("migrating-from-redis", "Checklist for several workers");
const DIFFS = [...PAGE.matchAll(/^```diff\n(.*?)^```/gms)].map(([, text]) => text);
const RECOVERY = { "recovery.skip_middlewares": false };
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

/** Resolves when the emit is in the log, so that an offline client has missed it. */
function emitAndCommit(io, ...event) {
  io.emit(...event);
  io.socketsJoin("any room");
  return io.confirmRooms();
}

/** Calls `use(data, text)` in a handler, before and after a recovery. Resolves to the second result, or to the name of its error. */
async function useAfterRecovery(io, socket, use) {
  io.on("connection", (served) =>
    served.on("use", (text, ack) => {
      try {
        ack(use(served.data, text));
      } catch (error) {
        ack(error.name);
      }
    }),
  );
  assert.notEqual(await ask(socket, "use", "first"), "TypeError");
  await flush(io, socket);
  await goOffline(socket);
  await recover(socket);
  return ask(socket, "use", "second");
}

/** Kills the last node as soon as its client has the confirmation of a logout. The client then asks for its old socket. */
async function userAfterCrash(t, { nodes: [survivor, , victim] }, auth) {
  const copies = () => victim.metric('flotilla_table_usage_ratio{table="data_copies"}');
  await untilWorkers([victim], 1);
  const network = await startNetwork(t, victim);
  const socket = await untilConnected(open(t, network.url, { auth }));
  await ask(socket, "who");
  const before = await copies();
  socket.emit("login", "ann");
  // The node writes a socket's data once a second, so the logout follows the write of the login.
  await until("the copy of the login", async () => (await copies()) > before);
  for (const confirmation of ["logged out", "disconnect"])
    socket.once(confirmation, () => victim.child.kill("SIGKILL"));
  await Promise.all([next(socket.emit("logout"), "disconnect"), victim.ended]);
  network.leadTo(survivor);
  // A client that returns to a disconnected socket gets its disconnect again.
  const answer = new Promise((resolve) => {
    socket.once("disconnect", (reason) => resolve(reason === "io server disconnect" ? "nobody" : reason));
    socket.connect().emit("who", resolve);
  });
  return within("the user", answer);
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
  "a removed member": {
    results: [["while offline", "later"], []],
    async play({ io, client, run }) {
      const members = new Set(["bob"]);
      io.on("connection", (socket) => socket.join(["user:bob", ...(members.has("bob") ? ["group"] : [])]));
      const posts = [];
      const socket = await untilConnected(client().on("post", (post) => posts.push(post)));
      await flush(io, socket);
      await goOffline(socket);
      await until("an offline socket", async () => (await io.fetchSockets()).length === 0);
      members.delete("bob");
      await run({ io, user: "bob", room: "group" });
      io.to("group").emit("post", "while offline");
      await Promise.all([next(io, "connection"), recover(socket)]);
      io.to("group").emit("post", "later");
      await flush(io, socket);
      return posts;
    },
  },
  "a login in the connection handler": {
    results: [["after the ban"], []],
    async play({ io, client, run }) {
      let isBanned = false;
      await run({ io, isAllowed: () => !isBanned });
      const posts = [];
      const socket = await untilConnected(client().on("post", (post) => posts.push(post)));
      await flush(io, socket);
      await goOffline(socket);
      isBanned = true;
      await emitAndCommit(io, "post", "after the ban");
      socket.connect();
      await until("a refusal or a disconnect", () => !socket.active);
      return posts;
    },
  },
  "a logout just before a crash": {
    nodes: 3,
    results: ["ann", "nobody"],
    async play({ t, cluster, io, run }) {
      io.on("connection", (socket) => {
        socket.on("login", (user) => (socket.data.user = user));
        socket.on("who", (ack) => ack(socket.data.user ?? "nobody"));
        run({ socket });
      });
      return userAfterCrash(t, cluster);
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
  "an own protocol for catching up": {
    results: [
      [[1], "waits"],
      [[1], "saves"],
    ],
    async play({ io, client, run }) {
      const changes = [];
      io.on("connection", (socket) =>
        socket.on("catch up", (revision, ack) => {
          for (const change of changes.slice(revision)) socket.emit("missed", change, change === changes.at(-1));
          ack();
        }),
      );
      const applied = [];
      let state = "waits";
      const editor = {
        revision: 0,
        apply: ({ id }) => applied.push((editor.revision = id)),
        resumeSaving: () => (state = "saves"),
      };
      const socket = await untilConnected(client().on("change", editor.apply));
      await run({ socket, editor });
      await flush(io, socket);
      await goOffline(socket);
      changes.push({ id: 1 });
      await emitAndCommit(io, "change", changes[0]);
      await Promise.all([ask(socket, "catch up", editor.revision), recover(socket)]);
      await flush(io, socket);
      return [applied, state];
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
  "a late clean-up by socket id": {
    results: [false, true],
    async play({ io, client, run }) {
      const terminals = new Map();
      const quits = [];
      io.on("connection", (socket) => {
        terminals.set(socket.id, { quit: () => new Promise((resolve) => quits.push(resolve)) });
        socket.on("has terminal", (ack) => ack(terminals.has(socket.id)));
        if (!socket.recovered) run({ socket, terminals });
      });
      const socket = await untilConnected(client());
      await flush(io, socket);
      await goOffline(socket);
      await Promise.all([next(io, "connection"), recover(socket)]);
      quits[0]();
      return ask(socket, "has terminal");
    },
  },
  "an instance of a class in socket.data": {
    results: ["TypeError", 2],
    play({ io, client, run }) {
      class Cart {
        items = new Set();
        add(item) {
          return this.items.add(item).size;
        }
      }
      io.on("connection", (socket) => run({ socket, Cart }));
      return useAfterRecovery(io, client(), (data, item) => data.cart.add(item));
    },
  },
  "a timer in socket.data": {
    results: ["TypeError", "ann"],
    play({ io, client, run }) {
      const unrefTimeout = (...args) => setTimeout(...args).unref();
      io.on("connection", (socket) => run({ socket, user: "ann", onIdle() {}, setTimeout: unrefTimeout }));
      return useAfterRecovery(io, client(), (data) => data.idleTimer.refresh() && data.user);
    },
  },
  "a shared collection": {
    results: [undefined, "written"],
    async play({ io, client, run }) {
      const sheets = new Map([["plan", new Map()]]);
      io.on("connection", (socket) => run({ socket: socket.on("sync", (ack) => ack()), sheets, name: "plan" }));
      const socket = await untilConnected(client());
      await ask(socket, "sync");
      await flush(io, socket);
      await goOffline(socket);
      await recover(socket);
      await ask(socket.emit("write", "A1", "written"), "sync");
      return sheets.get("plan").get("A1");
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
  "a route in another worker": {
    results: [[], ["uploaded", "to the room"]],
    async play({ t, cluster, client, run }) {
      const events = [];
      const socket = await untilConnected(client());
      const io = await serve(t, cluster);
      socket.onAny((event) => events.push(event));
      await run({ io, id: socket.id });
      io.to("uploads").emit("to the room");
      await flush(io, socket);
      return events.slice(0, -1);
    },
  },
};

test("each block of the page has a pattern here", () => assert.equal(DIFFS.length, Object.keys(PATTERNS).length));

for (const [index, [name, { nodes = 1, results, play }]] of Object.entries(PATTERNS).entries())
  for (const isFixed of [false, true])
    test(`${name} ${isFixed ? "is harmless with" : "breaks code without"} the fix`, async (t) => {
      const code = DIFFS[index].replaceAll(isFixed ? /^-.*|^\+/gm : /^\+.*|^-/gm, "");
      const run = (variables, lastLine = "") =>
        new AsyncFunction(...Object.keys(variables), code + lastLine)(...Object.values(variables));
      const cluster = await startCluster(t, nodes, RECOVERY);
      const io = await serve(t, cluster, { flotilla: { handover: "reconnect" } });
      const [{ url }] = cluster.nodes;
      const client = (options) => open(t, url, options);
      assert.deepEqual(await play({ t, cluster, io, url, client, run }), results[Number(isFixed)]);
    });

test("the page's lines for Python are those of apps/checklist.py", () => {
  const lines = [...PAGE.matchAll(/In Python, .*?(?:call|begin with) `(.*?)`/g)].map(([, line]) => line);
  const app = readFileSync(path("test/apps/checklist.py"), "utf8");
  assert.deepEqual(
    lines.map((line) => app.includes(line)),
    [true, true, true],
  );
});

const PYTHON_PATTERNS = {
  "a removed member": {
    results: [["while offline", "later"], []],
    async play({ client }) {
      const [admin, socket] = [await client("ann"), await client("bob")];
      const posts = [];
      socket.on("post", (post) => posts.push(post));
      await goOffline(socket);
      await until("an offline socket", async () => !(await ask(admin, "online")).includes("bob"));
      await ask(admin, "remove", "bob", "group");
      await ask(admin, "post", "group", "while offline");
      await recover(socket);
      await ask(admin, "post", "group", "later");
      await Promise.all([next(socket, "flushed"), ask(admin, "flush")]);
      return posts;
    },
  },
  "a late clean-up by socket id": {
    results: [false, true],
    async play({ client }) {
      const socket = await client("eve");
      await goOffline(socket);
      await recover(socket);
      await ask(socket, "let terminals quit");
      return ask(socket, "has terminal");
    },
  },
  "an object in the session": {
    results: [false, true],
    async play({ client }) {
      const socket = await client("joe");
      await ask(socket, "begin");
      assert.ok(await ask(socket, "has lock"));
      await goOffline(socket);
      await recover(socket);
      await ask(socket, "begin");
      return ask(socket, "has lock");
    },
  },
  // It kills a node, so it comes last.
  "a logout just before a crash": {
    results: ["ann", "nobody"],
    play: ({ t, cluster }) => userAfterCrash(t, cluster, { user: "kim" }),
  },
};

for (const isFixed of [false, true])
  test(`in Python, ${isFixed ? "with" : "without"} the fixes`, async (t) => {
    const cluster = await startCluster(t, 3, RECOVERY);
    const [node] = cluster.nodes;
    await cluster.worker("checklist.py", [node], { FLOTILLA_SESSION_KEYS: "user", IS_FIXED: isFixed ? "1" : "" });
    for (const [name, { results, play }] of Object.entries(PYTHON_PATTERNS))
      await t.test(`${name} ${isFixed ? "is harmless" : "breaks code"}`, async (t) => {
        async function client(user) {
          const socket = await untilConnected(open(t, node.url, { auth: { user } }));
          await Promise.all([next(socket, "flushed"), ask(socket, "flush")]);
          return socket;
        }
        assert.deepEqual(await play({ t, cluster, client }), results[Number(isFixed)]);
      });
  });
