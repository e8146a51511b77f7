// What the call `reconnect` takes away.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Cluster } from "../../../workers/test/lib/cluster.mjs";
import { untilConnected } from "../../../workers/test/lib/connect.mjs";
import { signToken } from "../../../workers/test/lib/tokens.mjs";
import { until } from "../lib/until.mjs";
import { SECRET, SETTINGS, heardBy, note, ok, open } from "./push.mjs";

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

test("with the call at one node, and the clients at another", async (t) => {
  const cluster = new Cluster();
  t.after(() => cluster.stop());
  const caller = await cluster.addNode(SETTINGS);
  const owner = await cluster.addNode(SETTINGS);

  await t.test("a connected client and an offline one get a new socket", async (t) => {
    for (const isOffline of [false, true]) {
      const client = await login(t, owner, "/kept", "ann", () => token("ann", ["lobby"]));
      const { id } = client;
      if (isOffline) await goOffline(client);
      await ok(caller, "reconnect", { to: toUser("/kept", "ann") });
      if (isOffline) await comeBack(client);
      await untilNewSocket(client, id);
      assert.deepEqual([client.recovered, await roomsOf(owner, client)], [false, ["lobby"]]);
      client.close();
    }
  });

  for (const namespace of ["/", "/kept"]) {
    await t.test(`the node asks again for the tokens that were under way in ${namespace}`, async (t) => {
      let rooms = ["staff", "board"];
      const delay = {};
      const getToken = async () => {
        // A clock that runs ahead must not make the token count as fresh.
        const signed = token("bob", rooms, -5);
        await delay.promise;
        return signed;
      };
      const tabs = [
        await login(t, owner, namespace, "bob", getToken),
        await login(t, owner, namespace, "bob", getToken),
      ];
      rooms = ["staff"];
      delay.promise = new Promise((resolve) => (delay.end = resolve));
      await ok(caller, "reconnect", { to: toUser(namespace, "bob") });
      await until("the second fetches", () => tabs.every((tab) => tab.fetches === 2));
      rooms = [];
      await ok(caller, "reconnect", { to: toUser(namespace, "bob") });
      // The clients' node has applied the call after this.
      await ok(owner, "emit", note({ namespace, rooms: ["nobody"] }, ""));
      delay.end();
      for (const tab of tabs) assert.deepEqual([await roomsOf(owner, await untilConnected(tab)), tab.fetches], [[], 3]);
    });

    await t.test(`the node asks once more for an older token in ${namespace}, and then takes it`, async (t) => {
      const cached = token("cat", ["lobby"], 60);
      const client = await login(t, owner, namespace, "cat", () => cached);
      const { id } = client;
      await ok(caller, "reconnect", { to: { namespace, rooms: [id] } });
      await untilNewSocket(client, id);
      assert.deepEqual([client.fetches, client.refusals], [3, []]);
      const other = await login(t, owner, namespace, "dan", () => token("dan", [], 60));
      assert.equal(other.fetches, 1);
    });
  }

  await t.test("a client keeps the room of a call only if its token grants it, and gets no replay", async (t) => {
    for (const [user, granted] of Object.entries({ eve: "premium", fay: "doc" })) {
      let rooms = ["lobby"];
      const client = await login(t, owner, "/kept", user, () => token(user, rooms));
      await ok(caller, "join", { to: toUser("/kept", user), rooms: ["doc"] });
      await heardBy(caller, [client]);
      await goOffline(client);
      await ok(caller, "emit", note({ namespace: "/kept", rooms: ["doc"] }, "doc before"));
      rooms = ["lobby", granted];
      await ok(caller, "reconnect", { to: toUser("/kept", user) });
      for (const room of ["lobby", "doc"]) await ok(caller, "emit", note({ namespace: "/kept", rooms: [room] }, room));
      await comeBack(client);
      assert.deepEqual(await heardBy(caller, [client]), [[]]);
      assert.deepEqual([client.recovered, await roomsOf(owner, client)], [false, rooms.toSorted()]);
    }
  });
});
