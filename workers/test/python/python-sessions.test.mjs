// Sessions and their filters in both Python packages.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { ask, connect, next } from "../lib/clients.mjs";
import { Cluster, until } from "../lib/cluster.mjs";
import { launch } from "../lib/launch.mjs";
import { PUSH_KEY, startPushCluster } from "./push.mjs";
import { OWN_PATH, call, record, startServer } from "./servers.mjs";

const KEYS = { FLOTILLA_SESSION_KEYS: "team, level" };
const start = (cluster, app, nodes) =>
  app.endsWith(".py") ? cluster.worker(app, nodes) : startServer(cluster, app, nodes, KEYS);

/** Returns a function that runs `action`, and resolves to how often each client got "selected" by it. */
function watch(clients) {
  const records = clients.map(record);
  return async (action) => {
    await action();
    await Promise.all([...clients.map((client) => next(client, "end")), call(clients[0], "emit", ["end"])]);
    return records.map((events) => events.splice(0).filter(([event]) => event === "selected").length);
  };
}

for (const app of ["counter.py", "aiohttp", "threads"]) {
  test(`${app}: sessions`, async (t) => {
    const cluster = await startPushCluster(t, 1);
    const [node] = cluster.nodes;
    const worker = await start(cluster, app);
    const clients = await Promise.all([7, 7, "7"].map((team) => connect(t, node.url, { auth: { team } })));
    const [ann, bob] = clients;
    const selected = watch(clients);
    const emitTo = (options) => selected(() => call(ann, "emit", ["selected"], options));
    const push = async (name, body) => {
      const headers = { authorization: `Bearer ${PUSH_KEY}` };
      const response = await fetch(`${node.pushUrl}/v1/${name}`, {
        method: "POST",
        headers,
        body: JSON.stringify(body),
      });
      assert.equal(response.status, 200);
      return response.json();
    };

    await t.test("a filter selects by what the connect handler has set", async () => {
      assert.deepEqual(await emitTo({ session: { team: 7 } }), [1, 1, 0]);
      assert.deepEqual(await emitTo({ session: { team: "7" } }), [0, 0, 1]);
      assert.deepEqual(await emitTo({ session: { team: 7 }, to: bob.id }), [0, 1, 0]);
    });

    await t.test("a filter sees the write before it, and a removal", async () => {
      assert.deepEqual(await selected(() => ask(bob, "log in", { level: 2 }, { team: 7, level: 2 })), [0, 1, 0]);
      await ask(bob, "log out", "level");
      assert.deepEqual(await emitTo({ session: { level: 2 } }), [0, 0, 0]);
    });

    await t.test("a filter that is empty or no dict raises, and reaches nobody", async () => {
      const counts = await selected(async () => {
        assert.match(await call(ann, "emit", ["selected"], { session: {} }), /ValueError.*would select everybody/);
        assert.match(await call(ann, "emit", ["selected"], { session: "team" }), /TypeError.*must be a dict/);
      });
      assert.deepEqual(counts, [0, 0, 0]);
    });

    if (app !== "counter.py")
      await t.test("a filter with a key that FLOTILLA_SESSION_KEYS lacks raises, also in another handler", async () => {
        await ask(bob, "log in", { desk: 3 });
        assert.match(await call(ann, "emit", ["selected"], { session: { desk: 3 } }), /ValueError.*SESSION_KEYS/);
        await ask(bob, "log out", "desk");
      });

    await t.test("the worker and the HTTP API see each other's writes", async () => {
      await push("set_session", { to: { rooms: [ann.id] }, set: { level: 5, plan: "gold" } });
      await until("the new session", async () => (await ask(ann, "session")).plan === "gold");
      await ask(ann, "log in", { level: 6 });
      await emitTo({ session: { level: 6 } });
      const { sockets } = await push("sockets", { to: { rooms: [ann.id] } });
      assert.deepEqual(sockets[0].session, { team: 7, level: 6, plan: "gold" });
    });

    await t.test("a refused write is undone, and the log has its code", async () => {
      await ask(ann, "log in", { level: "x".repeat(100_000) });
      await worker.until("the warning", () => worker.output.includes("(SessionTooLarge)"));
      await until("the old session", async () => (await ask(ann, "session")).level === 6);
    });

    await t.test("the next worker has the session, and its connect handler does not undo it", async () => {
      await ask(bob, "log in", { level: 3 });
      await start(cluster, app);
      await worker.stop("SIGTERM");
      const { level, plan } = await ask(ann, "session");
      assert.deepEqual([level, plan], [6, "gold"]);
      assert.deepEqual(await emitTo({ session: { level: 3 } }), [0, 1, 0]);
    });

    await t.test("a filter selects for joins, leaves, fetches and disconnects", async () => {
      const isWorker = app === "counter.py";
      const session = { level: 3 };
      await call(ann, ...(isWorker ? ["sockets_join", ["red"]] : ["enter_room", [null, "red"]]), {
        session: { team: 7 },
      });
      assert.deepEqual(await emitTo({ to: "red" }), [1, 1, 0]);
      await call(ann, ...(isWorker ? ["sockets_leave", ["red"]] : ["leave_room", [null, "red"]]), { session });
      assert.deepEqual(await emitTo({ to: "red" }), [1, 0, 0]);
      if (isWorker) {
        const [found, ...others] = await call(ann, "fetch_sockets", [], { session });
        assert.deepEqual([found.id, found.session, others], [bob.id, { team: 7, level: 3 }, []]);
        assert.deepEqual(await call(ann, "fetch_sockets", [], { to: [] }), []);
      }
      await Promise.all([
        next(bob, "disconnect"),
        call(ann, isWorker ? "disconnect_sockets" : "disconnect", [], { session }),
      ]);
      assert.deepEqual(
        clients.map((client) => client.connected),
        [true, false, true],
      );
    });
  });
}

