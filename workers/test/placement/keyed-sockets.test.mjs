// The life of a Python worker's socket with placement, from its connect to its handover. The node is scripted.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Cluster, path, until } from "../lib/cluster.mjs";
import { connectFrame } from "../lib/scripted-server.mjs";
import { scriptedNode } from "../lib/scripted.mjs";

const connect = (s, auth) => connectFrame(s, { stage: 0, remote: false, auth });

/** Only the server of python-socketio has a `json=` module, which decodes an integer as a string. */
const ECHOES = { flotilla_worker: 7, flotilla_socketio: "7" };

for (const [PACKAGE, echo] of Object.entries(ECHOES)) {
  test(`${PACKAGE} decodes an event, lets a failed login retry, and runs disconnect at the handover`, async (t) => {
    const cluster = new Cluster();
    t.after(() => cluster.stop());
    const node = await scriptedNode(t);
    const worker = cluster.spawn(path("test/apps/either_package.py"), [node], { PACKAGE });
    const link = await node.link({ placement: "query" }, connect(1));
    await link.take("accept");
    link.send(["connected", 1], ["event", 1, ["echo", 7], 0, 1]);
    assert.deepEqual((await link.take("ack"))[2], [echo]);
    link.send(connect(2, { fails: true }));
    const [verdict] = await until("a verdict", () => link.frames.find(([kind]) => /^(close|refuse)$/.test(kind)));
    assert.equal(verdict, "close");
    await worker.stop("SIGTERM");
    assert.deepEqual(worker.output.match(/^disconnect .*/gm), ["disconnect handover"]);
  });
}
