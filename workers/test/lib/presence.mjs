// Starts the applications `apps/presence.js` and `apps/presence.py`, and reads what they report.

import { path } from "./cluster.mjs";

/** The last two are Flask-SocketIO, and so also the server for threads. */
export const SERVERS = ["Node.js", "worker", "asyncio", "threading", "gevent"];

export function spawnApp(cluster, server, nodes, env) {
  const file = path(`test/apps/presence.${server === "Node.js" ? "js" : "py"}`);
  return cluster.spawn(file, nodes, { SERVER: server, FLOTILLA_SESSION_KEYS: "user,name,secret", ...env });
}

export async function startApp(cluster, server, nodes, env) {
  const worker = spawnApp(cluster, server, nodes, env);
  await worker.until("a linked worker", () => /^(ready$|linked to the node)/m.test(worker.output));
  return worker;
}

/** The items of all lists that a process has printed after `word`. */
export const reports = ({ output }, word) =>
  [...output.matchAll(new RegExp(`^${word} (.*)\\n`, "gm"))].flatMap(([, json]) => JSON.parse(json));
