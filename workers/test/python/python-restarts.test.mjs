// Applications on FastAPI and Flask-SocketIO as two workers on three nodes, while workers end.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ask, connect, next } from "../lib/clients.mjs";
import { startCluster, until } from "../lib/cluster.mjs";
import { startLoad } from "../lib/load.mjs";
import { call, record, startServer } from "./servers.mjs";

test("clients notice nothing of SIGTERM and kill -9", async (t) => {
  const cluster = await startCluster(t, 3);
  for (const webServer of ["fastapi", "threads", "gevent"])
    await t.test(webServer, (t) => restart(t, cluster, webServer));
});

async function restart(t, cluster, webServer) {
  const [first, second, third] = cluster.nodes;
  const start = async (node, env) => {
    const worker = await startServer(cluster, webServer, [node], env);
    t.after(() => worker.stop("SIGKILL"));
    return worker;
  };
  // The second worker is killed. A join counts as a wait, so the rest of a handler could be lost.
  const workers = await Promise.all([start(first), start(second, { WITHOUT_JOINS: "1" })]);
  const load = await startLoad(t, cluster.nodes);
  const [member, neighbour] = load.senders.map(({ client }) => client);

  // The two clients have different workers.
  neighbour.once("question", (ack) => ack("answer"));
  assert.equal(await call(member, "call", ["question"], { to: neighbour.id }), "answer");
  await call(neighbour, "leave_room", [member.id, "lobby"]);
  await ask(member, "log in", { name: "ann" });
  const events = record(neighbour);

  await load.progress(5);
  await workers[0].stop("SIGTERM");
  await load.progress(5);
  // The load would slow down the start of the process. It is back before the signal.
  load.pause();
  await start(third);
  load.resume();
  await load.progress(5);
  await workers[1].stop("SIGKILL");
  await load.progress(5);
  t.diagnostic(await load.finish());
  assert.equal(load.workers.size, 3);

  // `connect` has run again: it has built what JSON cannot carry, but has undone nothing and greeted nobody.
  const [session, hasLock] = await new Promise((resolve) => member.emit("session", (...values) => resolve(values)));
  assert.deepEqual([session.name, session.guest, hasLock], ["ann", undefined, true]);
  assert.deepEqual((await call(member, "rooms", [member.id])).sort(), [member.id, "all"].sort());
  assert.ok(!events.some(([event]) => event === "hello"));

  // Otherwise the next application would get these disconnects.
  for (const { client } of load.senders) client.close();
  await until("handled disconnects", async () => {
    const counts = await Promise.all(cluster.nodes.map((node) => node.metric("flotilla_worker_sockets")));
    return counts.every((count) => count === 0);
  });
}

for (const webServer of ["aiohttp", "threads"]) {
  test(`${webServer}: a handover finishes waiting handlers, and renews credentials or connections`, async (t) => {
    const cluster = await startCluster(t, 1);
    const [{ url }] = cluster.nodes;
    const first = await startServer(cluster, webServer, cluster.nodes, { FLOTILLA_WORKER_DRAIN_TIMEOUT: "30000" });
    const tokens = ["old", "new"];
    const options = { reconnection: true, reconnectionDelay: 10 };
    const staying = await connect(t, url, options);
    const expiring = await connect(t, url, { ...options, auth: (give) => give({ token: tokens.shift() ?? "new" }) });
    const [stayingId, expiringId] = [staying.id, expiring.id];

    const second = await startServer(cluster, webServer, cluster.nodes, { EXPIRED_TOKEN: "old" });
    const answer = ask(staying, "wait until the handover");
    await next(staying, "waiting");
    await first.stop("SIGTERM");
    assert.equal(await answer, first.pid);
    await until("a new socket", () => expiring.connected && expiring.id !== expiringId);
    assert.deepEqual([await ask(staying, "enter"), staying.id], [second.pid, stayingId]);

    const third = await startServer(cluster, webServer, cluster.nodes, { FLOTILLA_HANDOVER: "reconnect" });
    await Promise.all([next(staying, "connect"), second.stop("SIGKILL")]);
    assert.equal(await ask(staying, "enter"), third.pid);
  });
}
