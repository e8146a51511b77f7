// Parcels outlast a planned stop of all nodes that have them.

import assert from "node:assert/strict";
import { test } from "node:test";
import { unique } from "../lib/client.mjs";
import { pause } from "../../../workers/test/lib/pause.mjs";
import { until } from "../lib/until.mjs";
import { counted, membersOf, message, namesIn, range, start } from "./parcels.mjs";

/** How long a node that stops stays for its newest parcel. */
const LINGER_MS = 3000;

test("a node that lags gets its packets from a sender and a keeper that have been told to stop", async (t) => {
  const { nodes } = await start(t, Array(6).fill({}), { apps: "relay", "cluster.lease": "20s" });
  const [sender, keeper, lagging] = nodes.slice(3);
  const room = unique("room");
  const [atSender, atKeeper, member] = await membersOf(t, [sender, keeper, lagging], room);
  // The keeper is the only other node with a member of this room.
  const keepersRoom = unique("room");
  await atKeeper.done("join", keepersRoom);
  await until("a parcel", async () => {
    await atSender.done("room", keepersRoom, message("first"));
    return (await counted([sender], "sent")) > 0;
  });

  await pause(lagging.child);
  const began = Date.now();
  for (const number of range(5)) await atSender.done("room", room, message(number));
  for (const client of [atSender, atKeeper]) client.socket.disconnect();
  const ended = Promise.all([sender, keeper].map((node) => node.stop("SIGTERM")));
  await until("both have left", async () => (await nodes[0].metric("flotilla_peers_up")) <= 3);
  lagging.child.kill("SIGCONT");
  const isInTime = Date.now() - began < LINGER_MS / 2;

  await member.until("the messages", () => member.inbox.length === 5 || member.disconnects.length > 0);
  await ended;
  if (!isInTime && member.disconnects.length > 0) return t.skip("this machine was too slow to resume the node in time");
  assert.deepEqual([namesIn(member.inbox), member.disconnects], [range(5), []]);
});