test("a refused call raises an error with the code", async (t) => {
  const cluster = new Cluster();
  t.after(() => cluster.stop());
  await cluster.start(1, { "raft.max_queued_bytes": 2 ** 20 });
  await start(cluster, "counter.py");
  const client = await connect(t, cluster.nodes[0].url);
  assert.equal(await next(client.emit("ask too much", 2 ** 20), "refused"), "ChangeTooLarge");
});

for (const webServer of ["aiohttp", "threads"]) {
  test(`${webServer}: without FLOTILLA_URL, python-socketio serves the clients, and filters work`, async (t) => {
    const cluster = new Cluster();
    t.after(() => cluster.stop());
    const { url } = await startServer(cluster, webServer, [], KEYS, /FLOTILLA_URL is not set/);
    const clients = await Promise.all([7, "7"].map((team) => connect(t, url, { path: OWN_PATH, auth: { team } })));
    const counts = await watch(clients)(() => call(clients[1], "emit", ["selected"], { session: { team: 7 } }));
    assert.deepEqual(counts, [1, 0]);
  });
}

const LOGIN = `
import json, os, time, flotilla_socketio
def log_in(session):
    with open(os.environ["DATABASE"]) as file:
        session.update(json.load(file))
def update(session, values, removed=()):
    session.update(values)
    for key in removed:
        del session[key]
    return dict(session)`;

const LIBRARIES = {
  "python-socketio": `
sio = flotilla_socketio.Server(async_mode="threading")
@sio.event
def connect(sid, environ, auth):
    log_in(sio.get_session(sid))
    sio.emit("hello", environ["flotilla.recovered"], to=sid)
sio.on("update", lambda sid, *args: update(sio.get_session(sid), *args))`,
  "Flask-SocketIO": `
import flask
from flotilla_socketio.flask import SocketIO, emit
extension = SocketIO(flask.Flask("app"), async_mode="threading")
@extension.event
def connect():
    log_in(flask.session)
    emit("hello", flask.request.environ["flotilla.recovered"])
extension.on_event("update", lambda *args: update(flask.session, *args))
sio = extension.server`,
};

for (const [library, code] of Object.entries(LIBRARIES)) {
  test(`${library}: a changed result of connect replaces the saved value, and other values survive`, async (t) => {
    const cluster = await startPushCluster(t, 1, { "recovery.skip_middlewares": false });
    const env = { ...KEYS, DATABASE: join(cluster.directory, "user.json"), FLOTILLA_HANDOVER: "seamless" };
    const store = (user) => writeFileSync(env.DATABASE, JSON.stringify({ count: 0, draft: "", ...user }));
    const startWorker = async () => {
      const worker = launch(t, ["python", "-c", `${LOGIN}${code}\nsio.start()\ntime.sleep(600)`], env, cluster);
      await worker.says(/linked to the node/);
      return worker;
    };
    store({ role: "admin", level: 9, may_ban: true, may_pay: true });
    const first = await startWorker();
    const client = await connect(t, cluster.nodes[0].url);
    const recover = async () => {
      await Promise.all([next(client, "disconnect"), client.io.engine.close()]);
      assert.equal(await next(client.connect(), "hello"), false);
      assert.ok(client.recovered);
      return ask(client, "update", {});
    };
    const own = { count: 3, theme: "dark" };
    await ask(client, "update", own, ["draft"]);

    store({ role: "editor", level: 5, may_pay: true });
    assert.deepEqual(await recover(), { ...own, role: "editor", level: 5, may_pay: true });

    store({ role: "viewer", level: 1 });
    await startWorker();
    await first.stop("SIGTERM");
    assert.deepEqual(await ask(client, "update", {}), { ...own, role: "viewer", level: 1, may_pay: true });
    assert.deepEqual(await recover(), { ...own, role: "viewer", level: 1 });
  });
}
