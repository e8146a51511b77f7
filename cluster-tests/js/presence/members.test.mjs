// Who is a member, and what watchers and callers see of that.

import assert from "node:assert/strict";
import { test } from "node:test";
import { until } from "../lib/until.mjs";
import { call, heardBy, note, ok } from "../push/push.mjs";
import { range, startSite, tokenOf, untilList } from "./site.mjs";

const untilNoSockets = (node, to) => until("no sockets", async () => (await ok(node, "sockets", { to })).total === 0);

test("tabs on three nodes, reloads and a new token cause one joined and one left", async (t) => {
  const site = await startSite(t, 3);
  const { nodes, backend } = site;
  let tabs = await Promise.all(nodes.map((node) => site.connect(node, "7")));
  await backend.untilTable(["user:7 7"]);
  await tabs[0].emitWithAck("flotilla:token", tokenOf("7", { rooms: ["news"] }));
  for (const round of range(20)) {
    for (const tab of tabs) tab.close();
    await untilNoSockets(nodes[0], { rooms: ["user:7"] });
    // Then the leader has seen the user without a socket.
    if (round === 0) await site.settle();
    tabs = [await site.connect(nodes[round % 3], "7")];
  }
  await site.settle();
  tabs[0].close();
  await backend.untilTable([]);
  assert.deepEqual(backend.heard("user:7"), ["joined", "left"]);
  const { seq, at, ...left } = backend.events.at(-1);
  assert.deepEqual(left, { type: "left", namespace: "/", room: "user:7", user: "7" });
  assert.ok(Number.isSafeInteger(seq) && new Date(at).toISOString() === at);
});

test("a watcher needs its token's word, and sees only the named keys and none of the user's packets", async (t) => {
  const site = await startSite(t, 1, { "presence.grace": "1h" });
  const [node] = site.nodes;
  const session = { name: "<b>Ann\u2028\"", email: "secret" };
  const ann = await site.connect(node, "8", { session, may_join: ["doc:*"] });
  const stranger = await site.connect(node, "9", { may_join: ["*", "presence*"] });
  assert.equal((await stranger.emitWithAck("join", "presence:user:8")).error, "Forbidden");
  assert.equal(await stranger.emitWithAck("join", "presence:other"), undefined, "a room without presence is as before");
  const friend = await site.connect(node, "10", { rooms: ["presence:doc:1"], may_join: ["presence:user:8"] });
  assert.equal((await friend.emitWithAck("join", "presence:user:9")).error, "Forbidden");
  await friend.emitWithAck("join", "presence:user:8");
  await untilList(friend, "user:8", ["8"]);
  assert.deepEqual(friend.lists["user:8"].get("8"), { name: session.name });
  stranger.emit("presence", { room: "user:8", count: 0, members: [] });
  await ok(node, "emit", note({ rooms: ["user:8"] }, "private"));
  assert.deepEqual(await heardBy(node, [ann, friend]), [["private"], []]);

  for (const [name, info] of [["Anna", { name: "Anna" }], ["x".repeat(1024), null]]) {
    await ok(node, "set_session", { to: { rooms: ["user:8"] }, set: { name } });
    await until("the new info", () => JSON.stringify(friend.lists["user:8"].get("8")) === JSON.stringify(info));
  }
  assert.deepEqual(site.backend.heard("user:8"), ["joined"]);
  await ann.emitWithAck("join", "doc:1");
  await untilList(friend, "doc:1", ["8"]);
  await ann.emitWithAck("leave", "doc:1");
  await untilList(friend, "doc:1", []);
  assert.deepEqual(friend.packets.at(-1), { room: "doc:1", count: 0, joined: [], left: ["8"] });
  assert.deepEqual(stranger.packets, []);

  await friend.emitWithAck("flotilla:token", tokenOf("10", { may_join: ["*"] }));
  assert.equal((await ok(node, "sockets", { to: { rooms: ["presence:user:8", "presence:doc:1"] } })).total, 0);
});

test("one call says which of 1,000 friends are online, and a large room has only a count", async (t) => {
  const site = await startSite(t, 1, { "presence.grace": "0s" });
  const [[node], users] = [site.nodes, range(230).map((number) => `u${number}`)];
  const watcher = await site.connect(node, "w", { rooms: ["presence:doc:1"] });
  const clients = users.map((user) => site.open(node, user, { rooms: ["doc:1"] }));
  await until("the count", () => watcher.packets.at(-1)?.count === users.length, () => watcher.packets.at(-1));
  assert.deepEqual(watcher.packets.at(-1), { room: "doc:1", count: users.length, members: null });

  const friends = range(1000).map((number) => `user:u${number}`);
  await until("all friends", async () => (await ok(node, "members", { to: { rooms: friends }, limit: 0 })).total === users.length);
  const { members, next } = await ok(node, "members", { to: { rooms: friends } });
  assert.deepEqual([members.map(({ user }) => user), next], [users.toSorted(), null]);
  assert.deepEqual(Object.keys(members[0]), ["room", "user", "info", "since"]);
  const paged = await site.members(node, ["user:u1", "doc:1", "doc:1", "doc:empty"]);
  assert.deepEqual(paged, [...users.toSorted().map((user) => `doc:1 ${user}`), "user:u1 u1"]);
  for (const [to, code] of [[{ rooms: ["news"] }, "BadTarget"], [{ rooms: ["presence:doc:1"] }, "BadTarget"], [{ everyone: true }, "BadRequest"]]) {
    assert.equal((await call(node, "members", { to })).error.code, code);
  }

  for (const client of clients.slice(100)) client.close();
  await untilList(watcher, "doc:1", users.slice(0, 100));
});

test("a recovered socket gets a fresh list, and its user has left only after the grace period", async (t) => {
  const site = await startSite(t, 3);
  const { nodes, backend } = site;
  const [claims, options] = [{ rooms: ["doc:1", "presence:doc:1"] }, { namespace: "/kept", reconnection: false }];
  const ann = await site.connect(nodes[0], "ann", claims, options);
  await untilList(ann, "doc:1", ["ann"]);
  const lengths = new Set();
  ann.on("presence", (...args) => lengths.add(args.length));
  async function awayUntil(what, happened) {
    const rooms = [ann.id];
    ann.io.engine.close();
    await untilNoSockets(nodes[0], { namespace: "/kept", rooms });
    await what();
    await until("the backend", happened);
    const count = ann.packets.length;
    ann.io.uri = nodes[1].url;
    ann.connect();
    await until("a list", () => ann.packets.length > count);
    assert.ok(ann.recovered && ann.packets[count].members);
  }
  await awayUntil(() => site.connect(nodes[2], "bob", claims, options), () => backend.table.has("doc:1 bob"));
  await untilList(ann, "doc:1", ["ann", "bob"]);
  await site.settle();
  assert.deepEqual(backend.heard("user:ann"), ["joined"]);
  await awayUntil(() => {}, () => !backend.table.has("user:ann ann"));
  await until("the return", () => backend.table.has("user:ann ann"));
  assert.deepEqual(backend.heard("user:ann"), ["joined", "left", "joined"]);
  await untilList(ann, "doc:1", ["ann", "bob"]);
  assert.deepEqual([...lengths], [2], "lists and changes have the same number of arguments");

  await site.connect(nodes[2], "ann", { ...claims, session: { name: "New" } }, options);
  await until("the new name", () => ann.lists["doc:1"].get("ann").name === "New");
  await awayUntil(() => site.settle(), () => true);
  await site.settle();
  assert.deepEqual(ann.lists["doc:1"].get("ann"), { name: "New" }, "a recovery brings no old name back");
});
