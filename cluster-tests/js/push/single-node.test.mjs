// A single node keeps its data through a damaged snapshot, and through the backup of docs/operations/cluster-management.md.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync, readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { FLOTILLA, path, startCluster } from "../../../workers/test/lib/cluster.mjs";
import { SETTINGS, ok } from "./push.mjs";

const GUIDE = readFileSync(path("../docs/operations/cluster-management.md"), "utf8").split(
  "### Back up a single node",
)[1];
const [BACK_UP, RESTORE] = GUIDE.split("```sh\n")
  .slice(1)
  .map((text) => text.split("```")[0]);

test("an idle single node survives a damaged snapshot, and returns to its backup", async (t) => {
  const cluster = await startCluster(t, 1, { ...SETTINGS, "raft.durability": "os" });
  const data = cluster.nodes[0].settings.data_dir;
  const snapshots = join(data, "snapshots");
  const flotilla = (command) => execFileSync(FLOTILLA, [command, "--data-dir", data], { stdio: "pipe" });
  const revocations = () => Number(/"revocations": (\d+)/.exec(flotilla("inspect"))[1]);
  const follow = (commands) => {
    const moved = commands.replace(/\/var\/lib\/flotilla\//g, `${data}/`).replace(/\/var\/(lib|backups)/g, ".");
    execFileSync("sh", ["-ec", `systemctl() { :; }\n${moved}`], { cwd: cluster.directory });
  };
  async function revokeAndStop(node, sub) {
    await ok(node, "revoke", { sub });
    assert.equal(await node.stop("SIGTERM"), 0);
  }

  await ok(cluster.nodes[0], "revoke", { sub: "ann" });
  const hasCopy = () => {
    execFileSync("sh", ["-c", "touch -c -d yesterday . *"], { cwd: snapshots });
    return readdirSync(snapshots).some((name) => name.endsWith("-copy.snapshot")) || delay(250);
  };
  await cluster.nodes[0].until("a second copy", hasCopy, 120_000);
  await revokeAndStop(cluster.nodes[0], "bob");
  follow(BACK_UP);

  const newest = join(snapshots, readdirSync(snapshots).sort().at(-1));
  const bytes = readFileSync(newest);
  bytes[bytes.length >> 1] ^= 1;
  writeFileSync(newest, bytes);
  assert.throws(revocations, /damaged/);
  flotilla("recover");
  assert.equal(revocations(), 2);
  assert.equal(readdirSync(snapshots).length, 2, "the new cluster has two copies at once");
  await revokeAndStop(await cluster.resume(cluster.nodes[0], { "cluster.seeds": undefined }), "cy");
  assert.equal(revocations(), 3);

  follow(RESTORE);
  assert.equal(revocations(), 2);
  await revokeAndStop(await cluster.resume(cluster.nodes[0], { "cluster.seeds": undefined }), "dee");
  assert.equal(revocations(), 3);
});
