// A TCP line to a node that can be cut, and that knows when its client has gone over to WebSocket.

import { startProxy } from "../../../workers/test/lib/proxy.mjs";

/** What a client sends on a WebSocket before its upgrade: the probe, as a masked frame. */
const PROBE_BYTES = 12;

/** Opens the line; the test closes it at its end. It has the node's id, and a url of its own. */
export async function openLine(t, node) {
  const lines = new Set();
  const { address, cut } = await startProxy(t, (client) => {
    const line = { client, isUpgraded: false };
    lines.add(line);
    client.on("close", () => lines.delete(line));
    watchUpgrade(line);
    return new URL(node.url).host;
  });
  t.after(cut);
  return { ...node, url: `http://${address}`, isUpgraded: () => [...lines].some((line) => line.isUpgraded), cut };
}

function watchUpgrade(line) {
  let sent = "";
  line.client.on("data", (data) => {
    if (line.isUpgraded) return;
    sent += data.toString("latin1");
    const head = sent.indexOf("\r\n\r\n");
    const isWebSocket = /^upgrade: websocket\r?$/im.test(sent.slice(0, head + 2));
    line.isUpgraded = head >= 0 && isWebSocket && sent.length - head - 4 > PROBE_BYTES;
  });
}
