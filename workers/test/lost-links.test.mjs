// What a worker runs, tells the next node and warns of when it has lost a link. The node is scripted.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { Cluster, path, until } from "./lib/cluster.mjs";
import { scriptedNode } from "./lib/scripted.mjs";
import { connectFrame } from "./lib/scripted-server.mjs";

const DECLARED_DEAD = "the node was declared dead, and other workers have got the clients";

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
    const link = await node.link({ max_data_bytes: 1000, dead_after_ms: 5000, link: "last", ...welcome }, ...connects);
    await until("both sockets", () => link.frames.filter(([kind]) => kind === "accept").length === 2);
    return link;
  }
  /** Resolves to the warning about the link that `end` ends, and to the next link. */
  async function lose(end, welcome) {
    const before = worker.output.length;
    end();
    const link = await nextLink(welcome);
    const find = () => /no link to the node.*\n/i.exec(worker.output.slice(before))?.[0];
    return { link, warning: await until("the warning", find, () => worker.output) };
  }
  return { worker, nextLink, lose };
}

describe("after a lost link", { concurrency: 3 }, () => {
  for (const MODE of ["node", "worker", "asgi", "threading", "gevent"]) {
    test(MODE, { concurrency: 1 }, async (t) => {
      const { worker, nextLink, lose } = await start(t, MODE);
      let link = await nextLink();
      let warning;

      await t.test(
        "events that came with the close frame broadcast nothing, because another worker gets them",
        async () => {
          const events = [1, 2].flatMap((socket) => [event(socket, "say", "old"), event(socket, "say later", "old")]);
          ({ link, warning } = await lose(() => {
            link.ws._socket.cork();
            link.send(...events);
            link.ws.close(1013, DECLARED_DEAD);
            link.ws._socket.uncork();
          }));
          link.send(event(1, "say later", "new"));
          assert.deepEqual((await link.take("emit"))[4], ["said", "new"]);
          assert.match(worker.output, /link has ended before 2 events/);
        },
      );

      await t.test("the warning says that a stalled node can lose broadcasts", async () => {
        assert.match(warning, /stalled for more than about 5 s, the broadcasts .* can be lost/);
        assert.deepEqual([link.hello.replaces, link.hello.reset], ["last", false]);
      });

      await t.test("the hello tells of a reset, which is no stall", async () => {
        ({ link, warning } = await lose(() => link.ws.terminate()));
        assert.doesNotMatch(warning, /stalled/);
        assert.deepEqual([link.hello.replaces, link.hello.reset], ["last", true]);
      });

      await t.test("a failed move is neither a stall nor a reset", async () => {
        const end = () => link.ws.close(1013, "the move to another node has failed");
        ({ link, warning } = await lose(end, { heartbeat_ms: 100, timeout_ms: 120_000, silence_ms: 200 }));
        assert.doesNotMatch(warning, /stalled/);
        assert.equal(link.hello.reset, false);
      });

      await t.test("a silent node has stalled", async () => {
        assert.equal((await nextLink()).hello.reset, false);
        await worker.until("the warning", () => /silent.*stalled for more than about 5 s/.test(worker.output));
      });
    });
  }
});
