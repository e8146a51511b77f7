// An unchanged application with state in memory, under placement: three nodes, two workers, a SIGTERM and a kill -9.

import assert from "node:assert/strict";
import { test } from "node:test";
import { io } from "socket.io-client";
import { ask, open } from "../lib/clients.mjs";
import { path, startCluster, until } from "../lib/cluster.mjs";

const DOCUMENTS = ["a", "b", "c", "d"];

/** Each gives a client for each document at one node. */
const PLACEMENTS = {
  "query:doc": (t, { url }) => DOCUMENTS.map((doc) => open(t, url, { query: { doc } })),
  namespace(t, { url }) {
    const { io: connection } = io(url, { forceNew: true, autoConnect: false, reconnection: false });
    const clients = DOCUMENTS.map((doc) => connection.socket(`/doc-${doc}`).connect());
    t.after(() => clients.forEach((client) => client.close()));
    return clients;
  },
};

for (const [placement, clientsAt] of Object.entries(PLACEMENTS)) {
  test(`by ${placement}, the clients of a document share a worker, and move together when it ends`, async (t) => {
    const cluster = await startCluster(t, 3, { "gateway.placement": placement });
    const { nodes } = cluster;
    async function startWorker(node) {
      const env = { NODE_OPTIONS: `--require "${path("node/register.js")}"`, FLOTILLA_HANDOVER: "seamless" };
      const worker = await cluster.worker("documents.js", [node], env);
      await worker.until("its link", async () => (await node.metric("flotilla_workers")) === 1);
      return worker;
    }
    const workers = [await startWorker(nodes[0]), await startWorker(nodes[1])];
    await until("two remote workers", async () => (await nodes[2].metric("flotilla_remote_workers")) === 2);
    const clients = nodes.map((node) => clientsAt(t, node));

    /** All clients append a line. Resolves to the worker and the length of each document. */
    const append = () =>
      Promise.all(
        DOCUMENTS.map(async (doc, at) => {
          const answers = await Promise.all(clients.map((ofNode) => ask(ofNode[at], "append", doc)));
          assert.equal(new Set(answers.map(({ pid }) => pid)).size, 1, `${doc} is split`);
          return { pid: answers[0].pid, length: Math.max(...answers.map(({ lines }) => lines.length)) };
        }),
      );
    let documents = await append();
    assert.deepEqual(new Set(documents.map(({ pid }) => pid)), new Set(workers.map(({ pid }) => pid)));

    await startWorker(nodes[2]);
    for (const [{ pid: ended }, signal] of [[{}], [workers[0], "SIGTERM"], [workers[1], "SIGKILL"]]) {
      await workers.find(({ pid }) => pid === ended)?.stop(signal);
      const before = documents;
      documents = await append();
      before.forEach(({ pid, length }, at) => {
        if (pid === ended) assert.equal(documents[at].length, 3);
        else assert.deepEqual(documents[at], { pid, length: length + 3 });
      });
    }
  });
}
