// A direct namespace suits up to five nodes.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ask, connect, next } from "../../../workers/test/lib/clients.mjs";
import { startCluster, untilWorkers } from "../../../workers/test/lib/cluster.mjs";
import { serve } from "../../../workers/test/lib/servers.mjs";

const DIRECT = { "namespaces./.delivery": "direct", "gateway.prefer_own_workers": true };
const aboutDirect = ({ warnings }) => warnings.filter((warning) => warning.includes("direct delivery"));

test("on six nodes, the status warns of a direct namespace, and a confirmed join misses nothing", async (t) => {
  // The workers end before their nodes do.
  const hooks = [];
  const first = { after: (hook) => hooks.unshift(hook) };
  t.after(async () => {
    for (const hook of hooks) await hook();
  });
  const cluster = await startCluster(first, 3, DIRECT);
  const { nodes } = cluster;
  const workers = [await serve(first, cluster), await serve(first, cluster, { node: nodes[1] })];
  for (const io of workers) {
    io.on("connection", (socket) => {
      socket.on("enter", async (room) => {
        socket.join(room);
        await io.confirmRooms();
        socket.emit("entered");
      });
      socket.on("to", (room, ack) => {
        io.to(room).emit("msg", room);
        ack();
      });
    });
  }
  while (nodes.length < 5) await cluster.addNode(DIRECT);
  await untilWorkers(nodes, 2);
  const [member, sender] = [await connect(first, nodes[0].url), await connect(first, nodes[1].url)];
  assert.deepEqual(aboutDirect(await nodes[0].status()), []);

  await cluster.addNode(DIRECT);
  await untilWorkers(nodes, 2);
  const status = await nodes[0].until("the warning in a healthy cluster", async () => {
    const report = await nodes[0].status();
    return aboutDirect(report).length > 0 && report.problems.length === 0 && !report.degraded && report;
  });
  assert.match(
    aboutDirect(status).join(),
    /^the namespace "\/" has direct delivery, which suits up to 5 nodes\. On 6,/,
  );

  for (let number = 0; number < 30; number += 1) {
    const room = `room:${number}`;
    await next(member.emit("enter", room), "entered");
    const [heard] = await Promise.all([next(member, "msg"), ask(sender, "to", room)]);
    assert.equal(heard, room);
  }
});
