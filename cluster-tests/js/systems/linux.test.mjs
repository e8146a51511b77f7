// The packed programs for Linux: without any library, with the oldest glibc, and on an emulated Arm processor.

import assert from "node:assert/strict";
import { mkdirSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { Cluster } from "../../../workers/test/lib/cluster.mjs";
import { connect } from "../lib/client.mjs";
import { OFFLINE, PIP, RUNTIMES, SLOW, printed, project, shell, survivesKill, unpack, wrapper } from "./packed.mjs";

async function assertServes(t, cluster) {
  t.after(() => cluster.stop());
  const node = await cluster.addNode({ ...SLOW, apps: "relay" });
  const client = await connect(t, node);
  assert.deepEqual(await client.ask("echo", "hello"), ["hello"]);
  assert.equal(await node.stop("SIGTERM"), 0, node.output);
}

test("x86_64: the static program serves a client in an empty root", async (t) => {
  const root = unpack("linux-x86_64-musl");
  const asRoot = process.getuid() === 0 ? "" : "--map-root-user";
  const cluster = new Cluster([wrapper(`unshare ${asRoot} --root=${root} /flotilla`)]);
  // The test reads the node's addresses from outside the root.
  const data = join(cluster.directory, "n1");
  mkdirSync(join(root, data), { recursive: true });
  symlinkSync(join(root, data), data);
  await assertServes(t, cluster);
});

test("x86_64: the program of the .deb survives a kill with glibc 2.17", async (t) => {
  const folder = project();
  assert.equal(shell(folder, "dpkg-deb --field *_amd64.deb Depends"), "libc6 (>= 2.17)\n");
  shell(folder, "dpkg-deb --extract *_amd64.deb .");
  const libraries = join(RUNTIMES, "glibc/x86_64-conda-linux-gnu/sysroot/lib64");
  await survivesKill(t, `${libraries}/ld-linux-x86-64.so.2 --library-path ${libraries} ${folder}/usr/bin/flotilla`);
});

test("x86_64: the printed commands install programs that serve a client", async (t) => {
  const folder = project();
  shell(folder, `npm ${printed("npm")}; ${PIP} ${printed("pip")} --target pip`, OFFLINE);
  for (const program of ["node_modules/.bin/flotilla", "pip/bin/flotilla"]) {
    await assertServes(t, new Cluster([join(folder, program)]));
  }
});

test("x86_64: without glibc, the launcher runs the static program", async (t) => {
  const folder = project();
  shell(folder, `npm ${printed("npm")} --libc=musl`, OFFLINE);
  shell(folder, "echo 'process.report.getReport = () => ({ header: {} });' > musl.js");
  const launcher = wrapper(`node --require ${folder}/musl.js ${folder}/node_modules/.bin/flotilla`);
  await assertServes(t, new Cluster([launcher]));
});

test("aarch64: the static program survives a kill", (t) =>
  survivesKill(t, `qemu-aarch64 ${unpack("linux-aarch64-musl")}/flotilla`));

test("aarch64: the program of the .deb survives a kill", async (t) => {
  const folder = project();
  assert.equal(shell(folder, "dpkg-deb --field *_arm64.deb Depends"), "libc6 (>= 2.17)\n");
  shell(folder, "dpkg-deb --extract *_arm64.deb .");
  await survivesKill(t, `qemu-aarch64 -L /usr/aarch64-linux-gnu ${folder}/usr/bin/flotilla`);
});
