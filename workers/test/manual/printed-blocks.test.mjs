// Each block of settings in the manual can be added to a user's settings as it is, and takes nothing away from them.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { mkdtempSync, readFileSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { differingSettings } from "../lib/differing-settings.mjs";
import { FLOTILLA, path } from "../lib/cluster.mjs";

const cwd = mkdtempSync(join(tmpdir(), "flotilla-blocks-"));
after(() => rmSync(cwd, { recursive: true }));

/** The pages whose first block is no addition: a Cargo manifest, or a whole first file. */
const FIRST_FILES = {
  "getting-started/rust.md": 2,
  "operations/deploying-with-systemd.md": 1,
  "reference/configuration.md": 1,
};

const common = (app) => `apps = ["${app}", "admin"]
[cluster]
secret = "${randomBytes(32).toString("hex")}"
[engine]
ping_interval = "24s"
[gateway]
keys = ["${randomBytes(32).toString("hex")}"]
[admin_ui]
password = "${randomBytes(32).toString("hex")}"
[recovery]
skip_middlewares = false
`;
const WITH_WORKERS = common("gateway");
const WITH_TOKENS = `${common("push")}[auth]
namespaces = ["*"]
secrets = ["${randomBytes(32).toString("hex")}"]
[webhook]
secrets = ["whsec_${randomBytes(32).toString("hex")}"]
`;

function listing(...texts) {
  const flags = texts.flatMap((text, at) => (writeFileSync(join(cwd, `${at}.toml`), text), ["--config", `${at}.toml`]));
  return spawnSync(FLOTILLA, ["settings", ...flags], { cwd, encoding: "utf8", env: {} });
}

const values = ({ stdout }) => stdout.replace(/ +# \S.*$/gm, "");

function assertCanBeAdded(printed) {
  // The guides tell the reader to replace these samples.
  const block = printed.replace(/(?<=sha256:|whsec_)\w+/g, () => randomBytes(32).toString("hex"));
  for (const [, name] of block.matchAll(/_file = "([\w-]+)"/g))
    writeFileSync(join(cwd, name), randomBytes(32).toString("hex"));
  const base = listing(WITH_WORKERS, block).status === 0 ? WITH_WORKERS : WITH_TOKENS;
  const added = listing(base, block);
  // Certificates and public keys are the reader's own files.
  if (!/"\/etc\//.test(block)) assert.equal(added.status, 0, added.stderr);
  assert.equal(values(listing(base + block)), values(added));
  assert.match(values(added), /^apps = \[("gateway", "admin"|"admin", "push")\]$/m);
  assert.match(values(added), /^recovery.skip_middlewares = false$/m);
  assert.doesNotMatch(values(added), /skip_middlewares = true/);
}

for (const page of readdirSync(path("../docs"), { recursive: true }).filter((name) => name.endsWith(".md"))) {
  const blocks = [...readFileSync(path(`../docs/${page}`), "utf8").matchAll(/^ *```toml\n(.*?)^ *```/gms)];
  for (const [, block] of blocks.slice(FIRST_FILES[page] ?? 0))
    test(`${page}: ${block.split("\n", 2).join(" ")}`, () => assertCanBeAdded(block));
}

test("the settings of the manual setup are complete with the secrets that its page names", () => {
  const page = readFileSync(path("../docs/operations/deploying-with-systemd.md"), "utf8");
  writeFileSync(join(cwd, "manual.toml"), /^```toml\n(.*?)^```/ms.exec(page)[1]);
  const secrets = [...page.matchAll(/^(FLOTILLA_\w+)=<\w+ secret>$/gm)];
  const env = Object.fromEntries(secrets.map(([, name]) => [name, randomBytes(32).toString("hex")]));
  const flags = ["settings", "--config", "manual.toml"];
  const { status, stderr } = spawnSync(FLOTILLA, flags, { cwd, encoding: "utf8", env });
  assert.equal(status, 0, stderr);
});

test("the block of a Node.js worker, for a node with and without recovery", () => {
  const options = {
    path: "/live",
    addTrailingSlash: false,
    connectionStateRecovery: { maxDisconnectionDuration: 5000, skipMiddlewares: true },
  };
  const recovery = { max_age: 120_000, skip_middlewares: false };
  for (const settings of [{ recovery }, { recovery: false }])
    assertCanBeAdded(differingSettings(options, ["/", "*"], { ...settings, recovery_exceptions: [] }));
});

test("the block of a Python worker", () => {
  const code = `from flotilla_socketio.process.settings_check import *
print(block_of([Setting(PARSER, "msgpack"), *path_setting(["/li ve/é/"], DEFAULT_PATH)]))`;
  const { stdout, stderr } = spawnSync(path(".venv/bin/python"), ["-c", code], {
    cwd: path("python"),
    encoding: "utf8",
  });
  assert.match(stdout, /parser.*\n.*path/, stderr);
  assertCanBeAdded(stdout);
});
