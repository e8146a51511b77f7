// The packets that a client gets if it asks for the event `flotilla:recovery`.

import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { ask, connect } from "../lib/clients.mjs";
import { Cluster, path, startCluster, untilWorkers } from "../lib/cluster.mjs";
import { rawClient } from "../lib/raw-client.mjs";
import { signToken } from "../lib/tokens.mjs";

const NOTICE = "flotilla:recovery";
const NEW_SOCKET = ["connect", NOTICE, "checked", "welcome"];

const untilPacket = (client, name) => client.until(name, () => client.names().includes(name));
const noticeOf = (client) => client.packets[client.names().indexOf(NOTICE)].data[1];

/** Connects, and waits for the packet `last`. */
async function enter(t, node, auth, last = "welcome", { namespace = "/", pollUrl } = {}) {
  const client = await rawClient(t, node.url, { pollUrl });
  client.send("connect", namespace, { [NOTICE]: true, ...auth });
  await untilPacket(client, last);
  return client;
}

for (const skips of [false, true]) {
  describe(`with a worker, and skip_middlewares = ${skips}`, () => {
    const cluster = new Cluster();
    const refusal = skips ? "disconnect" : "connect_error";
    let node;
    before(async () => {
      [node] = (await cluster.start(1, { "recovery.skip_middlewares": skips, "log.filter": "flotilla=trace" })).nodes;
      cluster.spawn(path("test/apps/phones.cjs"));
      await untilWorkers([node], 1);
    });
    after(() => cluster.stop());

    /** Resolves to the claim of a client that has missed one event. */
    async function miss(t, user = t.name) {
      const client = await enter(t, node, { user });
      client.close();
      await ask(await connect(t, node.url), "tell", user, ["missed"]);
      return { pid: noticeOf(client).pid, offset: client.claim("/").offset };
    }

    test("the event comes first, and the application sees only the rest of auth", async (t) => {
      const rest = { "\ud800": "\udc00", nested: { [NOTICE]: true } };
      for (const namespace of ["/", "/dynamic"]) {
        for (const value of [true, "true", false, null, {}]) {
          const client = await enter(t, node, { [NOTICE]: value, ...rest }, "welcome", { namespace });
          assert.deepEqual(client.names(), String(value) === "true" ? NEW_SOCKET : ["checked", "connect", "welcome"]);
          client.send("event", namespace, ["auth"], 1);
          assert.deepEqual((await client.first("ack", namespace)).data[0].nested, rest.nested);
          assert.equal(Object.keys(client.all("ack", namespace)[0].data[0]).length, 2);
        }
      }
    });

    test("the event precedes the missed packets, its offset does not skip them, and no log has the pid", async (t) => {
      const claim = await miss(t);
      const client = await enter(t, node, claim, "welcome", { pollUrl: node.url });
      assert.deepEqual(client.names(), ["connect", NOTICE, "said", "checked", "welcome"]);
      assert.deepEqual(client.packets[1].data, [NOTICE, { ...claim, recovered: true }]);
      assert.ok(!node.output.includes(claim.pid.slice(20)));
    });

    test("a claim that fails gets a new pid", async (t) => {
      const claim = await miss(t);
      for (const wrong of [{ pid: claim.pid.slice(0, 20).repeat(2) }, { pid: null }, { offset: "text" }]) {
        const client = await enter(t, node, { ...claim, ...wrong });
        assert.deepEqual(client.names(), NEW_SOCKET);
        assert.equal(noticeOf(client).recovered, false);
        assert.notEqual(noticeOf(client).pid, claim.pid);
      }
    });

    test("a refused client gets only the emits of its check, and no pid", async (t) => {
      const fresh = await enter(t, node, { isBanned: true }, "connect_error");
      assert.deepEqual(fresh.names(), ["checked", "connect_error"]);
      const client = await enter(t, node, { ...(await miss(t)), isBanned: true }, refusal);
      assert.deepEqual(client.names(), [...(skips ? ["connect"] : []), "checked", refusal]);
      assert.doesNotMatch(JSON.stringify(client.packets), /"pid"/);
    });

    for (const isBanned of [false, true]) {
      test(`the event waits for a check that wants an ack and ${isBanned ? "refuses" : "admits"}`, async (t) => {
        const client = await enter(t, node, { ...(await miss(t)), isAsked: true, isBanned }, "question");
        assert.doesNotMatch(JSON.stringify(client.packets), /"pid"/);
        client.send("ack", "/", [], client.packets.at(-1).id);
        const rest = isBanned ? ["disconnect"] : [NOTICE, "said", "welcome"];
        await untilPacket(client, rest.at(-1));
        assert.deepEqual(client.names(), ["connect", "checked", "question", ...rest]);
      });
    }

    test("only a client that asks gets a null offset behind a direct event's own null", async (t) => {
      for (const asks of [true, false]) {
        const client = await enter(t, node, { [NOTICE]: asks });
        client.send("event", "/", ["shapes", [[null]]]);
        client.send("ack", "/", [], (await client.until("a question", () => client.packets.find(({ id }) => id))).id);
        await client.until("three events", () => client.names().filter((name) => name === "shape").length === 3);
        assert.deepEqual(client.packets.at(-1).data, asks ? ["shape", null, null] : ["shape", null]);
      }
    });
  });
}

test("with tokens, the first offset recovers the socket, but not for another user", async (t) => {
  const secret = "0f1e2d3c4b5a69788796a5b4c3d2e1f0-notice";
  const key = `${secret}-key`;
  const cluster = await startCluster(t, 1, {
    apps: "push",
    "push.address": "127.0.0.1:0",
    "push.keys": key,
    "auth.namespaces": "*",
    "auth.secrets": secret,
    "namespaces./.recovery.max_age": "2m",
  });
  const [node] = cluster.nodes;
  const tokenOf = (sub) => ({ token: signToken(secret, { sub }) });
  const emit = (event) =>
    fetch(`http://${node.addresses.push}/v1/emit`, {
      method: "POST",
      headers: { authorization: `Bearer ${key}` },
      body: JSON.stringify({ to: { session: { user: "ann" } }, event }),
    }).then((response) => assert.equal(response.status, 200));
  await emit("earlier");
  const first = await enter(t, node, tokenOf("ann"), NOTICE);
  const { pid, offset } = noticeOf(first);
  first.close();
  await emit("missed");

  const forged = await enter(t, node, { pid, offset, token: "forged" }, "connect_error");
  const other = await enter(t, node, { pid, offset, ...tokenOf("bob") }, NOTICE);
  const same = await enter(t, node, { pid, offset, ...tokenOf("ann") }, "missed");
  assert.deepEqual(forged.names(), ["connect_error"]);
  assert.deepEqual([other.names(), noticeOf(other).recovered], [["connect", NOTICE], false]);
  assert.deepEqual([same.names(), noticeOf(same).recovered], [["connect", NOTICE, "missed"], true]);
});

test("a namespace without recovery sends no such event, and hides the request too", async (t) => {
  const cluster = await startCluster(t, 1);
  cluster.spawn(path("test/apps/phones.cjs"));
  await untilWorkers(cluster.nodes, 1);
  const client = await enter(t, cluster.nodes[0], {});
  client.send("event", "/", ["auth"], 1);
  assert.deepEqual((await client.first("ack", "/")).data, [{}]);
  assert.deepEqual(client.names(), ["checked", "connect", "welcome", "ack"]);
});
