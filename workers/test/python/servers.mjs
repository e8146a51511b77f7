// Starts the applications of python-socketio and Flask-SocketIO in `apps/`.

import { ask } from "../lib/clients.mjs";
import { path } from "../lib/cluster.mjs";

const FILES = {
  fastapi: "socketio_async.py",
  aiohttp: "socketio_async.py",
  threads: "socketio_flask.py",
  gevent: "socketio_flask.py",
  gunicorn: "socketio_gunicorn.py",
};

/** Where the applications serve clients at their own ports. */
export const OWN_PATH = "/live/socket.io";

export const spawnServer = (cluster, webServer, nodes, env) =>
  cluster.spawn(path(`test/apps/${FILES[webServer]}`), nodes, { WEB_SERVER: webServer, ...env });

/** Resolves to a process that has printed `line`. Its `url` is the application's own port. */
export async function startServer(cluster, webServer, nodes, env, line = /^linked to the node/m) {
  const worker = spawnServer(cluster, webServer, nodes, env);
  const [, port] = await worker.until(
    "a server",
    () => line.test(worker.output) && /^port (\d+)$/m.exec(worker.output),
  );
  return Object.assign(worker, { url: `http://127.0.0.1:${port}` });
}

/** Calls a method of the server in the worker of `client`. */
export const call = (client, method, args, options = {}) => ask(client, "call", method, args, options);

/** Returns an array that gathers the events of a client, each as `[name, ...args]`. */
export function record(client) {
  const events = [];
  client.onAny((...event) => events.push(event));
  return events;
}
