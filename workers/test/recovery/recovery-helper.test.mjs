// Runs the helpers of docs/guides/client-libraries.md. PHONE_PYTHON names an interpreter with another python-socketio.
// The Java helper needs JAVA_CLIENT: a class path with socket.io-client and its dependencies.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { ask, connect } from "../lib/clients.mjs";
import { Process, path, startCluster, until, untilWorkers } from "../lib/cluster.mjs";
import { startNetwork } from "../lib/network.mjs";

const RECOVERY = { "namespaces./.recovery.skip_middlewares": false };
const APP = path("test/apps/phones.cjs");
const { JAVA_CLIENT, PHONE_PYTHON = path("../cluster-tests/py/.venv/bin/python") } = process.env;
const SHAPES = [[], ["text"], ["0123456789abcdef-1-0"], [7], [{ a: "b" }], [null], ["text", null]];
const numbers = (from, to) => Array.from({ length: to - from }, (_, at) => String(from + at));

async function startPhone(t, node, user, options = {}) {
  const { namespace = "/", transport = "websocket", parser = "default" } = options;
  const network = await startNetwork(t, node);
  const args = [network.url, namespace, transport, parser];
  const env = { PYTHONPATH: path("../docs/examples"), PYTHONDONTWRITEBYTECODE: "1", ...options.env };
  const process = new Process(PHONE_PYTHON, [path("test/apps/phone.py"), ...args], env, { stdio: "pipe" });
  t.after(() => process.stop("SIGKILL"));
  const events = [];
  createInterface(process.child.stdout).on("line", (line) => events.push(JSON.parse(line)));
  const all = (name) => events.filter(([event]) => event === name).map((event) => event.slice(1));
  const until = (name, count) => process.until(`${count} of "${name}"`, () => all(name).length >= count);
  async function next(name, action) {
    const count = all(name).length;
    await action();
    await until(name, count + 1);
  }
  const call = (...line) => next("done", () => process.child.stdin.write(`${JSON.stringify(line)}\n`));
  const login = (name) => next("welcome", () => call("login", { user: name }));
  await login(user);
  return {
    network,
    all,
    until,
    next,
    call,
    login,
    goOffline: () => next("disconnect", network.cut),
    returnTo: (other) => next("welcome", () => network.leadTo(other)),
    sockets: () => new Set(all("welcome").flat()).size,
  };
}

async function startWorker(cluster, count = 1, nodes = cluster.nodes) {
  const worker = cluster.spawn(APP, [nodes[0]]);
  await untilWorkers(nodes, count);
  return worker;
}

async function assertShapes(phone) {
  await phone.call("shapes", SHAPES);
  await phone.until("shape", 3 * SHAPES.length);
  assert.deepEqual(phone.all("shape"), [...SHAPES, ...SHAPES, ...SHAPES]);
}

test("each emit arrives once and in order, through a kill and a deployment", async (t) => {
  const cluster = await startCluster(t, 3, { ...RECOVERY, "cluster.lease": "5s" });
  const [first, second, third] = cluster.nodes;
  const worker = await startWorker(cluster);
  const phones = [await startPhone(t, third, "ann"), await startPhone(t, third, "ann", { transport: "polling" })];
  const each = (action) => Promise.all(phones.map(action));
  const sender = await connect(t, first.url);
  await ask(sender, "tell", "ann", numbers(0, 10));
  await Promise.all([ask(sender, "tell", "ann", numbers(10, 50)), third.stop("SIGKILL")]);
  await ask(sender, "tell", "ann", numbers(50, 100));
  await each((phone) => phone.returnTo(second));

  await startWorker(cluster, 2, [first, second]);
  await each((phone) => phone.network.leadTo(undefined));
  await worker.stop("SIGTERM");
  await each((phone) => phone.until("disconnect", 2));
  await ask(await connect(t, first.url), "tell", "ann", numbers(100, 150));
  await each((phone) => phone.network.leadTo(first));
  await each((phone) => phone.until("said", 150));
  for (const phone of phones) {
    assert.deepEqual(phone.all("said").flat(), numbers(0, 150));
    assert.deepEqual([phone.all("reload").length, phone.sockets()], [1, 1]);
  }
});

test("a client recovers after a silence that is longer than the window, and reloads after a gap", async (t) => {
  const cluster = await startCluster(t, 1, { ...RECOVERY, "namespaces./.recovery.max_bytes": "64 KiB" });
  const [node] = cluster.nodes;
  await startWorker(cluster);
  const phone = await startPhone(t, node, "ann");
  const sender = await connect(t, node.url, { auth: { user: "bob" } });
  const flood = (user) => ask(sender, "tell", user, Array(30).fill("x".repeat(8000)));
  await flood("bob");
  await phone.goOffline();
  await ask(sender, "tell", "ann", ["missed"]);
  await phone.returnTo(node);
  assert.deepEqual([phone.all("said"), phone.all("reload").length], [[["missed"]], 1]);

  await phone.goOffline();
  await flood("ann");
  await phone.returnTo(node);
  assert.deepEqual([phone.all("said"), phone.all("reload").length, phone.sockets()], [[["missed"]], 2, 2]);
});

