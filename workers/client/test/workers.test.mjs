// The package in Node.js, with a worker in place of a webhook.

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect } from "@flotilla/client";
import { path, startCluster, until, untilWorkers, within } from "../../test/lib/cluster.mjs";
import { signToken } from "../../test/lib/tokens.mjs";

const SECRET = "the-secret-that-signs-the-tokens";

test("rooms and send work with the handlers of a worker, also after the worker is killed", async (t) => {
  const cluster = await startCluster(t, 1, { "auth.namespaces": "/", "auth.secrets": SECRET });
  const startWorker = () => cluster.spawn(path("client/test/worker.cjs"));
  const first = startWorker();
  await untilWorkers(cluster.nodes, 1);
  const token = () => signToken(SECRET, { sub: "ann" });
  const client = connect(cluster.nodes[0].url, { token, onError() {} });
  t.after(() => client.close());
  const said = [];
  client.socket.on("said", (text) => said.push(text));

  const room = client.join("doc:1");
  const refused = client.join("doc:2");
  await until("both acks", () => room.status === "joined" && refused.status === "refused");
  assert.equal(refused.reason.code, "NotInvited");
  // The package turns its probe off because of this field.
  const ack = await within("the ack of a token", client.socket.emitWithAck("flotilla:token", token()));
  assert.deepEqual([ack.user, ack.workers], ["ann", true]);

  await first.stop("SIGKILL");
  startWorker();
  const sending = client.send("say", "doc:1", "hi");
  assert.equal(await within("the ack", sending, () => client.reason, 120_000), sending.id);
  await until("the message", () => said.includes("hi"));
});
