// A login in the HTTP middleware of a Python application also checks the clients of the nodes.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { ask, connect } from "../lib/clients.mjs";
import { startCluster, within } from "../lib/cluster.mjs";
import { launch } from "../lib/launch.mjs";
import { scriptedNode } from "../lib/scripted.mjs";

const LAUNCHER = "python -m flotilla_socketio";
const GUNICORN = "gunicorn --no-control-socket -b 127.0.0.1:0 --threads 4 password:app";
const UWSGI = "uwsgi --http-socket 127.0.0.1:0 --master --die-on-term --threads 4 --module password:app";

/** The command, and the variables of `password.py`. */
const GUARDED = [
  [GUNICORN, { KIND: "threading" }],
  [UWSGI, { KIND: "mounted", REFUSAL: "404 Not Found" }],
  ["python password.py", { KIND: "sanic" }],
  ["python password.py", { KIND: "tornado" }],
  ["daphne -p 0 password:app", { KIND: "asgi" }],
];

/** These take longer than the suite can afford each time. */
const FURTHER = [
  [GUNICORN, { KIND: "mounted", REFUSAL: "200 OK" }],
  ["waitress-serve --listen 127.0.0.1:0 password:app", { KIND: "mounted" }],
  ["granian --host 127.0.0.1 --port 0 --interface wsgi --blocking-threads 4 password:app", { KIND: "mounted" }],
  ["uvicorn --port 0 --interface wsgi password:app", { KIND: "threading" }],
  ["uvicorn --port 0 password:app", { KIND: "asgi" }],
  ...["threading", "gevent", "eventlet"].map((KIND) => ["python password.py", { KIND }]),
];

async function assertPassword(t, url, options, headers) {
  const enter = (password) => connect(t, url, { ...options, extraHeaders: { ...headers, "x-password": password } });
  await assert.rejects(enter("wrong"));
  const member = await enter("rope");
  assert.equal(await ask(member, "who"), "ann");
  member.close();
  const forged = { ...options, extraHeaders: { "flotilla-passed": `${"0".repeat(64)}:ann` } };
  await assert.rejects(connect(t, url, forged));
}

describe("a password in HTTP middleware", { concurrency: 2 }, () => {
  for (const [command, env] of [...GUARDED, ...(process.env.LONG ? FURTHER : [])]) {
    test(`refuses strangers, and names the user: ${command} (${env.KIND})`, async (t) => {
      if (process.env.LONG)
        await assertPassword(t, await launch(t, command, env).url(), { path: "/live/", transports: ["polling"] });
      const cluster = await startCluster(t, 1);
      const [node] = cluster.nodes;
      const app = launch(t, `${LAUNCHER} ${command}`, env, cluster);
      t.after(() => t.error && t.diagnostic(app.output));
      await app.untilStarted("the link", () => node.metric("flotilla_workers"));
      for (const transport of ["websocket", "polling"]) await assertPassword(t, node.url, { transports: [transport] });
      await assertPassword(t, await app.url(), { path: "/live/", transports: ["polling"] });
    });
  }

  async function startTornado(t, KIND) {
    const cluster = await startCluster(t, 1);
    const [node] = cluster.nodes;
    const app = launch(t, `${LAUNCHER} password.py`, { KIND }, cluster);
    await app.untilStarted("the link", () => node.metric("flotilla_workers"));
    return node;
  }

  test("of a Tornado route for one host also decides under the host name of the nodes", async (t) => {
    const node = await startTornado(t, "tornado with a host");
    for (const transport of ["websocket", "polling"]) await assertPassword(t, node.url, { transports: [transport] });
  });

  test("is not bypassed if Tornado has another handler for another host", async (t) => {
    const node = await startTornado(t, "tornado with two hosts");
    await assert.rejects(connect(t, node.url));
    await assertPassword(t, node.url, { transports: ["websocket"] }, { host: "chat.example" });
  });

  for (const [KIND, message] of [
    ["tornado with open", /Handler.open does not run/],
    ["mounted", /Several applications wrap.*__main__:app, __main__:unused/],
  ]) {
    test(`that cannot run ends the worker, unless the user skips it: ${KIND}`, async (t) => {
      const node = await scriptedNode(t);
      const start = (FLOTILLA_MIDDLEWARE) =>
        launch(t, `${LAUNCHER} password.py`, { KIND, FLOTILLA_URL: node.workersUrl, FLOTILLA_MIDDLEWARE });
      const app = start("");
      assert.equal(await within("the exit", app.ended, () => app.output), 3);
      assert.match(app.output, new RegExp(`${message.source}.*FLOTILLA_MIDDLEWARE=skip`));
      start("skip");
      await node.link();
    });
  }
});
