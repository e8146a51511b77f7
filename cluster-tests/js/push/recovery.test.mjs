// Recovery together with session filters and logouts, for clients that are quiet for longer than the window.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, connect as dial } from "node:net";
import { test } from "node:test";
import { until, within } from "../lib/until.mjs";
import { heardBy, note, ok, open, start, tokenFor } from "./push.mjs";

const NAMESPACE = "/kept";
const kept = (to) => ({ namespace: NAMESPACE, ...to });

/** Has room for twenty packets, so that `evict` need not wait for their age. */
const SMALL_WINDOW = { "namespaces./kept.recovery.max_bytes": 8000 };

async function evict(node) {
  const calls = Array.from({ length: 30 }, () => ({ emit: note(kept({ rooms: ["nobody"] }), 0) }));
  await ok(node, "batch", { calls });
}

/** A client behind a link that can lose its connections without a word to the node. */
async function linked(t, node, claims, transport = "websocket") {
  const link = { node, pairs: [] };
  const server = createServer((near) => {
    const far = dial(Number(new URL(link.node.url).port), "127.0.0.1");
    link.pairs.push([near, far]);
    for (const [from, to] of [[near, far], [far, near]]) {
      from.on("error", () => {}).pipe(to);
      t.after(() => from.destroy());
    }
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());
  const url = `http://127.0.0.1:${server.address().port}${NAMESPACE}`;
  const client = open(t, url, { token: await tokenFor(node, claims) }, { transports: [transport], reconnection: false });
  await until("a connection", () => client.connected, () => client.refusals);
  await until("the session", async () => (await ok(node, "sockets", { to: kept({ rooms: [client.id], session: { user: claims.sub } }) })).total === 1);
  const id = client.id;
  return Object.assign(client, {
    async lose({ silently }) {
      for (const [near, far] of link.pairs.splice(0)) {
        near.unpipe(far);
        far.unpipe(near).resume();
        near.destroy();
        if (!silently) far.destroy();
      }
      await until("the loss", () => !client.connected);
      if (!silently) await until("the detached socket", async () => (await ok(node, "sockets", { to: kept({ rooms: [id] }) })).total === 0);
    },
    async comeBack(to) {
      link.node = to;
      const connected = once(client, "connect");
      client.connect();
      await within("the return", connected);
    },
  });
}

test("packets for others do not refuse a quiet client whose node lives", async (t) => {
  const nodes = await start(t, 3, SMALL_WINDOW);
  const claims = { sub: "7", rooms: ["deck", "crew"], session: { team: "a" } };
  const cases = [false, true].flatMap((silently) => [0, 1].map((at) => ({ silently, next: nodes[at] })));
  const clients = await Promise.all(cases.map(() => linked(t, nodes[0], claims)));
  await heardBy(nodes[2], clients);
  const forOthers = [
    { session: { user: "8" } },
    { everyone: true, session: { team: "b" } },
    { rooms: ["deck"], session: { user: "8" } },
    { rooms: ["deck"], except: ["crew"] },
    { everyone: true, except: clients.map((client) => client.id) },
  ];
  for (const round of [1, 2]) {
    for (const to of forOthers) await ok(nodes[2], "emit", note(kept(to), "for others"));
    await evict(nodes[2]);
    await Promise.all(clients.map((client, at) => client.lose(cases[at])));
    // The first round leaves the clients with their old offsets.
    const missed = round === 2 ? ["one", "two"] : [];
    for (const text of missed) await ok(nodes[2], "emit", note(kept({ everyone: true, session: { team: "a" } }), text));
    await Promise.all(clients.map((client, at) => client.comeBack(cases[at].next)));
    assert.deepEqual(clients.map((client) => [client.recovered, client.heard]), clients.map(() => [true, missed]));
  }
});

test("after the death of its node, only a client that missed an evicted packet is refused, and the metric says why", async (t) => {
  const nodes = await start(t, 3, SMALL_WINDOW);
  const [quiet, unlucky] = [await linked(t, nodes[0], { sub: "7" }), await linked(t, nodes[0], { sub: "8" })];
  await nodes[0].stop("SIGKILL");
  await until("the loss", () => !quiet.connected && !unlucky.connected);
  await until("a leader", () => ok(nodes[1], "emit", note(kept({ session: { user: 8 } }), "evicted")).then(() => true, () => false));
  await evict(nodes[1]);
  for (const user of ["7", 7]) await ok(nodes[1], "emit", note(kept({ session: { user } }), user));
  for (const client of [quiet, unlucky]) await client.comeBack(nodes[1]);
  assert.deepEqual([quiet.recovered, quiet.heard, unlucky.recovered, unlucky.heard], [true, ["7", 7], false, []]);
  const metrics = await (await fetch(`http://${nodes[1].addresses.admin}/metrics`)).text();
  assert.match(metrics, /^flotilla_recoveries_refused_total\{reason="evicted"\} 1$/m);
});

test("a client that missed an evicted packet is refused, although its node knows what it has sent", async (t) => {
  const nodes = await start(t, 3, SMALL_WINDOW);
  const client = await linked(t, nodes[0], { sub: "7", session: { team: "a" } });
  await client.lose({ silently: true });
  for (const team of ["b", "a", "b"]) await ok(nodes[2], "emit", note(kept({ everyone: true, session: { team } }), team));
  await evict(nodes[2]);
  await client.comeBack(nodes[1]);
  assert.equal(client.recovered, false);
});

for (const transport of ["websocket", "polling"]) {
  test(`a logout reaches a page that is between two connections, by ${transport}`, async (t) => {
    const nodes = await start(t, 3);
    const to = kept({ session: { user: "7" } });
    const logout = [{ emit: note(to, "logged out") }, { disconnect: { to } }];
    for (const [silently, calls] of [[false, logout], [true, logout], [false, logout.slice(1)]]) {
      const page = await linked(t, nodes[0], { sub: "7" }, transport);
      await page.lose({ silently });
      await ok(nodes[2], "batch", { calls });
      await ok(nodes[2], "emit", note(kept({ everyone: true }), "after the logout"));
      page.emit("written while away");
      const reason = once(page, "disconnect");
      await page.comeBack(nodes[1]);
      assert.equal((await within("the disconnect", reason))[0], "io server disconnect");
      assert.deepEqual(page.heard, calls.length === 2 ? ["logged out"] : []);

      await page.comeBack(nodes[1]);
      assert.equal(page.recovered, false, "a new login is not disconnected");
      await heardBy(nodes[2], [page]);
      page.close();
    }
  });
}

test("a page that has heard of its logout can log in again at once", async (t) => {
  const [node] = await start(t, 1);
  const page = await linked(t, node, { sub: "7" });
  const to = kept({ session: { user: "7" } });
  await ok(node, "batch", { calls: [{ emit: note(to, "logged out") }, { disconnect: { to } }] });
  await until("the disconnect", () => !page.connected);
  await page.comeBack(node);
  assert.deepEqual(await heardBy(node, [page]), [["logged out"]]);
});