test("on one node", async (t) => {
  const cluster = await startCluster(t, 1, RECOVERY);
  const [node] = cluster.nodes;
  await startWorker(cluster);
  const sender = await connect(t, node.url);
  const phone = await startPhone(t, node, "ann");

  await t.test("handlers get exactly their arguments, and none of these becomes the offset", async () => {
    await assertShapes(phone);
    await phone.goOffline();
    await phone.returnTo(node);
    assert.deepEqual(phone.all("checked"), [["text"], ["text"]]);
    assert.deepEqual([phone.all("shape").length, phone.sockets()], [3 * SHAPES.length, 1]);
  });

  await t.test("after a logout while offline, the next user gets a new socket, which recovers", async () => {
    await phone.goOffline();
    await ask(sender, "tell", "ann", ["for ann"]);
    await phone.call("logout");
    phone.network.leadTo(node);
    await phone.login("bob");
    await phone.goOffline();
    await ask(sender, "tell", "bob", ["for bob"]);
    await phone.returnTo(node);
    assert.deepEqual([phone.all("said"), phone.all("reload").length, phone.sockets()], [[["for bob"]], 2, 2]);
  });

  await t.test("a client that was disconnected while offline gets its last event and the disconnect", async () => {
    await phone.goOffline();
    await ask(sender, "tell", "bob", ["bye"]);
    await ask(sender, "kick", "bob");
    await phone.next("disconnect", () => phone.network.leadTo(node));
    assert.deepEqual(phone.all("said").at(-1), ["bye"]);
    // Before 5.12, python-socketio passes no reason.
    for (const reason of phone.all("disconnect").at(-1)) assert.match(reason, /server disconnect/);
  });

  for (const [library, env] of Object.entries({ "today's library": {}, "the calls of 5.11": { OLD_CALLS: "1" } })) {
    await t.test(`with ${library}, a client recovers although its first attempt breaks`, async (t) => {
      const phone = await startPhone(t, node, library, { env });
      await phone.goOffline();
      await ask(sender, "tell", library, ["missed"]);
      phone.network.lose('"pid"');
      await phone.returnTo(node);
      await phone.goOffline();
      await phone.returnTo(node);
      assert.deepEqual([phone.all("said"), phone.all("reload").length, phone.sockets()], [[["missed"]], 1, 1]);
    });
  }

  /** Resolves when the client has the event that follows the lost one. */
  async function losePoll(network, user, hasEvent) {
    network.lose("lost");
    await ask(sender, "tell", user, ["lost"]);
    await until("the broken poll", () => !network.isLosing());
    await ask(sender, "tell", user, ["later"]);
    await until("the later event", () => hasEvent("later"));
  }

  await t.test("the events of a broken poll are replayed", async (t) => {
    const phone = await startPhone(t, node, "poller", { transport: "polling" });
    await losePoll(phone.network, "poller", (text) => phone.all("said").flat().includes(text));
    assert.deepEqual([phone.all("said").flat(), phone.all("reload").length], [["lost", "later"], 1]);
  });

  await t.test(
    "in Java, too, with each source of its HTTP client",
    { skip: !JAVA_CLIENT && "no JAVA_CLIENT" },
    async (t) => {
      const sources = [path("test/apps/Phone.java"), path("../docs/examples/RecoveringSocket.java")];
      execFileSync("javac", ["-cp", JAVA_CLIENT, "-d", cluster.directory, ...sources]);
      for (const source of ["none", "option", "default"]) {
        const network = await startNetwork(t, node);
        const phone = new Process("java", ["-cp", `${cluster.directory}:${JAVA_CLIENT}`, "Phone", network.url, source]);
        t.after(() => phone.stop("SIGKILL"));
        await phone.until("the welcome", () => phone.output.includes("welcome"));
        await losePoll(network, source, (text) => phone.output.includes(text));
        assert.deepEqual(phone.output.match(/reload|lost|later/g), ["reload", "lost", "later"]);
        assert.equal(phone.output.includes("own client"), source !== "none");
      }
    },
  );

  await t.test("without recovery, no argument is removed, and each connect reloads", async (t) => {
    const plain = await startPhone(t, node, "eve", { namespace: "/plain" });
    await assertShapes(plain);
    await plain.goOffline();
    await plain.returnTo(node);
    assert.deepEqual([plain.all("checked"), plain.all("reload").length], [[["text"], ["text"]], 2]);
  });
});

test("a client recovers with MessagePack", async (t) => {
  const cluster = await startCluster(t, 1, { ...RECOVERY, "socketio.parser": "msgpack" });
  await startWorker(cluster);
  const phone = await startPhone(t, cluster.nodes[0], "ann", { parser: "msgpack" });
  await assertShapes(phone);
  await phone.goOffline();
  await phone.returnTo(cluster.nodes[0]);
  assert.deepEqual([phone.all("reload").length, phone.sockets()], [1, 1]);
});
