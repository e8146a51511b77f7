// A large collection that sockets share in `socket.data` is not encoded for each event, but its copies still follow.

import assert from "node:assert/strict";
import { test } from "node:test";
import { SavedData } from "../../node/lib/data/saved-data.js";
import { CacheLookup, SharedCollections } from "../../node/lib/data/shared-collections.js";
import { until } from "../lib/cluster.mjs";
import { printedWarnings } from "../lib/printed-warnings.mjs";
import { admit, scriptedServer, sync } from "../lib/scripted-server.mjs";

const RULES = { maxDataBytes: 2000, hasRecovery: true };
const LARGE = "x".repeat(1100);

test("a large shared collection is walked once between two sweeps, also if it is nested or never fits", (t) => {
  const warnings = printedWarnings(t);
  for (const [text, wrap] of [
    [LARGE, (players) => ({ players })],
    [LARGE, (players) => new Set([{ players }])],
    ["x".repeat(3000), (players) => players],
  ]) {
    const player = { toJSON: t.mock.fn(() => ({ text })) };
    const players = new Map([["ann", player]]);
    const cache = new SharedCollections();
    const sockets = [1, 2].map((id) => ({ id, saved: new SavedData({}, RULES), data: { room: wrap(players) } }));
    const saveAll = () => sockets.map(({ id, saved, data }) => saved.update(data, new CacheLookup(cache, id)));
    saveAll();
    cache.expire();
    player.toJSON.mock.resetCalls();
    for (let round = 0; round < 10; round += 1) assert.deepEqual(saveAll(), [undefined, undefined]);
    assert.equal(player.toJSON.mock.callCount(), 1);
  }
  assert.equal(warnings.filter((line) => /"room".*private copy/.test(line)).length, 1);
});

test("the copy follows an event, and is exact at a join, an end and a handover", async (t) => {
  printedWarnings(t);
  const { io, link } = await scriptedServer(t, { max_data_bytes: RULES.maxDataBytes });
  const cells = new Map([["notes", LARGE]]);
  io.on("connection", (socket) => {
    socket.data.cells = cells;
    socket.on("write", (value) => cells.set("A1", value)).on("join", () => socket.join("sheet"));
  });
  for (const number of [1, 2, 3]) await admit(io, link, number);
  const write = (value) => ["event", 1, ["write", value], 0, 0];
  const hasCopy = (frames, number, value) =>
    frames.some(([kind, s, data]) => kind === "data" && s === number && JSON.stringify(data).includes(value));

  link.send(write("later"));
  await until("the copy", () => hasCopy(link.frames, 1, "later"));
  link.send(write("joined"), ["event", 2, ["join"], 0, 0]);
  assert.ok(hasCopy(await sync(link), 2, "joined"));
  link.send(write("ended"), ["disconnected", 2, "transport close"]);
  assert.ok(hasCopy(await sync(link), 2, "ended"));
  cells.set("A1", "handed over");
  await io.close();
  assert.ok(hasCopy(link.frames, 3, "handed over"));
});

const withRights = () => new Map([["ann", new Set(["admin"])]]);
const rename = (map) => map.set("ann", "guest");

for (const [name, collection, change, isReload] of [
  ["a small shared Map", withRights(), rename],
  ["the size of a large shared Map", withRights().set("notes", LARGE), (map) => map.set("bob", "guest")],
  ["the size of a Set in a large shared Map", withRights().set("notes", LARGE), (map) => map.get("ann").add("guest")],
  ["a large Map whose other socket has ended", withRights().set("notes", LARGE), rename, true],
  ["a small Map that could not be saved", new Map([["ann", () => {}]]), rename],
]) {
  test(`the message with the ack has the change of ${name}`, async (t) => {
    printedWarnings(t);
    const { io, link } = await scriptedServer(t, { max_data_bytes: RULES.maxDataBytes });
    io.on("connection", (socket) => {
      socket.data.users = collection;
      socket.on("change", (ack) => ack(void change(collection)));
    });
    for (const number of [1, 2]) await admit(io, link, number);
    if (isReload) link.send(["disconnected", 1, "transport close"]);
    link.send(["event", 2, ["anything"], 0, 0]);
    await sync(link);
    const messages = [];
    link.ws.on("message", (text) => messages.push(String(text)));
    link.send(["event", 2, ["change"], 0, 1]);
    assert.match(await until("the ack", () => messages.find((text) => text.includes('["ack",'))), /\["data",2,.*guest/);
  });
}
