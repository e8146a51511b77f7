// A worker that is alive, but whose logins fail or hang, beside a healthy one.

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect, open } from "../lib/clients.mjs";
import { startCluster, until } from "../lib/cluster.mjs";
import { serve } from "../lib/servers.mjs";

const CLIENTS = 12;

/** The second worker is the emptier one by far. Its `login` gets a burst of clients. */
async function burst(t, login) {
  const cluster = await startCluster(t, 1);
  const [node] = cluster.nodes;
  const healthy = await serve(t, cluster);
  await Promise.all(Array.from({ length: CLIENTS + 1 }, () => connect(t, node.url)));
  const logins = { healthy: 0, second: 0 };
  healthy.use((_, next) => ((logins.healthy += 1), next()));
  const second = await serve(t, cluster, { flotilla: { name: "second", drainTimeout: 100 } });
  second.use((socket, next) => ((logins.second += 1), login(socket, next)));
  const clients = Array.from({ length: CLIENTS }, () => open(t, node.url));
  await until(
    "all logins",
    () => logins.healthy + logins.second === CLIENTS,
    () => logins,
  );
  return { node, clients, logins };
}

const refuse = (_, next) => next(new Error("no database"));

test("a worker that refuses everybody gets at most its share, until it works again", async (t) => {
  let login = refuse;
  const { node, clients, logins } = await burst(t, (socket, next) => login(socket, next));
  assert.ok(logins.second <= CLIENTS / 2, `${logins.second}`);
  await until("final refusals", () => clients.filter((client) => !client.active).length === logins.second);
  login = (_, next) => next();
  logins.second = 0;
  for (let count = 0; count < CLIENTS; count += 1) await connect(t, node.url);
  assert.ok(logins.second > CLIENTS / 2, `${logins.second}`);
});

test("a worker that closes each connection gets at most its share", async (t) => {
  const { logins } = await burst(t, (socket) => socket.conn.close());
  assert.ok(logins.second <= CLIENTS / 2, `${logins.second}`);
});

test("a worker whose logins hang gets at most its share, and the status names it", async (t) => {
  const { node, logins } = await burst(t, () => {});
  assert.ok(logins.second <= CLIENTS / 2, `${logins.second}`);
  const { problems, degraded } = await node.until("the warning", async () => {
    const status = await node.status();
    return status.warnings.some((it) => /^logins wait for \d+ s for the worker second at n1$/.test(it)) && status;
  });
  assert.deepEqual({ problems, degraded }, { problems: [], degraded: false });
});

test("a worker that refuses each handshake checks at most its share", async (t) => {
  const cluster = await startCluster(t, 1);
  const [node] = cluster.nodes;
  await serve(t, cluster, { allowRequest: (_, answer) => answer(null, true) });
  await Promise.all(Array.from({ length: CLIENTS + 1 }, () => connect(t, node.url)));
  await serve(t, cluster, { allowRequest: (_, answer) => answer("no database", false) });
  let refused = 0;
  for (let count = 0; count < CLIENTS; count += 1) await connect(t, node.url).catch(() => (refused += 1));
  assert.ok(refused > 0 && refused <= CLIENTS / 2, `${refused}`);
});
