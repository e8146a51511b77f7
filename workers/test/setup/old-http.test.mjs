// A proxy that asks for a WebSocket with HTTP/1.0, as nginx does without `proxy_http_version 1.1`.

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";
import { test } from "node:test";
import { next } from "../lib/clients.mjs";
import { startCluster } from "../lib/cluster.mjs";

const HEADERS = [
  "Connection: upgrade",
  "Upgrade: websocket",
  "Sec-WebSocket-Version: 13",
  "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==",
].join("\r\n");

test("an upgrade by HTTP/1.0 gets 400, also before a relay, and each node warns once", async (t) => {
  const { nodes } = await startCluster(t, 3, { apps: "relay" });
  const handshake = await fetch(`${nodes[0].url}/socket.io/?EIO=4&transport=polling`);
  const { sid } = JSON.parse((await handshake.text()).slice(1));
  for (const node of nodes)
    for (const query of [`&sid=${sid}`, ""]) {
      const stream = connect(Number(new URL(node.url).port), "127.0.0.1");
      stream.write(`GET /socket.io/?EIO=4&transport=websocket${query} HTTP/1.0\r\n${HEADERS}\r\n\r\n`);
      assert.match(String(await next(stream, "data")), /^HTTP\/1\.0 400 /);
      stream.destroy();
    }
  for (const node of nodes) {
    await node.until("the warning", () => node.output.includes("proxy_http_version"));
    await Promise.all([once(node.child, "close"), node.stop("SIGKILL")]);
    assert.equal(node.output.match(/WARN.*proxy_http_version 1\.1;/g).length, 1);
  }
});
