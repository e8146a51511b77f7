// Lets a client lose its connection, and return through a chosen node.

import { next } from "./clients.mjs";

/** The client returns without its first `auth`, so the middleware cannot rebuild the data. */
export function returnTo(client, node, auth = {}) {
  client.auth = auth;
  client.io.uri = node.url;
  client.io.opts = { ...client.io.opts, port: new URL(node.url).port };
  return next(client.connect(), auth.isBanned ? "connect_error" : "connect");
}

export function cut(client) {
  const ended = next(client, "disconnect");
  client.io.engine.close();
  return ended;
}

/** Like `cut`, but the node does not notice it. The old connection ends with the test `t`. */
export function abandon(t, client) {
  const { transport } = client.io.engine;
  const { ws } = transport;
  t.after(() => ws.terminate());
  transport.ws = { close() {} };
  return cut(client);
}
