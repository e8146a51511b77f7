// A message for one account reaches no other account, and does not stay on disk.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { startCluster } from "../../../workers/test/lib/cluster.mjs";
import { until } from "../lib/until.mjs";
import { KEY, SETTINGS, call, connect, heardBy, note, ok, open, tokenFor } from "./push.mjs";

/** Neighbouring ids, which are equal as JavaScript numbers. */
const account = (number) => ({ account: `132380287303680000${number}` });
const withNumbers = (body) => JSON.stringify(body).replace(/"(\d{19})"/g, "$1");
const to = (number, namespace = "/kept") => ({ namespace, session: account(number), everyone: true });

async function logIn(t, node, number, namespace = "/kept") {
  const sub = String(number);
  const token = await tokenFor(node, withNumbers({ sub, session: account(number) }));
  const client = open(t, node.url + namespace, { token }, { reconnection: false, transports: ["websocket"] });
  const isListed = async () => (await ok(node, "sockets", { to: { namespace, session: { user: sub } } })).total === 1;
  await until("the session", async () => client.connected && (await isListed()));
  return client;
}

test("large ids are exact, with and without an index", async (t) => {
  const settings = { ...SETTINGS, "auth.namespaces": "/kept,/direct", "namespaces./direct.delivery": "direct" };
  const cluster = await startCluster(t, 1, { ...settings, "session.index": "account" });
  const plain = await cluster.addNode(settings);
  const [indexed] = cluster.nodes;
  const logInAll = (namespace) => Promise.all([indexed, plain, plain].map((it, at) => logIn(t, it, at, namespace)));
  const clients = await logInAll("/kept");

  await t.test("with replicated and direct delivery, and always with a warning", async () => {
    for (const group of [clients, await logInAll("/direct")]) {
      const namespace = group[0].nsp;
      for (const node of [indexed, plain]) {
        const count = async () => (await ok(node, "sockets", { to: { namespace, everyone: true } })).total;
        await until("all sockets", async () => (await count()) === 3 && (await node.metric("flotilla_peers_up")));
        assert.match((await call(node, "emit", withNumbers(note(to(1, namespace), 1)))).hint, /Use strings/);
        await call(node, "emit", note({ namespace, everyone: true }, "end"));
        await until("the end", () => group.every((client) => client.heard.at(-1) === "end"));
        const heard = group.map((client) => client.heard.splice(0).slice(0, -1));
        assert.deepEqual(heard, [[], [1], []]);
        await node.until("the warning", () => /WARN.*Use strings/.test(node.output));
      }
    }
  });

  await t.test("in a replay", async () => {
    clients.forEach((client) => client.io.engine.close());
    await until("the losses", () => clients.every((client) => !client.connected));
    await ok(indexed, "emit", withNumbers(note(to(2), "missed")));
    clients.forEach((client) => client.connect());
    await until("the recoveries", () => clients.every((client) => client.connected && client.recovered));
    assert.deepEqual(await heardBy(indexed, clients), [[], [], ["missed"]]);
  });

  await t.test("in explain and in a disconnect", async () => {
    const flags = ["--admin", indexed.addresses.admin, "--user", "2", withNumbers(to(1))];
    const { stdout, stderr } = spawnSync(indexed.child.spawnfile, ["explain", ...flags], { encoding: "utf8" });
    assert.match(stdout + stderr, /has the number \d+2 for .*, not the number \d+1/);
    await ok(indexed, "disconnect", withNumbers({ to: to(1) }));
    await until("the disconnect", () => !clients[1].connected);
    assert.deepEqual(await heardBy(indexed, [clients[0], clients[2]]), [[], []]);
  });

  await t.test("a null that would widen a target is refused, also by the commands", async () => {
    const target = { namespace: "/kept", rooms: null, session: { user: "0" } };
    const { status, error } = await call(indexed, "emit", note(target, 0));
    assert.deepEqual([status, error.code], [400, "BadTarget"]);
    assert.match(error.message, /^to\.rooms: must not be null; send \[\].*leave the key out/);
    const calls = [{ emit: note(to(0), 0) }, { emit: note({ rooms: ["user:0"], session: null }, 0) }];
    const batch = await call(indexed, "batch", withNumbers({ calls }));
    assert.match(batch.error.message, /^calls\[1\]\.emit\.to\.session: must not be null/);
    for (const command of [
      ["push", "--url", indexed.addresses.push, "emit", JSON.stringify(note(target, 0))],
      ["explain", "--admin", indexed.addresses.admin, "--user", "0", JSON.stringify(target)],
    ]) {
      const options = { encoding: "utf8", env: { FLOTILLA_PUSH_KEY: KEY } };
      const result = spawnSync(indexed.child.spawnfile, command, options);
      assert.notEqual(result.status, 0);
      assert.match(result.stderr, /to\.rooms: must not be null/);
    }
    assert.deepEqual(await heardBy(indexed, [clients[0], clients[2]]), [[], []]);
    assert.deepEqual(await ok(indexed, "emit", note({ rooms: ["a"], namespace: null, except: null }, 0)), {});
  });
});

test("a message leaves the disks of an idle cluster, also of a node that was down", async (t) => {
  const TEXT = "your one-time code is 481516";
  const settings = { ...SETTINGS, "raft.durability": "fsync", "namespaces./kept.recovery.max_age": "8s" };
  const cluster = await startCluster(t, 3, settings);
  const [first, second, third] = cluster.nodes;
  const isOnDisk = (node) => spawnSync("grep", ["-rq", TEXT, node.settings.data_dir]).status !== 1;
  const age = (node) =>
    spawnSync("sh", ["-c", "touch -c -d yesterday . *"], { cwd: join(node.settings.data_dir, "snapshots") });
  const untilGone = (nodes) => {
    const isGone = () => {
      nodes.forEach(age);
      return !nodes.some(isOnDisk) || delay(500);
    };
    return first.until("the end of the message", isGone, 120_000);
  };
  const client = await connect(t, first, { sub: "7" }, "/kept");
  await ok(first, "emit", note({ namespace: "/kept", everyone: true }, TEXT));
  await until("the message on all disks", () => cluster.nodes.every(isOnDisk));
  await third.stop("SIGKILL");
  await untilGone([first, second]);

  await second.stop("SIGKILL");
  await cluster.resume(second);
  const returned = await cluster.resume(third);
  await untilGone([returned]);
  assert.deepEqual(await heardBy(returned, [client]), [[TEXT]]);
});
