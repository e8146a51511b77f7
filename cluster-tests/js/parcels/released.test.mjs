// A node of 0.1.1 cannot read tickets, so it holds parcels back.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { path } from "../../../workers/test/lib/cluster.mjs";
import { heardBy, membersOf, message, packed, range, start } from "./parcels.mjs";

const RELEASED = execFileSync(path("../cluster-tests/released/binary.sh"), ["da1669d1"], { encoding: "utf8" }).trim();

test("a cluster with a node of 0.1.1 makes no parcels", async (t) => {
  const { nodes } = await start(t, Array(5).fill({}), { apps: "relay" }, [RELEASED]);
  const clients = await membersOf(t, nodes, "room");
  for (const [at, client] of clients.entries()) await client.done("room", "room", message(at));
  assert.deepEqual(await heardBy(clients), nodes.map(() => range(5)));
  assert.equal(await packed(nodes.slice(1)), 0);
});
