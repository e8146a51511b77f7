// Servers inside the test's process, for tests that look at both sides.

import { once } from "node:events";
import { createServer } from "node:http";
import { Server } from "@flotilla/socket.io";
import { connect, next } from "./clients.mjs";
import { until, within } from "./cluster.mjs";

/** Resolves to a server that is linked to `node`, with the handover `seamless`. Its `url` is the application's own port. */
export async function serve(t, cluster, { node = cluster.nodes[0], app, flotilla, ...options } = {}) {
  const http = createServer(app).listen(0, "127.0.0.1");
  const io = new Server(http, {
    ...options,
    flotilla: { url: node.workersUrl, key: cluster.key, application: "", handover: "seamless", ...flotilla },
  });
  // Without a handler, the server would get no clients on a cluster that has served another program.
  io.on("connection", () => {});
  t.after(() => io.close());
  await once(http, "listening");
  await within("a link", io.start());
  return Object.assign(io, { url: `http://127.0.0.1:${http.address().port}` });
}

/** Resolves to the next warning of this process whose message matches. Call it before the cause. */
export function nextWarning(t, pattern) {
  const warnings = [];
  const listener = (warning) => warnings.push(warning);
  process.on("warning", listener);
  t.after(() => process.off("warning", listener));
  return until(
    `a warning with ${pattern}`,
    () => warnings.find(({ message }) => pattern.test(message)),
    () => warnings.map(({ message }) => message),
  );
}

/** Resolves to both ends of a new socket: `[client, socket]`. */
export const pair = (t, namespace, url, options) =>
  Promise.all([connect(t, url, options), next(namespace, "connection")]);

/** Like `pair`, on a cluster where sockets of earlier tests may still be handed over. */
export async function connected(t, io, url, options) {
  const client = await connect(t, url, options);
  const { sockets } = io.of?.("/") ?? io;
  return [client, await until("the client's socket", () => sockets.get(client.id))];
}
