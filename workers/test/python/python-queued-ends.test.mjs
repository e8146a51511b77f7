// python-socketio runs the `disconnect` handlers of a connection one after the other. The next link waits for them.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Cluster, path } from "../lib/cluster.mjs";
import { connectFrame } from "../lib/scripted-server.mjs";
import { scriptedNode } from "../lib/scripted.mjs";

/** Resolves to the sockets whose `disconnect` handlers have begun by the first event of the next link. */
async function endsBeforeNextLink(t, env) {
  const cluster = new Cluster();
  const node = await scriptedNode(t);
  t.after(() => cluster.stop());
  cluster.spawn(path("test/apps/queued_ends.py"), [node], env);
  const first = await node.link({ link: "first" });
  for (const [index, namespace] of ["/", "/other"].entries()) {
    first.send(connectFrame(index + 1, { c: 1, namespace, remote: false }));
    await first.take("accept");
  }
  first.ws.terminate();
  const second = await node.link({}, connectFrame(3), ["event", 3, ["ended"], 0, 1]);
  assert.equal(second.hello.replaces, "first");
  return (await second.take("ack"))[2][0];
}

for (const MODE of ["asgi", "threading", "gevent"]) {
  test(`${MODE}: the next link waits until the handlers of both namespaces have begun`, async (t) => {
    assert.deepEqual(await endsBeforeNextLink(t, { MODE, HANDLER_SECONDS: "0.5", ENDS_WAIT: "600" }), ["s1", "s2"]);
  });

  test(`${MODE}: a handler that hangs does not prevent the next link`, async (t) => {
    assert.deepEqual(await endsBeforeNextLink(t, { MODE, HANDLER_SECONDS: "600" }), ["s1"]);
  });
}
