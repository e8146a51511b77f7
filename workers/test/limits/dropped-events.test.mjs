// What the operator and the client learn about events that no Node.js handler completes.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { ask, connect, next } from "../lib/clients.mjs";
import { Cluster, FLOTILLA, Process, until, untilWorkers } from "../lib/cluster.mjs";
import { connected, serve } from "../lib/servers.mjs";

const cluster = new Cluster();
const { nodes } = cluster;
before(() => cluster.start(1));
after(() => cluster.stop());

const dropped = () => nodes[0].metric('flotilla_drops_total{reason="event_worker"}');

test("watch names an event without a listener, and the error of middleware", async (t) => {
  const io = await serve(t, cluster, { flotilla: { handover: "reconnect" } });
  const [client, socket] = await connected(t, io, nodes[0].url);
  socket.use(([name], proceed) => proceed(name === "forbidden" && new Error("not for guests")));
  const watch = new Process(FLOTILLA, ["watch", "--socket", client.id, "--admin", nodes[0].addresses.admin]);
  t.after(() => watch.stop("SIGKILL"));
  await watch.until("the socket", () => watch.output.includes(client.id));
  client.emit("misspelt").emit("forbidden");
  for (const line of [/drop.*misspelt.*no handler/, /drop.*forbidden.*middleware.*not for guests/])
    await watch.until(String(line), () => line.test(watch.output));
});

test("the ack of a handler that a seamless handover cuts fails, and the node counts the event", async (t) => {
  const io = await serve(t, cluster, { flotilla: { drainTimeout: 0 } });
  const [client, socket] = await connected(t, io, nodes[0].url);
  socket.on("prompt", () => new Promise(() => {}));
  const earlier = await dropped();
  const failure = assert.rejects(ask(client, "prompt"), /disconnected/);
  await next(socket, "prompt");
  await Promise.all([failure, io.close()]);
  await until("the count", async () => (await dropped()) === earlier + 1);
});

test("with the handover reconnect, the events that have waited for the next worker are counted", async (t) => {
  const killed = await cluster.worker("counter.js");
  const client = await connect(t, nodes[0].url);
  await ask(client, "enter");
  await killed.stop("SIGKILL");
  await untilWorkers(nodes, 0);
  const earlier = await dropped();
  const received = () => nodes[0].metric("flotilla_packets_received_total");
  const packets = await received();
  client.emit("first").emit("second");
  await until("the events", async () => (await received()) >= packets + 2);
  await Promise.all([next(client, "disconnect"), serve(t, cluster, { flotilla: { handover: "reconnect" } })]);
  await until("the count", async () => (await dropped()) === earlier + 2);
});
