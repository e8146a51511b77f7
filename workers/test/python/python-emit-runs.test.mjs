// An emit can suspend its asyncio handler. The client's next event must overtake only a stream.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Cluster, path } from "../lib/cluster.mjs";
import { connectFrame } from "../lib/scripted-server.mjs";
import { scriptedNode } from "../lib/scripted.mjs";

/** Resolves to a function that sends `emits` and `stop` together, and returns the result of `emits`. */
async function start(t) {
  const cluster = new Cluster();
  const node = await scriptedNode(t);
  t.after(() => cluster.stop());
  cluster.spawn(path("test/apps/paused_emits.py"), [node]);
  const link = await node.link({ max_message_bytes: 1_000_000 }, connectFrame(1));
  await link.take("accept");
  return async (count, causes) => {
    link.send(["event", 1, ["emits", count, causes], 0, 1], ["event", 1, ["stop"], 0, 2]);
    const acks = [await link.take("ack"), await link.take("ack")];
    return acks.find((ack) => ack[4] === 1)[2][0];
  };
}

test("the emits of an asyncio handler pause", async (t) => {
  const emitsBeforeStop = await start(t);
  for (const causes of [["late"], ["full"], ["late", "full"], ["late", "join"]]) {
    await t.test(`no event overtakes a handler with four emits: ${causes}`, async () => {
      assert.equal(await emitsBeforeStop(4, causes), 4);
    });
    await t.test(`a later event stops a stream: ${causes}`, async () => {
      assert.ok((await emitsBeforeStop(10, causes)) < 10);
    });
  }
});
