// What becomes of parcels when the nodes that have them are killed.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { connectAll, unique } from "../lib/client.mjs";
import { pause } from "../../../workers/test/lib/pause.mjs";
import { until } from "../lib/until.mjs";
import { counted, heardBy, membersOf, message, namesIn, range, start, withParcels } from "./parcels.mjs";

// The second test waits for one lease, and pauses a node for much less than that.
const { nodes } = await start({ after }, Array(6).fill({}), { apps: "relay", "cluster.lease": "10s" });

test("kill -9 of a sender under load loses nothing of the others, and closes no socket elsewhere", async (t) => {
  const room = unique("room");
  const clients = await membersOf(t, nodes, room);
  const [survivors, doomed] = [nodes.slice(0, 5), nodes[5]];
  const [sent, acked] = [clients.map(() => 0), clients.map(() => 0)];
  let isSending = true;
  function send(from) {
    if (!isSending) return;
    clients[from].socket.emit("room", room, message([from, sent[from]++]), (error) => {
      if (!error) acked[from] += 1;
      send(from);
    });
  }
  for (const from of [1, 1, 3, 3, 5, 5, 5, 5]) send(from);
  const progress = (node) => {
    const from = nodes.indexOf(node);
    const goal = acked[from] + 10;
    return until(`acks of ${node.id}`, () => acked[from] >= goal, () => acked);
  };
  await withParcels([doomed], survivors, () => progress(doomed));
  await doomed.stop("SIGKILL");
  for (const node of [nodes[1], nodes[3]]) await withParcels([node], survivors, () => progress(node));
  isSending = false;
  await until("all acks", () => acked[1] === sent[1] && acked[3] === sent[3], () => ({ sent, acked }));

  const heard = await heardBy(clients.slice(0, 5));
  assert.deepEqual(heard, survivors.map(() => heard[0]));
  const numbersOf = (at) => heard[0].filter(([from]) => from === at).map(([, number]) => number);
  for (const from of [1, 3]) assert.deepEqual(numbersOf(from), range(sent[from]));
  assert.deepEqual(numbersOf(5), range(Math.max(acked[5], numbersOf(5).length)));
  assert.deepEqual(clients.slice(0, 5).flatMap((client) => client.disconnects), []);
  assert.equal(await counted(survivors, "lost"), 0);
});

test("a node that cannot fetch from sender or keeper closes just the concerned sockets, without a gap", async (t) => {
  const stopped = (await nodes[1].metric("flotilla_raft_is_leader")) ? nodes[2] : nodes[1];
  const [sender, keeper] = nodes.slice(3);
  const other = nodes[0];
  const room = unique("room");
  const [concerned, atKeeper] = await membersOf(t, [stopped, keeper], room);
  const [unconcerned] = await membersOf(t, [stopped], unique("room"));
  const [atSender, atOther] = await connectAll(t, [sender, other], { reconnection: false });
  let next = 0;
  async function send() {
    await atSender.done("room", room, message(next++));
    await atKeeper.until("the message", () => atKeeper.inbox.length === next);
  }
  await send();
  await concerned.until("the first message", () => concerned.inbox.length === 1);

  await pause(stopped.child);
  // A node that has got a packet of a parcel without fetching it is the keeper.
  await until("a parcel that only two nodes have", async () => {
    const [sent, fetched] = [await counted([sender], "sent"), await counted([keeper], "fetched")];
    await send();
    return (await counted([sender], "sent")) > sent && (await counted([keeper], "fetched")) === fetched;
  });
  await Promise.all([sender, keeper].map((node) => node.stop("SIGKILL")));
  await atOther.done("bcast", message("later"));
  stopped.child.kill("SIGCONT");

  await concerned.until("the end of the connection", () => concerned.disconnects.length > 0);
  assert.deepEqual(concerned.disconnects, ["transport close"]);
  const heard = namesIn(concerned.inbox);
  assert.deepEqual(heard, range(heard.length));
  assert.ok(heard.length < next);
  assert.ok((await counted([stopped], "lost")) > 0);
  assert.deepEqual(await heardBy([atOther, unconcerned]), [["later"], ["later"]]);
});
