// Private and granted rooms of the client package, on a node of this version and of the last release.

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect } from "../../../workers/client/dist/index.js";
import { Cluster, FLOTILLA } from "../../../workers/test/lib/cluster.mjs";
import { NEWEST_RELEASE, releasedProgram } from "../../../workers/test/lib/releases.mjs";
import { until } from "../lib/until.mjs";
import { SETTINGS, note, ok, tokenFor } from "./push.mjs";

const ROOMS = {
  ...SETTINGS,
  "namespaces./.recovery.max_age": "2m",
  "presence.rooms": "chat:*",
  "publish.events": "cursor",
  "publish.rooms": "chat:*",
  "publish.rate": 5,
};
const untilStatus = (status, ...rooms) => until(status, () => rooms.every((room) => room.status === status));

/** `claimsFor(rooms)` plays the backend. */
function openPage(t, node, claimsFor) {
  const token = (_signal, { rooms }) => tokenFor(node, claimsFor(rooms));
  const client = connect(node.url, { privateRooms: true, token, onError() {}, socket: { reconnectionDelay: 50 } });
  t.after(client.close);
  client.heard = [];
  client.socket.on("note", (value) => client.heard.push(value));
  return client;
}

/** Returns those of the rooms whose events reach the client. */
async function reachedRooms(node, client, rooms) {
  for (const room of rooms) await ok(node, "emit", note({ rooms: [room] }, room));
  await ok(node, "emit", note({ rooms: [client.socket.id] }, "end"));
  await until("the last event", () => client.heard.at(-1) === "end");
  return client.heard.splice(0).slice(0, -1);
}

for (const release of [undefined, NEWEST_RELEASE]) {
  test(`on ${release ?? "this version"}`, async (t) => {
    const program = release ? releasedProgram(t, release) : FLOTILLA;
    if (!program) return;
    const cluster = new Cluster([program]);
    t.after(() => cluster.stop());
    const node = await cluster.addNode(ROOMS);

    await t.test("a page changes rooms and recovers without a reload, and loses a room by reconnect", async (t) => {
      const own = new Set(["chat:home", "chat:a", "chat:b"]);
      const all = [...own];
      const client = openPage(t, node, (rooms) => ({ sub: "ann", may_join: rooms.filter((it) => own.has(it)) }));
      const home = client.join("chat:home");
      await untilStatus("joined", home);
      const { epoch } = home;
      for (const name of ["chat:a", "chat:b"]) {
        const room = client.join(name);
        await untilStatus("joined", room);
        assert.deepEqual(await reachedRooms(node, client, all), ["chat:home", name]);
        room.leave();
      }
      client.socket.io.engine.close();
      await until("the recovery", () => client.socket.recovered && home.status === "joined");
      assert.deepEqual([await reachedRooms(node, client, ["chat:home"]), home.epoch], [["chat:home"], epoch]);

      own.delete("chat:home");
      await ok(node, "reconnect", { to: { rooms: ["user:ann"] } });
      await untilStatus("refused", home);
      assert.deepEqual(await reachedRooms(node, client, all), []);
    });

    for (const way of ["token", "call"]) {
      await t.test(`a room that a ${way} has granted works like a joined one`, async (t) => {
        const name = `chat:${way}`;
        const rooms = [name, `presence:${name}`];
        const to = { rooms: [`user:${way}`] };
        const client = openPage(t, node, () => ({ sub: way, rooms: way === "token" ? rooms : [] }));
        if (way === "call") {
          await untilStatus("connected", client);
          await ok(node, "join", { to, rooms });
          await reachedRooms(node, client, []);
        }
        const room = client.join(name);
        const list = client.watch(name);
        const other = openPage(t, node, () => ({ sub: "bob", may_join: rooms })).join(name);
        await untilStatus("joined", room, list, other);
        await until("both members", () => list.members?.length === 2);
        let cursor;
        other.onPublished("cursor", ({ data }) => (cursor = data));
        for (let x = 1; x <= 20; x++) room.publish("cursor", x);
        await until("the last cursor", () => cursor === 20);

        room.leave();
        assert.deepEqual(await reachedRooms(node, client, [name]), [name]);
        await ok(node, "leave", { to, rooms });
        await untilStatus("refused", client.join(name));
        assert.deepEqual(await reachedRooms(node, client, [name]), []);
      });
    }
  });
}
