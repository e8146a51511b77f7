// What a worker runs, sends again and warns of when it has lost a link. The node is scripted.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { Cluster, path, until } from "../lib/cluster.mjs";
import { scriptedNode } from "../lib/scripted.mjs";
import { connectFrame } from "../lib/scripted-server.mjs";

const DECLARED_DEAD = "the node was declared dead, and other workers have taken over its clients";

const event = (socket, ...args) => ["event", socket, args, 0, 0];

async function start(t, MODE) {
  const cluster = new Cluster();
  const node = await scriptedNode(t);
  t.after(() => cluster.stop());
  const file = path(MODE === "node" ? "test/apps/links.js" : "test/apps/links.py");
  const worker = cluster.spawn(file, [node], { MODE, FLOTILLA_HANDOVER: "seamless" });
  /** The first socket belongs to the node's own client. */
  async function nextLink(welcome) {
    const connects = [connectFrame(1, { remote: false }), connectFrame(2)];
    const link = await node.link({ max_data_bytes: 1000, link: "last", settled: 0, ...welcome }, ...connects);
    await until("both sockets", () => link.frames.filter(([kind]) => kind === "accept").length === 2);
    return link;
  }
  return { worker, nextLink };
}

describe("after a lost link", { concurrency: 3 }, () => {
  for (const MODE of ["node", "worker", "asgi", "threading", "gevent"]) {
    test(MODE, { concurrency: 1 }, async (t) => {
      const { worker, nextLink } = await start(t, MODE);
      let link = await nextLink();

      await t.test(
        "events that came with the close frame broadcast nothing, because another worker gets them",
        async () => {
          const events = [1, 2].flatMap((socket) => [event(socket, "say", "old"), event(socket, "say later", "old")]);
          link.ws._socket.cork();
          link.send(...events);
          link.ws.close(1013, DECLARED_DEAD);
          link.ws._socket.uncork();
          link = await nextLink();
          link.send(event(1, "say later", "new"));
          assert.deepEqual((await link.take("emit"))[4], ["said", "new"]);
          assert.match(worker.output, /closed before 2 client events/);
        },
      );

      await t.test("the next link gets the unsettled calls again, but no immediate effect", async () => {
        link.send(event(2, "say later", "unsettled"));
        await link.take("emit");
        link.send(event(2, "say", "immediate"));
        await link.take("emit");
        const { process, link: count } = link.hello.calls;
        link.ws.terminate();
        link = await nextLink({ settled: 1 });
        assert.deepEqual([link.hello.replaces, link.hello.calls], ["last", { process, link: count + 1, sent: 2 }]);
        const emits = link.frames.filter(([kind]) => kind === "emit");
        assert.deepEqual([link.calls, emits[0][4]], [[[2, ...emits]], ["said", "unsettled"]]);
      });

      await t.test("a silent node is replaced, too", async () => {
        link.ws.terminate();
        await nextLink({ settled: 1, link: "silent", heartbeat_ms: 100, timeout_ms: 120_000, silence_ms: 200 });
        link = await nextLink({ settled: 1 });
        assert.deepEqual([link.hello.replaces, link.calls.map(([number]) => number)], ["silent", [2]]);
        assert.doesNotMatch(worker.output, /(can|may) be lost/);
      });

      await t.test("a worker that stops now says that its unsettled call may be lost", async () => {
        const before = worker.output.length;
        link.ws.terminate();
        await worker.until("the warning", () => /no link to the node/i.test(worker.output.slice(before)));
        await worker.stop("SIGTERM");
        assert.match(worker.output, /may be lost/);
      });
    });
  }
});
