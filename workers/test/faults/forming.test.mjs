// A node says why its cluster does not form, and machines from one image neither split a cluster nor disturb it.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { cpSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { join } from "node:path";
import { describe, test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { FLOTILLA, NodeProcess, PATIENT, startCluster } from "../lib/cluster.mjs";

const newSecret = () => randomBytes(24).toString("hex");
// The resolver needs no DNS for these two. It rejects the first, and reads the second as 127.0.1.1.
const MISSPELT = "no..such.machine";
const AT_LOOPBACK = "127.0.257";

/** Machines whose nodes need not get ready. Each has a data_dir, and an address for its peers. */
async function machines(t, count) {
  /** @type {NodeProcess[]} */
  const processes = [];
  t.after(() => Promise.all(processes.map((it) => it.stop("SIGKILL"))));
  const cluster = await startCluster(t, 0);
  const machine = async (name) => {
    const dataDir = join(cluster.directory, name);
    const address = await cluster.reserve();
    const start = async (settings) => {
      rmSync(join(dataDir, "addresses.json"), { force: true });
      const own = { "node.name": name, data_dir: dataDir, "cluster.address": address, "raft.durability": "os" };
      const ports = { "listen.address": "127.0.0.1:0", "admin.address": "127.0.0.1:0" };
      const node = new NodeProcess(FLOTILLA, { ...PATIENT, ...own, ...ports, ...settings });
      processes.push(node);
      await node.untilListening();
      const shows = (what, holds) => node.until(what, async () => holds(await node.status()) || delay(200));
      const reports = (text) => shows(text, ({ problems }) => problems.some((problem) => problem.includes(text)));
      return Object.assign(node, { shows, reports, ready: () => shows("readiness", ({ ready }) => ready) });
    };
    const copyTo = (other) => cpSync(dataDir, other.dataDir, { recursive: true });
    return { dataDir, address, start, copyTo };
  };
  return Promise.all(Array.from({ length: count }, (_, index) => machine(`n${index + 1}`)));
}

const seedsOf = (all, expected = all.length) => ({
  "cluster.seeds": all.map(({ address }) => address).join(),
  "cluster.bootstrap_expect": expected,
});

describe("a cluster that cannot form", { concurrency: true }, () => {
  test("the status and one line of the log say for whom a node waits, and give each seed's error", async (t) => {
    const [first, second, stranger, stopped] = await machines(t, 4);
    const silent = createServer((socket) => socket.on("error", () => {}).resume()).listen(0, "127.0.0.1");
    t.after(() => silent.close());
    await once(silent, "listening");
    const firewalled = `127.0.0.1:${silent.address().port}`;
    const port = stopped.address.split(":")[1];
    const wrong = [firewalled, `${MISSPELT}:${port}`, `${AT_LOOPBACK}:${port}`].map((address) => ({ address }));
    const settings = { ...seedsOf([first, second, stranger, stopped, ...wrong], 3), "cluster.secret": newSecret() };
    await stranger.start({ "cluster.secret": newSecret() });
    await second.start(settings);
    const node = await first.start(settings);

    const reasons = [
      "n1 waits for 3 nodes to form a cluster, and sees only n1, n2",
      `n1 cannot connect to the node at ${stranger.address}`,
      `n1 cannot reach the seed ${stopped.address}: connection refused`,
      `n1 cannot reach the seed ${firewalled}: no response`,
      `n1 cannot resolve the seed ${MISSPELT}:${port}`,
      `the seed ${AT_LOOPBACK}:${port}, which resolves to the loopback address 127.0.1.1:${port}`,
    ];
    for (const reason of reasons) await node.reports(reason);
    assert.doesNotMatch((await node.status()).problems.join(), /feature level/);
    const lines = () => node.output.split("\n").filter((line) => /WARN.*has no cluster yet/.test(line));
    await node.until("the warning", () => lines().length > 0 || delay(200));
    for (const reason of reasons) assert.ok(lines()[0].includes(reason), `${reason} in ${lines()[0]}`);

    await stopped.start(settings);
    await node.ready();
    assert.equal(lines().length, 1);
    assert.doesNotMatch((await node.status()).problems.join(), /waits for|the seed/);
  });

  test("a node says that its own name resolves to loopback", async (t) => {
    const [first, second] = await machines(t, 2);
    const address = first.address.replace("127.0.0.1", AT_LOOPBACK);
    const node = await first.start({
      ...seedsOf([second], 2),
      "cluster.address": address,
      "cluster.allow_plain": true,
    });
    await node.reports(`other machines cannot connect to n1: its cluster.address ${address} leads to the loopback`);
  });

  test("a new node says that the cluster cannot reach the address that it advertises", async (t) => {
    const [first, second, unused] = await machines(t, 3);
    await (await first.start()).ready();
    const node = await second.start({ ...seedsOf([first], 1), "cluster.advertise": unused.address });
    await node.reports(`no log entries arrive. Check that the other nodes can connect to ${unused.address}`);
  });
});

describe("clones", { concurrency: true }, () => {
  test("clones of a node that waited form one cluster, and a clone with only a member's pledge stays out", async (t) => {
    const [first, second, third, fourth] = await machines(t, 4);
    const settings = seedsOf([first, second, third]);
    await (await first.start(settings)).stop("SIGKILL");
    for (const clone of [second, third, fourth]) first.copyTo(clone);
    const nodes = await Promise.all([first, second, third].map((machine) => machine.start(settings)));
    for (const node of nodes) await node.ready();

    const identity = readFileSync(join(first.dataDir, "identity.json"), "utf8");
    writeFileSync(join(fourth.dataDir, "identity.json"), identity.replace('"joined": true', '"joined": false'));
    const clone = await fourth.start(settings);
    for (const node of [clone, ...nodes]) await node.reports(`n4 is a copy of the data_dir of n1 at ${first.address}`);
    for (const node of nodes) {
      const { ready, members } = await node.status();
      assert.deepEqual([ready, members.map(({ name }) => name).sort()], [true, ["n1", "n2", "n3"]]);
    }
  });

  test("the clone of a single node stays out beside its original", async (t) => {
    const [first, second] = await machines(t, 2);
    const single = await first.start({ "cluster.address": undefined });
    await single.ready();
    await single.stop("SIGKILL");
    first.copyTo(second);
    const original = await first.start(seedsOf([first, second]));
    await original.ready();
    const clone = await second.start(seedsOf([first, second]));
    for (const node of [clone, original]) await node.reports(`Stop the copy at ${second.address}`);
    assert.deepEqual([(await original.status()).ready, (await clone.status()).ready], [true, false]);
  });

  test("two clones that already serve both report their common id", async (t) => {
    const [first, second] = await machines(t, 2);
    const single = await first.start();
    await single.ready();
    await single.stop("SIGKILL");
    first.copyTo(second);
    const clone = await second.start();
    await clone.ready();
    const original = await first.start(seedsOf([first, second]));
    for (const node of [clone, original]) await node.reports("have the same id");
    await original.ready();
    await clone.ready();
  });

  test("a node that moves, and reaches itself through a seed, is no clone", async (t) => {
    const [first, second, third, elsewhere] = await machines(t, 4);
    const settings = seedsOf([first, second, third]);
    const [moving, ...others] = await Promise.all([first, second, third].map((machine) => machine.start(settings)));
    for (const node of [moving, ...others]) await node.ready();
    await moving.stop("SIGKILL");
    const advertised = elsewhere.address.replace("127.0.0.1", "localhost");
    const addresses = { "cluster.address": elsewhere.address, "cluster.advertise": advertised };
    const moved = await first.start({ ...seedsOf([elsewhere, second, third]), ...addresses });
    await moved.ready();
    for (const node of [moved, ...others]) {
      await node.shows("the new address", ({ members }) => members.some(({ address }) => address === advertised));
      assert.doesNotMatch(node.output, /needs an operator/);
    }
  });
});
