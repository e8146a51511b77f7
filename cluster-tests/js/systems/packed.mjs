// The files that `make long-systems` has packed, and a scenario for the program of any system.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync, readdirSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Cluster, path } from "../../../workers/test/lib/cluster.mjs";
import { connect } from "../lib/client.mjs";

export const ROOT = path("..");
export const BUILT = join(ROOT, "target/long-systems");
export const RUNTIMES = join(ROOT, "target/systems/runtimes");
export const PIP = `${path(".venv/bin/python")} -m pip --disable-pip-version-check`;
export const OFFLINE = { npm_config_offline: "true", npm_config_audit: "false", npm_config_update_notifier: "false" };

/** Emulated programs without optimisation need these times. */
export const PATIENCE = 300_000;
export const SLOW = {
  "cluster.lease": "30s",
  "raft.durability": "fsync",
  "raft.heartbeat_interval": "1s",
  "raft.election_timeout_min": "4s",
  "raft.election_timeout_max": "7s",
  "raft.propose_timeout": "30s",
};

const work = mkdtempSync(join(tmpdir(), "flotilla-systems-"));
process.on("exit", () => rmSync(work, { recursive: true }));

/** @type {(tool: "npm" | "pip") => string} The arguments that the packing has printed for this tool. */
export const printed = (tool) => readFileSync(join(BUILT, "printed"), "utf8").match(`\n${tool} (install .*)`)[1];

/** @type {(cwd: string, script: string, env?: object) => string} */
export const shell = (cwd, script, env) =>
  execFileSync("bash", ["--norc", "-euc", script], {
    cwd,
    encoding: "utf8",
    stdio: "pipe",
    env: { ...process.env, ...env },
  });

/** @returns {string} A new project outside the checkout, with all packages in it. */
export function project() {
  const folder = mkdtempSync(join(work, "project-"));
  for (const name of readdirSync(join(BUILT, "dist"))) symlinkSync(join(BUILT, "dist", name), join(folder, name));
  writeFileSync(join(folder, "package.json"), "{}");
  return folder;
}

/**
 * @param {string} system The end of an archive's name, such as `linux-x86_64`.
 * @returns {string} The unpacked folder.
 */
export function unpack(system) {
  const script = system.startsWith("windows")
    ? `python3 -m zipfile --extract *-${system}.zip .`
    : `tar -xzf *-${system}.tar.gz`;
  return shell(project(), `${script}; realpath *-${system}`).trim();
}

/** @type {(command: string) => string} Returns a script that adds its arguments to the command. */
export function wrapper(command) {
  const file = join(mkdtempSync(join(work, "wrapper-")), "flotilla");
  writeFileSync(file, `#!/bin/sh\nexec ${command} "$@"\n`, { mode: 0o755 });
  return file;
}

/**
 * Three nodes with TLS deliver in one order: at first, after a kill, and after a restart from disk.
 * @param {import("node:test").TestContext} t
 * @param {string} command
 */
export async function survivesKill(t, command) {
  const cluster = new Cluster(Array(3).fill(wrapper(command)));
  t.after(() => cluster.stop());
  shell(
    cluster.directory,
    `openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out certificate.pem \
      -subj /CN=node -addext subjectAltName=IP:127.0.0.1`,
  );
  const settings = {
    ...SLOW,
    apps: "relay",
    // A program for Windows may be unable to listen on a reserved port.
    "cluster.address": undefined,
    "cluster.secret": `secret-${cluster.key}`,
    "listen.tls.certificate": join(cluster.directory, "certificate.pem"),
    "listen.tls.key": join(cluster.directory, "key.pem"),
  };
  const ca = readFileSync(settings["listen.tls.certificate"]);

  async function assertOneOrder(tag, nodes) {
    const clients = [];
    for (const { addresses } of nodes) {
      const transports = clients.length === 0 ? ["polling"] : ["websocket"];
      const client = await connect(t, { id: addresses.name, url: `https://${addresses.listen}` }, { ca, transports });
      await client.done("join", tag);
      clients.push(client);
    }
    for (const client of clients) client.emit("room", tag, { tag, from: client.id });
    const inboxes = await Promise.all(clients.map((client) => client.expectTagged(tag, clients.length)));
    for (const inbox of inboxes) assert.deepEqual(inbox, inboxes[0]);
    for (const client of clients) client.close();
  }

  while (cluster.nodes.length < 3) await cluster.addNode(settings, PATIENCE);
  await cluster.start(3);
  await assertOneOrder("all", cluster.nodes);
  const [founder, ...others] = cluster.nodes;
  const nodeId = () => JSON.parse(readFileSync(join(founder.settings.data_dir, "identity.json"), "utf8")).node;
  const idBefore = nodeId();
  await founder.stop("SIGKILL");
  await assertOneOrder("killed", others);
  const restarted = await cluster.resume(founder, {}, { patience: PATIENCE });
  assert.equal(nodeId(), idBefore);
  await assertOneOrder("restarted", cluster.nodes);
  assert.equal(await restarted.stop("SIGINT", PATIENCE), 0, restarted.output);
  return restarted;
}
