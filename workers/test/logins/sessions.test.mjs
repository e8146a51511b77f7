// Sessions and session filters: across three nodes, and without a cluster.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { after, before, test } from "node:test";
import { Server } from "@flotilla/socket.io";
import { Server as OfficialServer } from "socket.io";
import { SessionCopy } from "../../node/lib/data/session-copy.js";
import { ask, next } from "../lib/clients.mjs";
import { Cluster, until } from "../lib/cluster.mjs";
import { connected, serve } from "../lib/servers.mjs";

const cluster = new Cluster();
const { nodes } = cluster;
before(() => cluster.start(3, { "namespaces./kept.recovery.max_age": "2m" }));
after(() => cluster.stop());

const inCluster = (t, node, options) => serve(t, cluster, { node, flotilla: { handover: "reconnect" }, ...options });

async function alone(t, options) {
  const http = createServer().listen(0, "127.0.0.1");
  const io = new Server(http, { ...options, flotilla: false });
  t.after(() => io.close());
  await once(http, "listening");
  return Object.assign(io, { url: `http://127.0.0.1:${http.address().port}` });
}

/** Each gives two servers, which may be the same, and three addresses for clients. */
const SETUPS = {
  "in a cluster": async (t, options) => {
    const servers = [await inCluster(t, nodes[0], options), await inCluster(t, nodes[1], options)];
    for (const io of servers) await until("two workers", async () => (await io.of("/").adapter.serverCount()) === 2);
    return { servers, urls: nodes.map(({ url }) => url) };
  },
  "without a cluster": async (t, options) => {
    const io = await alone(t, options);
    return { servers: [io], urls: [io.url, io.url, io.url] };
  },
};

/** Connects a client whose middleware writes `session`. `seen` has the first argument of each event "news". */
async function member(t, { servers }, url, session, namespace = "/") {
  const sockets = { get: (id) => servers.map((io) => io._nsps.get(namespace)?.sockets.get(id)).find(Boolean) };
  const [client, socket] = await connected(t, { sockets }, url + namespace, { auth: session });
  const seen = [];
  client.on("news", (value) => seen.push(value)).on("who", (ack) => ack(session.name));
  return { client, socket, seen };
}

function writeSession(socket, proceed) {
  const { name, team } = socket.handshake.auth;
  if (!socket.recovered) socket.setSession({ name, team });
  proceed();
}

async function threeMembers(t, setup, namespace) {
  const sessions = [
    { name: "ann", team: 7 },
    { name: "bea", team: 7 },
    { name: "cyd", team: "7" },
  ];
  return Promise.all(sessions.map((session, i) => member(t, setup, setup.urls[i], session, namespace)));
}

/** Waits until all earlier emits have arrived, and returns what each member has seen. */
async function seenBy(members, sender) {
  await Promise.all([...members.map(({ client }) => next(client, "end")), sender.emit("end")]);
  return members.map(({ seen }) => seen.splice(0));
}

