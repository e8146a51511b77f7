// Unchanged applications on Feathers and NestJS, with `register`: three nodes, two workers, a SIGTERM and a kill -9.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ask, connect, next, open } from "../lib/clients.mjs";
import { path, startCluster, until, untilWorkers, within } from "../lib/cluster.mjs";

const FEATHERS_SERVICES = { login: "logins", note: "notes" };

const FRAMEWORKS = {
  Feathers: {
    app: "feathers/app.mjs",
    preload: `--import "${path("node/register.js")}"`,
    exit: 0,
    call: (client, name, data) =>
      new Promise((resolve, reject) =>
        client.emit("create", FEATHERS_SERVICES[name], data, (error, result) =>
          error ? reject(error) : resolve(result),
        ),
      ),
    callSlowly: (client, data) => FRAMEWORKS.Feathers.call(client, "note", data),
  },
  NestJS: {
    app: "nest/app.js",
    preload: `--require "${path("node/register.js")}"`,
    // Its shutdown hooks raise the signal again.
    exit: "SIGTERM",
    call: ask,
    // Without an ack, nothing but the handler's promise shows that it is running.
    callSlowly: (client, data) => client.emit("note", data),
  },
};

test("a NestJS gateway with its own port gets no clients until the startup hooks have finished", async (t) => {
  const cluster = await startCluster(t, 1, { "presence.rooms": '["doc:*"]' });
  const [node] = cluster.nodes;
  const start = async (env) => {
    const port = (await cluster.reserve()).split(":").at(-1);
    const preload = `--require "${path("node/register.js")}"`;
    return cluster.spawn(path("test/apps/nest/startup.js"), [node], { NODE_OPTIONS: preload, PORT: port, ...env });
  };
  const starting = await start();
  await starting.until("its port", () => starting.output.includes("becomes a worker"));
  // These workers start later, so the first one would have linked by now. Their own hooks need a link.
  const listing = await start({ QUERY: "members" });
  await listing.until("the end of its hooks", () => /^ready$/m.test(listing.output));
  await listing.stop("SIGTERM");
  await untilWorkers([node], 0);
  const fetching = await start({ QUERY: "fetchSockets" });
  await fetching.until("the end of its hooks", () => /^ready$/m.test(fetching.output));
  assert.equal(await node.metric("flotilla_workers"), 1);
  assert.equal(await ask(await connect(t, node.url), "who"), fetching.pid);

  await fetching.stop("SIGTERM");
  starting.child.kill("SIGUSR2");
  await starting.until("its link", () => starting.output.includes("linked to"));
  assert.equal(await ask(await connect(t, node.url), "who"), starting.pid);
  assert.doesNotMatch(starting.output + fetching.output, /Warning/);
});

for (const [framework, { app, preload, exit, call, callSlowly }] of Object.entries(FRAMEWORKS)) {
  test(`${framework}: clients log in again after each deployment, and miss no broadcast`, async (t) => {
    const cluster = await startCluster(t, 3, {
      "namespaces./.recovery.max_age": "2m",
      "gateway.prefer_own_workers": true,
    });
    const { nodes } = cluster;
    const startWorker = async (node) => {
      const worker = await cluster.worker(app, [node], {
        NODE_OPTIONS: preload,
        FLOTILLA_WORKER_DRAIN_TIMEOUT: "40000",
      });
      await worker.until("its link", async () => (await node.metric("flotilla_workers")) === 1);
      return worker;
    };
    const [first, second] = await Promise.all([startWorker(nodes[0]), startWorker(nodes[1])]);

    const users = nodes.map((node, i) => {
      const user = {
        name: `user${i}`,
        notes: [],
        client: open(t, node.url, { reconnection: true, reconnectionDelay: 10 }),
      };
      user.client.on("note", (note) => user.notes.push(note));
      user.client.on("connect", () =>
        call(user.client, "login", { name: user.name }).then(
          ({ pid }) => (user.pid = pid),
          () => {},
        ),
      );
      return user;
    });
    const expected = [];
    const everybodyWrites = async (text, workers) => {
      const pids = workers.map(({ pid }) => pid);
      await until(
        "all logins",
        () => users.every(({ pid }) => pids.includes(pid)),
        () => workers.map(({ output }) => output),
      );
      for (const { name, client } of users) {
        assert.deepEqual(await within("an ack", call(client, "note", { text })), { user: name });
        expected.push(`${name}: ${text}`);
      }
      await until(
        "all notes",
        () => users.every(({ notes }) => notes.length >= expected.length),
        () => users.map(({ notes }) => notes),
      );
      for (const { notes } of users) assert.deepEqual(notes, expected);
    };
    await everybodyWrites("first", [first, second]);

    // The writer has a running handler. The other client shows when the time for handlers without a promise is over.
    const [writer] = users;
    const idle = open(t, nodes[0].url);
    const slow = callSlowly(writer.client, { text: "slow", isSlow: true });
    await next(writer.client, "begun");
    idle.emit("unanswered");
    assert.equal((await within("a login", call(idle, "login", { name: "idle" }))).pid, first.pid);
    const { engine } = writer.client.io;
    const stopped = first.stop("SIGTERM");
    await next(idle, "disconnect");
    assert.equal(engine.readyState, "open");
    first.child.kill("SIGUSR2");
    await within("the slow call", slow);
    expected.push(`${writer.name}: slow`);
    assert.equal(await stopped, exit, first.output);
    await everybodyWrites("after SIGTERM", [second]);

    // By now some clients have recovered once. They must reconnect all the same.
    const third = await startWorker(nodes[2]);
    await second.stop("SIGKILL");
    await everybodyWrites("after kill -9", [third]);
    assert.ok(users.every(({ client }) => client.recovered));
  });
}
