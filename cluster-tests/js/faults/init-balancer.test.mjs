// The HAProxy of `flotilla init` must not make a client depend on two nodes.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { connect } from "../../../workers/test/lib/clients.mjs";
import { Process, startCluster, until } from "../../../workers/test/lib/cluster.mjs";
import { portReserver } from "../../../workers/test/lib/ports.mjs";
import { HAPROXY, haproxyConfig } from "../lib/manual-configs.mjs";

test("clients of one address spread over the nodes, and a dead node takes only its own", async (t) => {
  const cluster = await startCluster(t, 3, { apps: "relay" });
  const address = `127.0.0.1:${await (await portReserver(t))()}`;
  const nodes = cluster.nodes.map(({ addresses }, index) => ({ id: `n${index}`, addresses }));
  const file = join(cluster.directory, "haproxy.cfg");
  writeFileSync(file, haproxyConfig("production", nodes, address));
  const haproxy = new Process(HAPROXY, ["-db", "-n", "400", "-f", file]);
  t.after(() => haproxy.stop("SIGKILL"));
  await haproxy.until("a listening HAProxy", () => fetch(`http://${address}`).catch(() => false));

  const open = () => connect(t, `http://${address}`, { transports: ["polling", "websocket"] });
  const clients = await Promise.all(Array.from({ length: 30 }, open));
  await until("all upgrades", () => clients.every(({ io }) => io.engine.transport.name === "websocket"));
  const counts = await until("all sockets", async () => {
    const each = await Promise.all(cluster.nodes.map((node) => node.metric("flotilla_sockets")));
    return each.reduce((sum, count) => sum + count) === clients.length && each;
  });
  assert.ok(counts.every(Boolean), `${counts}`);
  await cluster.nodes[2].stop("SIGKILL");
  const answers = await Promise.allSettled(
    clients.map((it) => (it.connected ? it.emitWithAck("echo", 1) : Promise.reject())),
  );
  assert.equal(answers.filter(({ status }) => status === "rejected").length, counts[2]);
});
