// The ports that tests reserve stay theirs while other tests run.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { connect, createServer } from "node:net";
import { test } from "node:test";
import { startCluster, until } from "./cluster.mjs";
import { reservedPort } from "./ports.mjs";

const LOCAL = "127.0.0.1";
const ESTABLISHED = "01";

/**
 * Whether a socket holds the port. The system never picks such a port for a listener or an outgoing connection.
 * @param {number} port
 * @returns {boolean}
 */
function isHeld(port) {
  const local = `0100007F:${port.toString(16).toUpperCase().padStart(4, "0")}`;
  const rows = readFileSync("/proc/net/tcp", "utf8").split("\n");
  return rows.map((row) => row.trim().split(/ +/)).some((row) => row[1] === local && row[3] === ESTABLISHED);
}

test("a reserved port takes one server after another, and refuses connections between them", async (t) => {
  const port = await reservedPort(t);
  for (let start = 0; start < 2; start += 1) {
    await assert.rejects(once(connect(port, LOCAL), "connect"), { code: "ECONNREFUSED" });
    const server = createServer().listen(port, LOCAL);
    await once(server, "listening");
    await once(server.close(), "close");
    await until("the holder of the port", () => isHeld(port));
  }
});

test("a stopped node keeps its port for peers", async (t) => {
  const cluster = await startCluster(t, 1, { "raft.durability": "os" });
  const [node] = cluster.nodes;
  await node.stop("SIGKILL");
  await until("the holder of the port", () => isHeld(Number(node.addresses.cluster.split(":")[1])));
  const resumed = await cluster.resume(node);
  assert.equal(resumed.addresses.cluster, node.addresses.cluster);
});
