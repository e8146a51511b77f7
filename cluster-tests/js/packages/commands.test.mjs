// The command `flotilla` that npm and pip install from the files in FLOTILLA_DIST, without a registry and without Rust.

import assert from "node:assert/strict";
import { execFileSync, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { cpSync, existsSync, mkdirSync, mkdtempSync, readFileSync, readdirSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { after, before, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { trackStart } from "../../../workers/test/lib/starts.mjs";
import { connect } from "../lib/client.mjs";
import { until, within } from "../lib/until.mjs";

const ROOT = fileURLToPath(new URL("../../..", import.meta.url));
const DIST = process.env.FLOTILLA_DIST;
const PROGRAM_PACKAGE = `@flotilla/node-linux-${process.arch}`;
const work = mkdtempSync(join(tmpdir(), "flotilla-commands-"));
const LAUNCHER = join(work, "app/node_modules/.bin/flotilla");
const OFFLINE = { npm_config_offline: "true", npm_config_audit: "false", npm_config_update_notifier: "false" };
const env = { DIST, ROOT, HOME: work, PATH: `${dirname(process.execPath)}:/usr/bin:/bin`, ...OFFLINE };
/** @type {(script: string) => string} */
const shell = (script) => execFileSync("bash", ["--norc", "-euc", script], { cwd: work, encoding: "utf8", env });
/** @type {(...path: string[]) => string} */
const read = (...path) => readFileSync(join(...path), "utf8");

before(() => {
  shell(`"$ROOT"/workers/.venv/bin/python -m venv --without-pip venv
    "$ROOT"/workers/.venv/bin/pip --python venv/bin/python install --quiet --no-index --no-deps "$DIST"/*.whl
    mkdir app && cd app && echo {} > package.json && cp "$DIST"/flotilla-node-*.tgz .
    npm install --ignore-scripts --save-optional ./flotilla-node-*.tgz`);
});
after(() => rmSync(work, { recursive: true }));

/**
 * Starts a command in a process group of its own, as a terminal does.
 * @param {import("node:test").TestContext} t
 * @param {string[]} command
 */
function start(t, [program, ...args]) {
  const child = trackStart(spawn(program, args, { cwd: join(work, "app"), env, detached: true }));
  const started = { child, output: "", closed: once(child, "close") };
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (started.output += text));
  t.after(() => child.stdout.closed || process.kill(-child.pid, "SIGKILL"));
  return started;
}

/**
 * Starts a node, and checks that it answers a client. Its drain takes long enough for a second signal to end it.
 * @param {import("node:test").TestContext} t
 * @param {string[]} command
 */
async function startNode(t, command, drainDelay = "2s") {
  const data = mkdtempSync(join(work, "data-"));
  const settings = `--apps relay --listen 127.0.0.1:0 --admin 127.0.0.1:0 --durability memory --set drain_delay=${drainDelay}`;
  const node = start(t, [...command, ...settings.split(" "), "--data-dir", data]);
  await until("the node's addresses", () => existsSync(join(data, "addresses.json")), () => node.output.slice(-400));
  const { listen, admin } = JSON.parse(read(data, "addresses.json"));
  const isReady = async () => (await fetch(`http://${admin}/readyz`)).ok;
  await until("a ready node", isReady);
  const client = await connect(t, { id: "the node", url: `http://${listen}` });
  assert.deepEqual(await client.ask("echo", "hello"), ["hello"]);
  client.close();
  /** Resolves to the exit code, once all processes have closed their output. */
  const ended = async () => (await within("the end of the node", node.closed, () => node.output.slice(-400)))[0];
  return Object.assign(node, { isReady, ended });
}

/**
 * Runs a copy of the launcher beside a changed package of the program, or beside none.
 * @param {{ manifest?: object | null, script?: string, preload?: string }} changes
 */
function launchWith({ manifest = {}, script = "", preload = "" }) {
  const modules = join(mkdtempSync(join(work, "copy-")), "node_modules");
  cpSync(join(work, "app/node_modules/@flotilla/node"), join(modules, "@flotilla/node"), { recursive: true });
  if (manifest) {
    const real = JSON.parse(read(work, "app/node_modules", PROGRAM_PACKAGE, "package.json"));
    mkdirSync(join(modules, PROGRAM_PACKAGE));
    writeFileSync(join(modules, PROGRAM_PACKAGE, "package.json"), JSON.stringify({ ...real, ...manifest }));
    if (script) writeFileSync(join(modules, PROGRAM_PACKAGE, "flotilla"), `#!/bin/sh\n${script}`, { mode: 0o755 });
  }
  writeFileSync(join(modules, "preload.js"), preload);
  const args = ["--require", join(modules, "preload.js"), join(modules, "@flotilla/node/flotilla.js"), "a b", "$HOME"];
  return spawnSync(process.execPath, args, { encoding: "utf8", env, input: "input\n" });
}

test("the command from pip runs a node", async (t) => {
  const node = await startNode(t, [join(work, "venv/bin/flotilla")], "0s");
  node.child.kill("SIGTERM");
  assert.equal(await node.ended(), 0, node.output);
});

test("npx runs a node, which drains at Ctrl-C", async (t) => {
  // bash gives its process to the command, so that npm's copy of the signal reaches the launcher too.
  const node = await startNode(t, ["npx", "--no", "--script-shell=bash", "--", "flotilla"]);
  process.kill(-node.child.pid, "SIGINT");
  assert.equal(await node.ended(), 0, node.output);
});

test("through the launcher, SIGHUP does not stop a node, SIGTERM drains it, and a later signal ends the drain", async (t) => {
  const node = await startNode(t, [LAUNCHER], "20s");
  const length = node.output.length;
  node.child.kill("SIGHUP");
  await until("a reload", () => node.output.slice(length).includes("reload has finished"), () => node.output.slice(length));
  assert.ok(await node.isReady());
  node.child.kill("SIGTERM");
  await until("the drain", async () => !(await node.isReady()));
  // The launcher has passed SIGTERM on by now. For half a second, it takes each further signal for a copy of that one.
  await setTimeout(600);
  node.child.kill("SIGINT");
  assert.equal(await node.ended(), 1);
  assert.match(node.output, /stopped before it had drained/);
});

test("a killed launcher leaves no node behind", async (t) => {
  const node = await startNode(t, [LAUNCHER]);
  process.kill(-node.child.pid, "SIGKILL");
  await node.ended();
  await assert.rejects(node.isReady());
});

test("the launcher passes on arguments, input, output and the exit code", () => {
  const { status, stdout, stderr } = launchWith({ script: 'printf "<%s>" "$@"; cat >&2; exit 7' });
  assert.deepEqual({ status, stdout, stderr }, { status: 7, stdout: "<a b><$HOME>", stderr: "input\n" });
  assert.equal(launchWith({ script: "kill -KILL $$" }).status, 137);
  assert.equal(spawnSync(LAUNCHER, ["--set", "engine.ping_interval=soon"], { cwd: work, env }).status, 2);
});

test("the launcher says why it has no program to run", () => {
  const platform = (/** @type {string} */ name) => `Object.defineProperty(process, "platform", { value: "${name}" });`;
  const musl = "process.report.getReport = () => ({ header: {} });";
  for (const [changes, message] of [
    [{ manifest: null, preload: platform("darwin") }, /no binary for darwin-\w+, only for linux-.*container/],
    [{ manifest: null, preload: platform("win32") }, /no binary for win32-.*WSL 2/],
    [{ manifest: null }, /@flotilla\/node-linux-\w+ \S+ with the binary is not installed.*--omit=optional/],
    [{ manifest: null, preload: musl }, /needs glibc, .*Alpine/],
    [{ preload: musl }, /needs glibc, .*Alpine/],
    [{ manifest: { minimumGlibc: "2.100" } }, /needs glibc 2\.100 or newer, and this system has 2\.\d+/],
    [{ manifest: { version: "0.0.1" } }, /is 0\.0\.1\. Install the same version/],
    [{}, /cannot start \S+flotilla: .*ENOENT/],
  ]) {
    const { status, stderr } = launchWith(changes);
    assert.match(stderr, /^flotilla: .*\n$/);
    assert.match(stderr, message);
    assert.equal(status, 1);
  }
});

test("npm and pip accept the packages for macOS, and the launcher asks for no glibc there", () => {
  mkdirSync(join(work, "mac"));
  writeFileSync(join(work, "mac/flotilla"), "#!/bin/sh\necho started");
  writeFileSync(join(work, "mac/mac.js"), `process.report.getReport = () => ({ header: {} });
    Object.defineProperties(process, { platform: { value: "darwin" }, arch: { value: "arm64" } });`);
  shell(`cd mac && touch LICENSE THIRD-PARTY-NOTICES && echo {} > package.json
    "$ROOT"/workers/.venv/bin/python "$ROOT"/deploy/pack_node.py . . 1.0.0 arm64 "" macOS
    "$ROOT"/workers/.venv/bin/pip install --quiet --no-index --no-deps --platform macosx_14_0_arm64 --target pip ./*.whl
    npm install --os=darwin --cpu=arm64 --save-optional ./*.tgz`);
  const launch = "node --require ./mac/mac.js mac/node_modules/.bin/flotilla";
  assert.equal(shell(`mac/pip/bin/flotilla && ${launch}`), "started\nstarted\n");
  rmSync(join(work, "mac/node_modules/@flotilla/node-darwin-arm64"), { recursive: true });
  assert.match(shell(`! ${launch} 2>&1`), /node-darwin-arm64 1.0.0 with the binary is not installed/);
});

test("a lock file from another platform installs there without the program, and here with it", () => {
  mkdirSync(join(work, "shared"));
  for (const name of readdirSync(DIST).filter((name) => name.startsWith("flotilla-node-"))) symlinkSync(join(DIST, name), join(work, "shared", name));
  shell(`cd shared && cp ../app/package.json . && npm install --os=darwin --cpu=arm64 && npm ci --os=darwin --cpu=arm64
    test ! -e node_modules/${PROGRAM_PACKAGE}`);
  assert.match(shell("cd shared && npm ci --silent && npx --no -- flotilla --version"), /^flotilla \d/);
});

test("npm and pip install the licence and the notices, and know which glibc the program needs", () => {
  const site = shell("echo venv/lib/python*/site-packages/flotilla_node-*.dist-info").trim();
  const notices = shell('tar -xzOf "$DIST"/flotilla-*.tar.gz --wildcards "*/THIRD-PARTY-NOTICES"');
  for (const folder of [`app/node_modules/${PROGRAM_PACKAGE}`, `${site}/licenses`]) {
    assert.equal(read(work, folder, "LICENSE"), read(ROOT, "LICENSE"));
    assert.equal(read(work, folder, "THIRD-PARTY-NOTICES"), notices);
  }
  assert.equal(read(work, "app/node_modules/@flotilla/node/LICENSE"), read(ROOT, "LICENSE"));
  const needed = shell("readelf --version-info venv/bin/flotilla | grep -oP 'Name: GLIBC_\\K[0-9.]+' | sort -V | tail -n 1").trim();
  assert.ok(read(work, site, "WHEEL").includes(`Tag: py3-none-manylinux_${needed.replace(".", "_")}_`), needed);
  assert.equal(JSON.parse(read(work, "app/node_modules", PROGRAM_PACKAGE, "package.json")).minimumGlibc, needed);
});
