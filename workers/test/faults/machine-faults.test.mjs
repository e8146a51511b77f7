// A node outlasts the faults of its machine, or the status names them: a full disk, an unread log, a hang, a reboot.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync, renameSync, rmSync, statfsSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { describe, test } from "node:test";
import { ask, connect } from "../lib/clients.mjs";
import { startCluster, until, within } from "../lib/cluster.mjs";
import { lacksSmallDisk, smallDisk } from "../lib/small-disk.mjs";

const RELAY = { apps: "relay", "gateway.address": undefined };
const ON_DISK = { ...RELAY, "raft.durability": "os" };
const MB = 1_000_000;

/** @param {import("node:test").TestContext} t */
function temporaryFolder(t) {
  const folder = mkdtempSync(join(tmpdir(), "flotilla-machine-"));
  t.after(() => rmSync(folder, { recursive: true }));
  return folder;
}

/** Returns the settings of a certificate that has expired. @param {import("node:test").TestContext} t */
function expiredCertificate(t) {
  const folder = temporaryFolder(t);
  const authority =
    "[ca]\ndefault_ca=own\n[own]\ndatabase=index\nserial=serial\nnew_certs_dir=.\npolicy=names\n[names]\n";
  writeFileSync(join(folder, "ca.cnf"), authority + "commonName=supplied\n");
  const script = `touch index && echo 01 > serial &&
    openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out request -subj /CN=node \\
      -addext basicConstraints=CA:false && echo basicConstraints=CA:false > extensions &&
    openssl ca -batch -notext -config ca.cnf -md sha256 -selfsign -keyfile key.pem -in request -out node.pem \\
      -extfile extensions -startdate 20200101000000Z -enddate 20200201000000Z`;
  execFileSync("sh", ["-c", script], { cwd: folder, stdio: "pipe" });
  return { "listen.tls.certificate": join(folder, "node.pem"), "listen.tls.key": join(folder, "key.pem") };
}

/** Waits for a warning, and checks that it is no problem. @param {any} node @param {RegExp} pattern */
async function untilWarning(node, pattern) {
  const status = await node.until(`the warning ${pattern}`, async () => {
    const status = await node.status();
    return status.warnings.some((/** @type {string} */ warning) => pattern.test(warning)) && status;
  });
  assert.equal(status.degraded, false);
  assert.doesNotMatch(status.problems.join(), pattern);
}

/** Makes the data of a stopped node look as after a reboot. @param {any} node */
function reboot({ settings }) {
  const file = join(settings.data_dir, "identity.json");
  const identity = JSON.parse(readFileSync(file, "utf8"));
  identity.machine &&= "an earlier boot";
  writeFileSync(file, JSON.stringify(identity));
}

describe("a node's machine", { concurrency: 4 }, () => {
  const skip = lacksSmallDisk();

  test("each node warns of a disk that fills up, and the exit names the remedy", { skip }, async (t) => {
    const disk = await smallDisk(t);
    const cluster = await startCluster(t, 1, RELAY);
    const [other] = cluster.nodes;
    const node = await cluster.addNode({ ...ON_DISK, data_dir: join(disk, "data") });
    assert.deepEqual((await node.status()).warnings, []);
    assert.equal(await node.metric("flotilla_disk_low"), 0);

    const filler = join(disk, "other-files");
    writeFileSync(filler, Buffer.alloc(17 * MB));
    await untilWarning(other, /^the disk of n2 is filling up: [23] MB of 20 MB are free for .*data\. /);
    assert.equal(await node.metric("flotilla_disk_low"), 1);
    assert.ok((await node.metric("flotilla_disk_free_bytes")) < 4 * MB);
    assert.equal(Math.round((await node.metric("flotilla_disk_size_bytes")) / MB), 20);
    rmSync(filler);
    await node.until("enough space", async () => (await node.metric("flotilla_disk_low")) === 0);
    assert.deepEqual((await other.status()).warnings, []);

    const { bavail, bsize } = statfsSync(disk);
    writeFileSync(filler, Buffer.alloc((bavail - 1) * bsize));
    const client = await connect(t, other.url);
    for (let count = 0; count < 10; count++)
      client.emit("join", String(count).repeat(200)).emit("bcast", "x".repeat(2000));
    assert.equal(await within("the exit", node.ended), 1);
    assert.match(node.output, /flotilla: .*The disk of \S+data is full; enlarge the disk.*\n$/);

    // This node ends before or after it is ready.
    cluster.resume(node).catch(() => {});
    assert.equal(await within("the exit", cluster.nodes[1].ended), 1);
    assert.match(cluster.nodes[1].output, /flotilla: .*data.*enlarge the disk/);
  });

  test("a node serves, counts the lost lines and stops while nobody reads its log", async (t) => {
    const [node] = (await startCluster(t, 1, { ...RELAY, "log.filter": "trace" })).nodes;
    const client = await connect(t, node.url);
    const dropped = () => node.metric("flotilla_log_lines_dropped_total");
    assert.equal(await dropped(), 0);
    node.child.stderr.pause();
    const logsMore = async () => {
      for (let count = 0; count < 20; count++) await ask(client, "join", `room ${Math.random()}`);
    };
    await until("a dropped line", async () => (await logsMore(), (await dropped()) > 0));
    await untilWarning(node, /^nobody has read the log of n1 for \d+ s/);

    node.child.stderr.resume();
    await node.until("the note of the gap", () => /WARN.*the log has lost lines/.test(node.output.slice(-MB)));
    assert.deepEqual((await node.status()).warnings, []);

    node.child.stderr.pause();
    const before = await dropped();
    await until("a dropped line", async () => (await logsMore(), (await dropped()) > before));
    node.child.kill("SIGTERM");
    await until("the exit", () => node.child.exitCode !== null);
    node.child.stderr.resume();
    assert.equal(node.child.exitCode, 0);
  });

  test("the others warn of an expired certificate, and of a node that hangs", async (t) => {
    const cluster = await startCluster(t, 1, RELAY);
    const [other] = cluster.nodes;
    const tls = expiredCertificate(t);
    await cluster.addNode({ ...RELAY, ...tls, "node.threads": 1, "raft.threads": 1 });
    await untilWarning(other, /^listen.tls.certificate of n2: .*node.pem has expired at 2020-02-01/);

    // The thread of the clients reads the changed certificate, and nobody writes into this pipe.
    const file = tls["listen.tls.certificate"];
    execFileSync("mkfifo", [`${file}.new`]);
    renameSync(`${file}.new`, file);
    await untilWarning(other, /^n2 counts as alive, but has answered no request for \d\d s/);
  });

  test("with the durability os, a reboot keeps the data after a clean stop, but not after a crash", async (t) => {
    const cluster = await startCluster(t, 1, ON_DISK);
    const idAfterReboot = async (/** @type {string} */ signal) => {
      const [node] = cluster.nodes;
      await node.stop(signal);
      reboot(node);
      return (await (await cluster.resume(node)).status()).members[0].id;
    };
    const [{ id }] = (await cluster.nodes[0].status()).members;
    assert.equal(await idAfterReboot("SIGTERM"), id);
    assert.notEqual(await idAfterReboot("SIGKILL"), id);
  });
});