for (const [where, start] of Object.entries(SETUPS)) {
  test(`${where}, a filter selects for emits, acks, fetches, joins, leaves and disconnects`, async (t) => {
    const setup = await start(t);
    const [io] = setup.servers;
    for (const server of setup.servers) server.use(writeSession);
    const members = await threeMembers(t, setup);
    const [ann, bea, cyd] = members;
    const names = async (target) => (await target.fetchSockets()).map(({ session }) => session.name).sort();
    const team = io.session({ team: 7 });

    team.emit("news", Buffer.from("team"));
    team.except(ann.socket.id).emit("news", "not ann");
    io.to([ann.socket.id, cyd.socket.id]).session({ team: "7" }).emit("news", "text");
    team.session({ name: "ann" }).emit("news", "both keys");
    io.session({ team: null }).emit("news", "nobody");
    ann.socket.broadcast.session({ team: 7 }).emit("news", "others");
    assert.deepEqual(await seenBy(members, io), [
      [Buffer.from("team"), "both keys"],
      [Buffer.from("team"), "not ann", "others"],
      ["text"],
    ]);
    await Promise.all([next(bea.client, "news"), io.volatile.session({ name: "bea" }).emit("news")]);
    assert.deepEqual((await team.timeout(40_000).emitWithAck("who")).sort(), ["ann", "bea"]);
    assert.deepEqual([await names(team), await names(io.local.session({ name: "nobody" }))], [["ann", "bea"], []]);
    assert.deepEqual([...(await io.session({ team: "7" }).allSockets())], [cyd.socket.id]);

    team.socketsJoin("deck");
    io.session({ name: "ann" }).socketsLeave("deck");
    assert.deepEqual(await names(io.in("deck")), ["bea"]);
    await until("socket.rooms", () => bea.socket.rooms.has("deck") && !ann.socket.rooms.has("deck"));
    await Promise.all([next(ann.client, "disconnect"), next(bea.client, "disconnect"), team.disconnectSockets()]);
    assert.deepEqual(await names(io), ["cyd"]);
  });

  test(`${where}, a write takes effect between the emits before and after it`, async (t) => {
    const setup = await start(t);
    for (const server of setup.servers) server.use(writeSession);
    for (const { client, socket, seen } of await threeMembers(t, setup)) {
      const own = socket.nsp.to(socket.id);
      socket.on("count", (ack) => {
        const count = (socket.session.count ?? 0) + 1;
        own.session({ count }).emit("news", "too early");
        socket.setSession({ count, team: undefined });
        own.session({ count }).emit("news", count);
        ack();
      });
      await Promise.all(Array.from({ length: 5 }, () => ask(client, "count")));
      assert.deepEqual(seen, [1, 2, 3, 4, 5]);
      assert.deepEqual(Object.keys(socket.session).sort(), ["count", "name"]);
      assert.throws(() => (socket.session.count = 0), TypeError);
    }
  });

  test(`${where}, the parent of dynamic namespaces filters in each child`, async (t) => {
    const setup = await start(t);
    const parents = setup.servers.map((server) => server.of(/^\/team-/).use(writeSession));
    const members = await threeMembers(t, setup, "/team-1");
    const parent = parents.find(({ children }) => children.size > 0);
    parent.session({ team: 7 }).emit("news", 1);
    assert.deepEqual(await seenBy(members, parent), [[1], [1], []]);
  });

  test(`${where}, a whole number and its decimal string are one user`, async (t) => {
    const setup = await start(t);
    const [io] = setup.servers;
    for (const server of setup.servers)
      server.use((socket, proceed) => (socket.setSession({ user: socket.handshake.auth.user }), proceed()));
    const members = await Promise.all([7, "7", "07"].map((user, i) => member(t, setup, setup.urls[i], { user })));
    io.session({ user: 7 }).emit("news", "number");
    io.session({ user: "7" }).session({ user: 7 }).emit("news", "both");
    assert.deepEqual(await seenBy(members, io), [["number", "both"], ["number", "both"], []]);
    const local = await Promise.all(setup.servers.map((server) => server.local.session({ user: "7" }).fetchSockets()));
    assert.deepEqual(new Set(local.flat().map(({ session }) => session.user)), new Set([7, "7"]));
    assert.throws(() => io.session({ team: "7" }).session({ team: 7 }), /two values/);
  });

  test(`${where}, a recovered socket has its session, and gets only the missed packets that match`, async (t) => {
    const setup = await start(t, where === "in a cluster" ? {} : { connectionStateRecovery: {} });
    const [kept] = setup.servers.map((server) => server.of("/kept").use(writeSession));
    const ann = await member(t, setup, setup.urls[0], { name: "ann", team: 7 }, "/kept");
    await seenBy([ann], kept);
    ann.client.io.engine.close();
    await next(ann.socket, "disconnect");
    for (const team of [8, 7]) kept.session({ team }).emit("news", team);
    const [socket] = await Promise.all([next(kept, "connection"), next(ann.client.connect(), "news")]);
    assert.deepEqual([socket.recovered, socket.session, ann.seen], [true, { name: "ann", team: 7 }, [7]]);
  });

  test(`${where}, bad filters and values throw, and an application can still use socket.session itself`, async (t) => {
    const setup = await start(t);
    const [io] = setup.servers;
    const { socket } = await member(t, setup, setup.urls[0], {});
    const tooMany = Object.fromEntries(Array.from({ length: 17 }, (_, i) => [i, i]));
    for (const filter of [undefined, null, {}, [7], "7", new Map(), { a: undefined }, { a: NaN }, { a: [1] }, tooMany])
      assert.throws(() => io.session(filter), TypeError);
    assert.throws(() => io.session({ team: 7 }).session({ team: 8 }), /two values for "team"/);
    for (const values of [null, [], "a", { a: 1n }, { a() {} }])
      assert.throws(() => socket.setSession(values), TypeError);
    assert.equal(socket.session, undefined, "an application may take its presence for a login");
    socket.session = "its own";
    socket.setSession({ team: 7 });
    assert.deepEqual([socket.session, (await io.session({ team: 7 }).fetchSockets()).length], ["its own", 1]);
  });
}

