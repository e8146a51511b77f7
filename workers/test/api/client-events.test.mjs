// What a worker sees of events that wait for the rate limit, and of events between clients.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ask, next } from "../lib/clients.mjs";
import { startCluster } from "../lib/cluster.mjs";
import { connected, serve } from "../lib/servers.mjs";
import { signToken } from "../lib/tokens.mjs";

const SECRET = "s".repeat(32);

test("a worker gets delayed events in order, and no published ones", async (t) => {
  const cluster = await startCluster(t, 1, {
    "auth.namespaces": "*",
    "auth.secrets": SECRET,
    "limits.event_rate": 20,
    "publish.events": "typing",
    "publish.rooms": "doc:*",
  });
  const [node] = cluster.nodes;
  const io = await serve(t, cluster);
  const auth = { token: signToken(SECRET, { sub: "7" }), flotilla: 1 };
  const [sender, socket] = await connected(t, io, node.url, { auth });
  const [listener, other] = await connected(t, io, node.url, { auth });
  assert.deepEqual(socket.handshake.auth, auth);
  for (const member of [socket, other]) member.join("doc:1");
  await io.confirmRooms();
  const seen = [];
  socket.onAny((event, number) => seen.push(`${event} ${number}`)).on("say", (number, ack) => ack(number));

  const published = next(listener, "flotilla:published");
  await ask(sender, "flotilla:publish", "doc:1", "typing");
  await published;
  const numbers = [...Array(40).keys()];
  await Promise.all(numbers.map((number) => ask(sender, "say", number)));
  assert.equal((await ask(sender, "flotilla:token", auth)).workers, true);
  assert.deepEqual(
    seen,
    numbers.map((number) => `say ${number}`),
  );
});
