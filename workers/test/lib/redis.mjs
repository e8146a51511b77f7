// A Redis server, and the processes of an application that uses it: old servers, and workers, which by default keep the adapter.

import { Process, path } from "./cluster.mjs";
import { portReserver } from "./ports.mjs";

export const isPython = (kind) => kind === "asyncio" || kind === "flask";

export async function startRedis(t, port = undefined) {
  port ??= await (await portReserver(t))();
  const redis = new Process("redis-server", ["--bind", "127.0.0.1", "--port", `${port}`, "--save", ""]);
  t.after(() => redis.stop("SIGKILL"));
  await redis.until("a ready Redis", () => /Ready to accept/.test(redis.output));
  return Object.assign(redis, { url: `redis://127.0.0.1:${port}` });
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
