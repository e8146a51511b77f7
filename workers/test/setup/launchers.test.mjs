// One application for each language under each launcher that the manual names, and on the official server as the control.

import assert from "node:assert/strict";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { describe, test } from "node:test";
import { ask, connect, next, open } from "../lib/clients.mjs";
import { path, startCluster, until, within } from "../lib/cluster.mjs";
import { launch } from "../lib/launch.mjs";

const ANY_PORT = "--host 127.0.0.1 --port 0";
const GUNICORN = "gunicorn --no-control-socket -b 127.0.0.1:0";
const UWSGI = "uwsgi --http-socket 127.0.0.1:0 --master --die-on-term --module app:app";
const REGISTER = { NODE_OPTIONS: `--require "${path("node/register.js")}"` };
const IMPORT = { PACKAGE: "@flotilla/socket.io", FLOTILLA_HANDOVER: "seamless" };

/** The name in the manual, the command, the `KIND` of `app.py`, and further variables. */
const PYTHON = [
  ["uvicorn", `uvicorn ${ANY_PORT} --workers 2 app:app`, "mounted"],
  ["Hypercorn", "hypercorn -b 127.0.0.1:0 app:app", "mounted"],
  ["Hypercorn", "hypercorn -b 127.0.0.1:0 -k uvloop app:app", "no lifespan"],
  ["Daphne", "daphne -p 0 app:app", "no lifespan"],
  ["Granian", `granian ${ANY_PORT} --interface asgi app:app`, "mounted"],
  ["Granian", `granian ${ANY_PORT} --interface wsgi --blocking-threads 4 app:app`, "threading"],
  ["gunicorn", `${GUNICORN} -k asgi app:app`, "mounted"],
  ["gunicorn", `${GUNICORN} --preload --threads 4 app:app`, "threading"],
  ["uWSGI", `${UWSGI} --gevent 100`, "gevent", { ASYNC_MODE: "gevent_uwsgi" }],
  ["Waitress", "waitress-serve --listen 127.0.0.1:0 app:app", "threading"],
  ["Werkzeug", "python app.py", "threading", { RELOAD: "1" }],
  ["gevent", "python app.py", "gevent"],
  ["eventlet", "python app.py", "eventlet"],
  ["aiohttp", "python app.py", "aiohttp"],
  ["Sanic", "python app.py", "sanic"],
  ["Tornado", "python app.py", "tornado"],
];

/** The name in the manual, the command, how the application gets the package, and further variables. */
const NODE = [
  ["node", "node app.js", REGISTER, { LISTENER: "exit" }],
  ["node", "node app.js", IMPORT, { LISTENER: "launcher" }],
  ["tsx", "tsx app.js", REGISTER],
  ["tsx", "tsx app.js", IMPORT],
  ["signal-exit", "node app.js", REGISTER, { LISTENER: "signal-exit" }],
  ["signal-exit", "node app.js", IMPORT, { LISTENER: "signal-exit" }],
];

/** The part that the official server passes too. Resolves to a connected client. */
async function talk(t, url, env, transport = "websocket") {
  const client = open(t, url, { transports: [transport], reconnection: true, reconnectionDelay: 50 });
  const refusal = new Promise((_, reject) => client.on("connect_error", (error) => client.active || reject(error)));
  const [, user] = await Promise.race([ask(client, "who"), refusal]);
  assert.equal(user, env.KIND === "mounted" ? "ann" : null);
  client.io.reconnection(false);
  return client;
}

async function control(t, command, env) {
  // Not every WSGI server has WebSockets. Polling needs a single process.
  await talk(t, await launch(t, command, env).url(), env, command.includes("--workers") ? "websocket" : "polling");
}

async function serve(t, command, env) {
  const cluster = await startCluster(t, 1);
  const [node] = cluster.nodes;
  const app = launch(t, command, { FLOTILLA_WORKER_DRAIN_TIMEOUT: "40000", ...env }, cluster);
  const processes = Number(/--workers (\d)/.exec(command)?.[1] ?? 1);
  await app.untilStarted("the links", async () => (await node.metric("flotilla_workers")) >= processes);
  const client = await talk(t, node.url, env);

  // A second client of the same worker shows when the handover has begun.
  const [[pid], directory] = [await ask(client, "who"), mkdtempSync(join(tmpdir(), "flotilla-launchers-"))];
  t.after(() => rmSync(directory, { recursive: true }));
  const witness = await until("a client of the same worker", async () => {
    const other = await connect(t, node.url);
    return (await ask(other, "who"))[0] === pid && other;
  });
  assert.equal(await node.metric("flotilla_workers"), processes, app.output);

  const saved = ask(client, "save", join(directory, "proceed"));
  saved.catch(() => {});
  await next(client, "started");
  // The reloader of Werkzeug would kill its child.
  process.kill(env.RELOAD ? pid : app.pid, "SIGTERM");
  const hasMoved = async () => (await node.metric("flotilla_worker_waiting_connections")) > 0;
  await until(
    "the handover",
    async () => !witness.connected || (await hasMoved()),
    () => app.output,
  );
  writeFileSync(join(directory, "proceed"), "");
  assert.equal(await saved.catch((error) => `${error.message}\n${app.output}`), true);
  await within("the end of all processes", app.ended, () => app.output);
  assert.match(app.output, /becomes a worker, because/);
  assert.doesNotMatch(app.output, /Traceback|Exception ignored/);
  if (env.LISTENER) assert.equal(await app.ended, env.LISTENER === "signal-exit" ? "SIGTERM" : 7);
}

describe("a worker links without a request, answers, and loses no ack at SIGTERM", { concurrency: 2 }, () => {
  for (const [, command, KIND, more] of PYTHON) {
    const env = { KIND, PORT: "0", ...more };
    test(`${command} (${KIND})`, async (t) => {
      await t.test("on python-socketio", (t) => control(t, command, env));
      await t.test("on Flotilla", (t) => serve(t, `python -m flotilla_socketio ${command}`, env));
    });
  }
  for (const [, command, way, env = {}] of NODE) {
    test(`${command} (${[way === IMPORT ? "import" : "register", ...Object.values(env)].join(", ")})`, async (t) => {
      if (way === REGISTER) await t.test("on npm's server", (t) => control(t, command, env));
      await t.test("on Flotilla", (t) => serve(t, command, { ...way, ...env }));
    });
  }
});

test("with the import, the application's own exit takes effect at once, and a warning names the fix", async (t) => {
  const cluster = await startCluster(t, 1);
  const app = launch(t, "node app.js", { ...IMPORT, LISTENER: "exit" }, cluster);
  await app.untilStarted("the link", async () => (await cluster.nodes[0].metric("flotilla_workers")) === 1);
  process.kill(app.pid, "SIGTERM");
  assert.equal(await within("the end of the process", app.ended), 7);
  assert.match(app.output, /without a handover.*io\.close/);
  assert.doesNotMatch(app.output, /behind the exit/);
});

test("the manual names exactly these launchers", () => {
  const manual = readFileSync(path("../docs/concepts/workers.md"), "utf8").split("\n## Launchers\n")[1];
  for (const [language, rows] of Object.entries({ Python: PYTHON, "Node.js": NODE })) {
    const [, named] = new RegExp(`^\\| ${language} \\| (.*) \\|$`, "m").exec(manual);
    assert.deepEqual(named.replaceAll("`", "").split(", "), [...new Set(rows.map(([name]) => name))]);
  }
});
