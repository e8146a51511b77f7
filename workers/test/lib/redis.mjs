// A Redis server, and the processes of an application that uses it: old servers, and workers that keep the adapter.

import { once } from "node:events";
import { connect, createServer } from "node:net";
import { Process, path } from "./cluster.mjs";

export const isPython = (kind) => kind === "asyncio" || kind === "flask";

/** Redis cannot choose a port. An outgoing connection keeps one from all others, and Redis can still listen on it. */
export async function startRedis(t) {
  const server = createServer((socket) => socket.on("error", () => {})).listen(0, "127.0.0.1");
  await once(server, "listening");
  const holder = connect({ host: "127.0.0.1", port: server.address().port, localAddress: "127.0.0.1" });
  t.after(() => server.close() && holder.destroy());
  await once(holder, "connect");
  const redis = new Process("redis-server", ["--bind", "127.0.0.1", "--port", `${holder.localPort}`, "--save", ""]);
  t.after(() => redis.stop("SIGKILL"));
  await redis.until("a ready Redis", () => /Ready to accept/.test(redis.output));
  return Object.assign(redis, { url: `redis://127.0.0.1:${holder.localPort}` });
}

/** Without `node`, the process is an old server. */
export function spawnApp(cluster, node, env) {
  const moved = node && { NODE_OPTIONS: `--require "${path("node/register.js")}"`, FLOTILLA_ADAPTER: "keep" };
  const file = path(`test/apps/${isPython(env.KIND) ? "beside_redis.py" : "beside-redis.js"}`);
  return cluster.spawn(file, node ? [node] : [], { ...moved, ...env });
}

export async function startApp(cluster, node, env) {
  const app = spawnApp(cluster, node, env);
  const url = `http://127.0.0.1:${(await app.until("a port", () => /^port (\d+)/m.exec(app.output)))[1]}`;
  if (node) await app.until("a link", async () => (await fetch(`${url}/socket.io/active`)).ok);
  return Object.assign(app, { url });
}
