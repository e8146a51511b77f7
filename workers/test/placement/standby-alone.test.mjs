// A Node.js standby whose active worker has no HTTP port. The node is scripted.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { Server } from "@flotilla/socket.io";
import { within } from "../lib/cluster.mjs";
import { scriptedNode } from "../lib/scripted.mjs";

test("a standby that cannot reach the active worker responds with 503", async (t) => {
  const node = await scriptedNode(t);
  const http = createServer((_request, response) => response.writeHead(201).end()).listen(0, "127.0.0.1");
  const io = new Server(http, { flotilla: { handover: "seamless", url: node.workersUrl } });
  t.after(() => io.close());
  await once(http, "listening");
  const link = await node.link({ placement: "single" });
  await io.start();
  const response = fetch(`http://127.0.0.1:${http.address().port}/games`, { method: "POST" });
  const ask = (await link.take("server_emit"))[3];
  link.send(["answer", ask, [{ url: null, machine: "another" }], 0]);
  assert.equal((await within("a response", response)).status, 503);
});
