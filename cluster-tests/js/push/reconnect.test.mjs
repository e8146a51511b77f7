// What the call `reconnect` takes away, for each value of `compatibility`.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Cluster } from "../../../workers/test/lib/cluster.mjs";
import { untilConnected } from "../../../workers/test/lib/connect.mjs";
import { signToken } from "../../../workers/test/lib/tokens.mjs";
import { until } from "../lib/until.mjs";
import { SECRET, SETTINGS, call, heardBy, note, ok, open } from "./push.mjs";

const token = (sub, rooms, age = 0) => signToken(SECRET, { sub, rooms, iat: Date.now() / 1000 - age });
const toUser = (namespace, user) => ({ namespace, session: { user } });

/** Resolves to a connected client. `fetches` counts the calls of `getToken`. */
async function login(t, node, namespace, user, getToken) {
  const client = open(t, node.url + namespace, async (give) => {
    client.fetches += 1;
    give({ token: await getToken() });
  });
  client.fetches = 0;
  await untilConnected(client);
  const to = { ...toUser(namespace, user), rooms: [client.id] };
  await until("the session", async () => (await ok(node, "sockets", { to })).total === 1);
  return client;
}

async function roomsOf(node, client) {
  const { sockets } = await ok(node, "sockets", { to: { namespace: client.nsp, rooms: [client.id] } });
  return sockets[0].rooms.filter((room) => !room.startsWith("user:")).sort();
}

async function goOffline(client) {
  client.io.reconnection(false).engine.close();
  await until("the loss", () => !client.connected);
}

function comeBack(client) {
  client.io.reconnection(true);
  return untilConnected(client.connect());
}

const untilNewSocket = (client, id) => until("a new socket", () => client.connected && client.id !== id);

test("on nodes that disagree on compatibility, the node of the call decides", async (t) => {
  const cluster = new Cluster();
  t.after(() => cluster.stop());
  const newest = await cluster.addNode({ ...SETTINGS, compatibility: "0.1.5" });
  const unset = await cluster.addNode({ ...SETTINGS, compatibility: undefined });
  const oldest = await cluster.addNode({ ...SETTINGS, compatibility: "0.1.3" });

  await t.test("0.1.5 gives a new socket to a connected client and to an offline one", async (t) => {
    for (const isOffline of [false, true]) {
      const client = await login(t, unset, "/kept", "ann", () => token("ann", ["lobby"]));
      const { id } = client;
      if (isOffline) await goOffline(client);
      await ok(newest, "reconnect", { to: toUser("/kept", "ann") });
      if (isOffline) await comeBack(client);
      await untilNewSocket(client, id);
      assert.deepEqual([client.recovered, await roomsOf(unset, client)], [false, ["lobby"]]);
      client.close();
    }
  });

  for (const namespace of ["/", "/kept"]) {
    await t.test(`0.1.5 asks again for the tokens that were under way in ${namespace}`, async (t) => {
      let rooms = ["staff", "board"];
      const delay = {};
      const getToken = async () => {
        // A clock that runs ahead must not make the token count as fresh.
        const signed = token("bob", rooms, -5);
        await delay.promise;
        return signed;
      };
      const tabs = [
        await login(t, unset, namespace, "bob", getToken),
        await login(t, unset, namespace, "bob", getToken),
      ];
      rooms = ["staff"];
      delay.promise = new Promise((resolve) => (delay.end = resolve));
      await ok(newest, "reconnect", { to: toUser(namespace, "bob") });
      await until("the second fetches", () => tabs.every((tab) => tab.fetches === 2));
      rooms = [];
      await ok(newest, "reconnect", { to: toUser(namespace, "bob") });
      // The clients' node has applied the call after this.
      await ok(unset, "emit", note({ namespace, rooms: ["nobody"] }, ""));
      delay.end();
      for (const tab of tabs) assert.deepEqual([await roomsOf(unset, await untilConnected(tab)), tab.fetches], [[], 3]);
    });

    await t.test(`0.1.5 asks once more for an older token in ${namespace}, and then takes it`, async (t) => {
      const cached = token("cat", ["lobby"], 60);
      const client = await login(t, unset, namespace, "cat", () => cached);
      const { id } = client;
      await ok(newest, "reconnect", { to: { namespace, rooms: [id] } });
      await untilNewSocket(client, id);
      assert.deepEqual([client.fetches, client.refusals], [3, []]);
      const other = await login(t, unset, namespace, "dan", () => token("dan", [], 60));
      assert.equal(other.fetches, 1);
    });
  }

  /** The user gets `doc` from a call. After `reconnect`, the token has `later` too. */
  async function afterJoin(t, caller, user, later) {
    let rooms = ["lobby"];
    const client = await login(t, newest, "/kept", user, () => token(user, rooms));
    await ok(caller, "join", { to: toUser("/kept", user), rooms: ["doc"] });
    await heardBy(caller, [client]);
    await goOffline(client);
    await ok(caller, "emit", note({ namespace: "/kept", rooms: ["doc"] }, "doc before"));
    rooms = ["lobby", later];
    await ok(caller, "reconnect", { to: toUser("/kept", user) });
    for (const room of ["lobby", "doc"]) await ok(caller, "emit", note({ namespace: "/kept", rooms: [room] }, room));
    await comeBack(client);
    const [heard] = await heardBy(caller, [client]);
    return { recovered: client.recovered, rooms: await roomsOf(newest, client), heard };
  }

  await t.test("0.1.3 recovers a socket without the room of a call, and without its packets", async (t) => {
    const expected = { recovered: true, rooms: ["lobby", "premium"], heard: ["lobby"] };
    assert.deepEqual(await afterJoin(t, oldest, "eve", "premium"), expected);
  });

  await t.test("0.1.3 keeps the room of a call, with its packets, if the token grants it", async (t) => {
    const expected = { recovered: true, rooms: ["doc", "lobby"], heard: ["doc before", "lobby", "doc"] };
    assert.deepEqual(await afterJoin(t, oldest, "fay", "doc"), expected);
  });

  await t.test("without the setting, the room of a call costs the recovery", async (t) => {
    const expected = { recovered: false, rooms: ["lobby", "premium"], heard: [] };
    assert.deepEqual(await afterJoin(t, unset, "gus", "premium"), expected);
  });
});

test("below feature level 6, 0.1.5 refuses the call rather than keep a permission", async (t) => {
  const cluster = new Cluster();
  t.after(() => cluster.stop());
  const node = await cluster.addNode({ ...SETTINGS, compatibility: "0.1.5", "cluster.max_feature_level": 5 });
  const { status, error } = await call(node, "reconnect", { to: toUser("/", "ann") });
  assert.deepEqual([status, error.code], [503, "Upgrading"]);
});