test("the next worker gets the session", async (t) => {
  const old = await inCluster(t, nodes[0], { flotilla: { handover: "seamless" } });
  const [client, socket] = await connected(t, old, nodes[2].url);
  socket.setSession({ team: 7 });
  const successor = await inCluster(t, nodes[2], { flotilla: { handover: "seamless" } });
  await old.close();
  const again = await until("the socket", () => successor.of("/").sockets.get(client.id));
  await until("its session", () => again.session?.team === 7);
  client.close();
});

test("the warning for a refused write has its code, and undoes the write at once", async (t) => {
  const io = await inCluster(t, nodes[0]);
  for (const node of [nodes[0], nodes[1]]) {
    const [client, socket] = await connected(t, io, node.url);
    socket.setSession({ text: "x".repeat(100_000) });
    const { name, code } = await next(process, "warning");
    assert.deepEqual([name, code, socket.session], ["FlotillaWarning", "SessionTooLarge", undefined]);
    client.close();
  }
});

test("a late report does not undo a newer write, and the last report wins over a refused one", (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const copy = new SessionCopy({ old: true });
  copy.write({ set: { count: 1 }, remove: [] });
  t.mock.timers.tick(60_000);
  assert.equal(copy.values.count, 1, "slow middleware keeps its write");
  copy.expectReports();
  copy.write({ set: { count: 2 }, remove: ["old"] });
  copy.report({ old: true, count: 1, other: 1 });
  assert.deepEqual(copy.values, { count: 2, other: 1 });
  copy.report({ count: 2, other: 1 });
  copy.report({ count: 9, other: 1 });
  assert.equal(copy.values.count, 9);
  copy.write({ set: { refused: true }, remove: [] });
  t.mock.timers.tick(60_000);
  assert.deepEqual(copy.values, { count: 9, other: 1 });
});

test("writes that the node never reports expire, also without a pause", () => {
  const copy = new SessionCopy({ state: "idle" });
  copy.expectReports();
  for (let second = 0; second < 100; second++) {
    copy.write({ set: { state: "busy", [`job${second}`]: true }, remove: [] }, second * 1000);
    copy.write({ set: { state: "idle" }, remove: [`job${second}`] }, second * 1000);
  }
  copy.report({ state: "idle", job0: "of the backend" });
  assert.deepEqual({ ...copy.values }, { state: "idle", job0: "of the backend" });
});

test("npm's own server refuses a filter, which it would ignore", () => {
  assert.throws(() => new OfficialServer().of("/").session({ team: 7 }), /needs a Server of @flotilla/);
});

test("a refusal in the middleware keeps the other writes until the node reports", () => {
  const copy = new SessionCopy({});
  copy.write({ set: { user: "7" }, remove: [] });
  copy.refused();
  assert.deepEqual({ ...copy.values }, { user: "7" });
  copy.expectReports();
  copy.refused();
  assert.deepEqual({ ...copy.values }, {});
});
