// The warnings of `install` about an application's Node.js and lock file.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";

const TEMPLATES = fileURLToPath(new URL("../../../node/src/program/init/templates", import.meta.url));
const CHECK = `eval "$(grep -E '^(say|needs_npm)\\(\\)' "$0/install")"; backend=node; source "$0/releases.sh"; check_application`;
const NODE_20_19_2 = 'Object.defineProperty(process.versions, "node", { value: "20.19.2" });';

/** Returns the warnings for a folder `app/` with these files. */
function check(t, files) {
  const cwd = mkdtempSync(join(tmpdir(), "flotilla-warnings-"));
  t.after(() => rmSync(cwd, { recursive: true }));
  for (const [name, content] of Object.entries({ "../start": "", "../version.cjs": NODE_20_19_2, ...files })) {
    mkdirSync(dirname(join(cwd, "app", name)), { recursive: true });
    writeFileSync(join(cwd, "app", name), typeof content === "string" ? content : JSON.stringify(content));
  }
  const options = { cwd, encoding: "utf8", env: { PATH: process.env.PATH, NODE_OPTIONS: "-r ./version.cjs" } };
  const { status, stderr } = spawnSync("bash", ["--norc", "-euo", "pipefail", "-c", CHECK, TEMPLATES], options);
  assert.equal(status, 0, stderr);
  return stderr;
}

test("install warns only if the machine's Node.js is outside the range of engines", (t) => {
  const warningFor = (node) => check(t, { "package.json": { engines: { node } }, "node_modules/any": "" });
  const fitting = [">=18", ">= 20.19.2 <21", "20.x", "^20.9", "~20.19.0", "^18 || ^20", "18 - 20", "<=20", "v20", "*"];
  for (const range of [...fitting, "", "lts", "--help", 24]) assert.equal(warningFor(range), "", range);
  for (const range of [">=24", ">20", "22.x", "^20.20", "~20.9", "^18||>=22", "22 - 24", "20.19.1", ">=18 <20"])
    assert.ok(warningFor(range).startsWith(`install: warning: app/package.json asks for Node.js ${range},`), range);
  const ownRuntime = { "package.json": { engines: { node: ">=24" } }, "../start": "exec /opt/node/bin/node server.js" };
  assert.equal(check(t, ownRuntime), "");
});

test("install refuses a missing or old Node.js, and names the fix", () => {
  const script = `eval "$(sed -n '/^check_nodejs()/,/^}/p' "$0/install")"; release=any
    fail() { echo "$1" >&2; exit 1; }; node() { [[ -n $VERSION ]] && echo "$VERSION"; }; check_nodejs`;
  const run = (VERSION) =>
    spawnSync("bash", ["-euc", script, TEMPLATES], { encoding: "utf8", env: { PATH: process.env.PATH, VERSION } });
  for (const version of ["v26.0.0", "v100.1.0"]) assert.equal(run(version).status, 0, version);
  assert.match(run("v20.19.2").stderr, /Node\.js 26 or later, but this machine has v20\.19\.2.*\/usr\/local/);
  assert.match(run("").stderr, /has none.*\/usr\/local/);
});

test("install warns if npm has to choose the versions", (t) => {
  const manifest = { "package.json": { dependencies: { "socket.io": "^4.7.5" } } };
  assert.match(check(t, manifest), /^install: warning: app\/ has no package-lock\.json.*node_modules/);
  for (const name of ["pnpm-lock.yaml", "yarn.lock", "bun.lock"])
    assert.ok(check(t, { ...manifest, [name]: "" }).includes(`than those in ${name}.`), name);
  for (const name of ["package-lock.json", "npm-shrinkwrap.json", "node_modules/any"])
    assert.equal(check(t, { ...manifest, "yarn.lock": "", [name]: "" }), "", name);
  for (const files of [{ "package.json": {} }, { "package.json": "{" }, { "bundle.js": "" }])
    assert.equal(check(t, files), "");
});
