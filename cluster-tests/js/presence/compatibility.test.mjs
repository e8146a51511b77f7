// The webhook with the behaviour of 0.1.3, and what serves the programs of both releases.

import assert from "node:assert/strict";
import { test } from "node:test";
import { until, within } from "../lib/until.mjs";
import { range, startSite } from "./site.mjs";

const EVENTS = { "webhook.events": "say" };
const OLD = { ...EVENTS, compatibility: "0.1.3" };

for (const [name, settings, acked] of [
  ["by default, a word is an empty ack, and is logged", EVENTS, ["Unauthorized", "0", "Created"]],
  ["with 0.1.3, only the reason phrase is an empty ack", OLD, ["Created"]],
]) {
  test(name, async (t) => {
    const site = await startSite(t, 1, settings);
    const [node] = site.nodes;
    site.backend.onEvent = ({ args: [body] }, response) => response.writeHead(201).end(body);
    const client = await site.connect(node, "7");
    const acks = [];
    for (const body of ["Unauthorized", "0", "Created"]) client.emit("say", body, () => acks.push(body));
    await until("the last ack", () => acks.includes("Created"));
    assert.deepEqual(acks, acked);
    await node.until("a warning with the body", () => /WARN.*Unauthorized/.test(node.output));
  });
}

test("with 0.1.3, the timeout includes the wait, so the backend gets no backlog", async (t) => {
  const site = await startSite(t, 1, { ...OLD, "webhook.timeout": "1s" });
  const [node] = site.nodes;
  const received = [];
  site.backend.onEvent = ({ args: [position] }, response) => {
    received.push(position);
    setTimeout(() => response.end(), 200);
  };
  const client = await site.connect(node, "7");
  for (const position of range(30)) client.emit("say", position);
  await node.until("all events", async () => (await node.metric("flotilla_webhook_events_total")) === 30);
  assert.ok(received.length < 30, `the backend received ${received}`);
  await until("an ack for a new event", () =>
    client
      .timeout(2000)
      .emitWithAck("say", "new")
      .then(
        () => true,
        () => false,
      ),
  );
});

test("a success for a client's event ends the pause that a 503 has asked for", async (t) => {
  const site = await startSite(t, 1, EVENTS);
  const [node] = site.nodes;
  const ann = await site.connect(node, "ann");
  await site.backend.untilTable(["user:ann ann"]);
  site.backend.before = (response) => {
    site.backend.before = () => false;
    return response.writeHead(503, { "retry-after": 3600 }).end();
  };
  await site.connect(node, "bob");
  await node.until("the failure", () => /WARN.*503/.test(node.output));
  await within("the ack", ann.emitWithAck("say"));
  await site.backend.untilTable(["user:ann ann", "user:bob bob"]);
});
