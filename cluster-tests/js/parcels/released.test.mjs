// A node of 0.1.1 cannot read tickets, so it holds parcels back.

import assert from "node:assert/strict";
import { test } from "node:test";
import { releasedProgram } from "../../../workers/test/lib/releases.mjs";
import { heardBy, membersOf, message, packed, range, start } from "./parcels.mjs";

test("a cluster with a node of 0.1.1 makes no parcels", async (t) => {
  const released = releasedProgram(t, "0.1.1");
  if (!released) return;
  const { nodes } = await start(t, Array(5).fill({}), { apps: "relay" }, [released]);
  const clients = await membersOf(t, nodes, "room");
  for (const [at, client] of clients.entries()) await client.done("room", "room", message(at));
  assert.deepEqual(await heardBy(clients), nodes.map(() => range(5)));
  assert.equal(await packed(nodes.slice(1)), 0);
});
