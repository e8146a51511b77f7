// A limit that stops a packet or a call says so, to the operator or to the caller.

import assert from "node:assert/strict";
import { test } from "node:test";
import { untilConnected } from "../../../workers/test/lib/connect.mjs";
import { until } from "../lib/until.mjs";
import { open, start, tokenFor } from "./push.mjs";

test("the default log names the limit that a client's packet has exceeded", async (t) => {
  const [node] = await start(t, 1);
  const auth = { token: await tokenFor(node, { sub: "7" }) };
  for (const [value, limit] of [
    [Array.from({ length: 11 }, () => Buffer.from("x")), "10 attachments"],
    [JSON.parse("[".repeat(127) + "]".repeat(127)), "127 levels"],
  ]) {
    for (const transport of ["websocket", "polling"]) {
      const client = await untilConnected(open(t, node.url, auth, { transports: [transport], reconnection: false }));
      const line = RegExp(`INFO.*connection closed.*${client.io.engine.id}.*${limit}.*${client.id}.*${transport}`);
      client.emit("note", value);
      await until("the disconnect", () => !client.connected);
      await node.until(`the line for ${limit}`, () => line.test(node.output));
    }
  }
});

test("a polling client gets its last packets before the log shows its sid", async (t) => {
  const [node] = await start(t, 1);
  const handshake = `${node.url}/socket.io/?EIO=4&transport=polling`;
  const { sid } = JSON.parse((await (await fetch(handshake)).text()).slice(1));
  const url = `${handshake}&sid=${sid}`;
  await fetch(url, { method: "POST", body: '4511-["note"]' });
  await until("the close", () => node.metric('flotilla_connections_closed_total{reason="forced_close"}'));
  assert.ok(!node.output.includes(sid), node.output);
  assert.equal(await (await fetch(url)).text(), "6\x1e1", "a noop and the close packet");
  await node.until("the line", () => node.output.includes(sid));
  assert.equal((await fetch(url)).status, 400);
});
