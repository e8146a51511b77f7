// The commands `status`, `watch` and `drain` on a cluster with a worker.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ask, connect } from "../lib/clients.mjs";
import { FLOTILLA, Process, startCluster, untilWorkers } from "../lib/cluster.mjs";

async function run(admin, ...args) {
  const command = new Process(FLOTILLA, [...args, "--admin", admin]);
  return { code: await command.ended, output: command.output };
}

/** Resolves to a function that waits for the `count`-th line of a kind. */
async function watch(t, node, ...args) {
  const command = new Process(FLOTILLA, ["watch", "--json", "--admin", node.addresses.admin, ...args]);
  t.after(() => command.stop("SIGKILL"));
  const lines = () => (command.output.match(/.*\n/g) ?? []).map((line) => JSON.parse(line));
  const line = (kind, count = 1) =>
    command.until(`${kind} line ${count}`, () => lines().filter((line) => line.kind === kind)[count - 1]);
  await line("watching", 3);
  await line("online");
  return line;
}

test("on three nodes", async (t) => {
  // A voter without a disk would give up its vote when it stops.
  const cluster = await startCluster(t, 3, { "raft.durability": "os" });
  const [first, second, third] = cluster.nodes;
  const { admin } = first.addresses;
  await first.until("no problem", async () => (await first.status()).problems.length === 0);

  await t.test("missing workers are only a warning while no client waits", async () => {
    const output = await first.until("a successful check", async () => {
      const { code, output } = await run(admin, "status", "--check");
      return code === 0 && output;
    });
    assert.match(output, /^No problems$/m);
    assert.match(output, /^Warnings:\n- no worker is connected/m);
  });

  const worker = await cluster.worker("watched.js", [first], {
    FLOTILLA_WORKER_NAME: "chat-1",
    FLOTILLA_HANDOVER: "seamless",
  });
  await untilWorkers(cluster.nodes, 1);
  const client = await connect(t, second.url);
  const news = [];
  client.on("news", (room) => news.push(room));

  await t.test("each node lists the worker", async () => {
    for (const node of cluster.nodes) {
      const listed = async () => (await node.status()).workers.find(({ sockets }) => sockets === 1);
      const { name, node: at, version, backlog_bytes } = await node.until("the worker with its socket", listed);
      assert.deepEqual([name, at, backlog_bytes], ["chat-1", "n1", 0]);
      assert.match(version, /^node \d/);
    }
    assert.match((await run(`127.0.0.1:1,http://${admin}/`, "status")).output, /^chat-1 +n1 +\w+ +node \S+ +1 /m);
    assert.match((await run(first.addresses.listen, "status")).output, /is not the admin port/);
  });

  await t.test("watch says whether an emit between joins and leaves has reached the socket", async (t) => {
    const line = await watch(t, third, "--socket", client.id, "--event", "news");
    const cases = [
      ["a", ["emit", "join"], false],
      ["a", ["leave", "emit", "join"], false],
      ["a", ["leave", "emit"], false],
      ["b", ["join", "emit", "leave"], true],
      ["c", ["join", "emit"], true],
    ];
    for (const [at, [room, steps, expected]] of cases.entries()) {
      await ask(client, "play", room, steps);
      const { reached, recipients } = await line("emit", at + 1);
      assert.deepEqual([reached, recipients], [expected, Number(expected)], String(steps));
    }
    await worker.until("the last event", () => news.includes("c"));
    assert.deepEqual(news, ["b", "c"]);
  });

  await t.test("status responds while a peer is paused, and says what it lacks", async () => {
    third.child.kill("SIGSTOP");
    try {
      const lacksThird = async () => (await first.status()).workers_unknown.some((why) => why.startsWith("n3 "));
      await first.until("the paused node", lacksThird);
      assert.equal((await first.status()).workers[0].name, "chat-1");
    } finally {
      third.child.kill("SIGCONT");
    }
  });

  await t.test("watch hides only the ack of a secret event, and names why an event was not handled", async (t) => {
    const line = await watch(t, second, "--socket", client.id, "--payloads");
    await ask(client, "get_token");
    await ask(client, "echo", { author: "ann", body: '{"password":"private"}' });
    assert.equal((await line("ack")).args, "(hidden)");
    assert.deepEqual((await line("ack", 2)).args, [{ author: "ann", body: '{"password":"(hidden)"}' }]);

    const describe = ({ event, why }) => `${event}: ${why}`;
    client.emit("ehco");
    assert.equal(describe(await line("drop")), "ehco: no handler has this event");
    client.emit("fail");
    assert.match(describe(await line("error")), /^fail: its handler has failed: .*the database is down/);
    await ask(client, "echo", 1);
    await worker.stop("SIGTERM");
    await untilWorkers([second], 0);
    client.emit("late");
    assert.equal(describe(await line("waiting")), "late: no worker serves this client");
  });

  await t.test("a client that waits for a worker is a problem on every node", async () => {
    for (const node of cluster.nodes)
      await node.until("the problem", async () => /n2 has no worker/.test((await node.status()).problems));
    assert.equal((await run(second.addresses.admin, "status", "--check")).code, 1);
    assert.equal((await run(second.addresses.admin, "status")).code, 0);
    client.close();
  });

  await t.test("drain waits for the end, and warns only before it ends the quorum", async () => {
    assert.match((await run(`${admin},${third.addresses.admin}`, "drain")).output, /must be a single address/);
    const stays = async (node) => (await node.status()).members.filter(({ state }) => state === "alive").length;
    await third.until("three live members", async () => (await stays(third)) === 3);
    assert.deepEqual(await run(third.addresses.admin, "drain", "--wait"), { code: 0, output: "draining\nstopped\n" });
    await assert.rejects(third.status());
    await first.until("two live members", async () => (await stays(first)) === 2);
    assert.match((await run(admin, "drain")).output, /warning: without n1, only 1 of 3 voters are running/);
  });
});

test("a client without a worker is a problem, whether the last worker was lost or has stopped", async (t) => {
  const cluster = await startCluster(t, 3);
  const [node, other] = cluster.nodes;
  const untilStatus = (pattern, expectedCode) =>
    node.until(`the status ${pattern}`, async () => {
      const { code, output } = await run(node.addresses.admin, "status", "--check");
      return pattern.test(output) && code === expectedCode;
    });
  await untilStatus(/^(?![^]*All is well)[^]*\nNo problems\n/, 0);
  for (const signal of ["SIGKILL", "SIGTERM"]) {
    const worker = await cluster.worker("watched.js", [node], { FLOTILLA_HANDOVER: "seamless" });
    await ask(await connect(t, other.url), "echo", 1);
    await worker.stop(signal);
    await untilStatus(/Problems:\n- n2 has no worker/, 1);
    const { degraded, warnings } = await node.status();
    const hasCrashed = signal === "SIGKILL";
    assert.deepEqual(
      [degraded, /no worker is connected, because .* crashed/.test(warnings.join())],
      [hasCrashed, hasCrashed],
    );
  }
});
