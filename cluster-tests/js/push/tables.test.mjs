// Tables that fill slowly: their gauge, the warning of the status, and what works when they are full.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, test } from "node:test";
import { FLOTILLA, startCluster } from "../../../workers/test/lib/cluster.mjs";
import { untilConnected } from "../../../workers/test/lib/connect.mjs";
import { call, note, ok, open, SECRET, SETTINGS } from "./push.mjs";

const usage = (node, table) => node.metric(`flotilla_table_usage_ratio{table="${table}"}`);

describe("tables", { concurrency: true }, () => {
  test("the status warns from 80 % on, and its advice works on the full table", async (t) => {
    const cluster = await startCluster(t, 1, { ...SETTINGS, "raft.durability": "os", "push.max_keys": 10 });
    let [node] = cluster.nodes;
    const emit = (key) => [node, "emit", note({ rooms: ["a"] }, 1), { "idempotency-key": `key ${key}` }];
    for (let key = 1; key <= 7; key++) await ok(...emit(key));
    assert.equal(await usage(node, "idempotency_keys"), 0.7);
    assert.deepEqual((await node.status()).warnings, []);

    await ok(...emit(8));
    const { warnings, problems, degraded } = await node.status();
    assert.match(warnings.join(), /^the table idempotency_keys of the cluster is 80 % full: 8 of 10 .*push\.max_keys/);
    assert.deepEqual({ problems, degraded }, { problems: [], degraded: false });
    for (const key of [9, 10]) await ok(...emit(key));
    assert.equal((await call(...emit(11))).status, 429);

    await node.stop("SIGTERM");
    node = await cluster.resume(node, { "push.max_keys": 100 });
    await ok(...emit(11));
    assert.equal(await usage(node, "idempotency_keys"), 0.11);
    assert.deepEqual((await node.status()).warnings, []);
    for (const table of ["revocations", "sessions", "presence_events", "detached_data", "snapshot", "open_files"]) {
      assert.ok((await usage(node, table)) < 0.8, table);
    }
  });

  test("the status has the tables of other nodes, also without a gateway or a webhook", async (t) => {
    const cluster = await startCluster(t, 1, { apps: "relay" });
    const program = join(cluster.directory, "few-files.sh");
    writeFileSync(program, `#!/bin/sh\nulimit -n 200 && exec "${FLOTILLA}" "$@"\n`, { mode: 0o755 });
    cluster.programs[1] = program;
    const small = await cluster.addNode({ apps: "relay" });
    while ((await usage(small, "open_files")) < 0.85) await untilConnected(open(t, small.url));
    const [node] = cluster.nodes;
    const warns = async () => /the table open_files of n2 /.test((await node.status()).warnings.join());
    await node.until("a warning about the other node", warns);
  });

  test("empty sessions end above half of the limit, and others stay", async (t) => {
    const settings = {
      apps: "relay",
      "session.sources": "cookie",
      "session.secrets": SECRET,
      "session.max_total_bytes": 1 << 20,
    };
    const [node] = (await startCluster(t, 1, settings)).nodes;
    const owner = await untilConnected(open(t, node.url));
    await owner.emitWithAck("increment", "count");
    const handshake = async () => (await fetch(`${node.url}/socket.io/?EIO=4&transport=polling`)).text();
    // Each handshake without a cookie creates a session, and a batch fills 9 % of the table.
    let batches = 0;
    await node.until("a table that is more than half full", async () => {
      await Promise.all(Array.from({ length: 150 }, handshake));
      batches += 1;
      // On a slow machine, old sessions end as fast as the test creates new ones.
      return (await usage(node, "sessions")) > (batches < 7 ? 0.55 : 0.45);
    });
    await node.until("the end of empty sessions", async () => (await usage(node, "sessions")) <= 0.5);
    await untilConnected(open(t, node.url));
    assert.match(JSON.stringify(await owner.emitWithAck("session")), /"count":1/);
  });
});
