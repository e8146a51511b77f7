// Settings that a node refuses, or accepts with a warning: in --check-config, and at its start.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { generateKeyPairSync } from "node:crypto";
import { mkdtempSync, readFileSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { FLOTILLA, path } from "../../../workers/test/lib/cluster.mjs";
import { SETTINGS, connect, open, start } from "./push.mjs";

function checkConfig(settings) {
  const flags = Object.entries(settings).flatMap(([key, value]) => ["--set", `${key}=${value}`]);
  const { status, stdout, stderr } = spawnSync(FLOTILLA, ["--check-config", ...flags], { encoding: "utf8", env: {} });
  return { status, output: stderr + stdout };
}

const publicKey = (...args) => generateKeyPairSync(...args).publicKey;
const pem = (key) => key.export({ type: "spki", format: "pem" });

test("--check-config names the cause why a key file admits nobody", (t) => {
  const directory = mkdtempSync(join(tmpdir(), "flotilla-keys-"));
  t.after(() => rmSync(directory, { recursive: true }));
  const file = join(directory, "keys");
  const key = publicKey("ed25519");
  const der = key.export({ type: "spki", format: "der" });
  const settings = { "auth.namespaces": "*", "auth.jwks": file };
  const withIssuer = { ...settings, "auth.issuer": "shop", "auth.audience": "web" };

  writeFileSync(file, pem(key));
  assert.deepEqual(checkConfig(settings), { status: 0, output: "the settings are right\n" });
  for (const [content, cause, expected] of [
    [pem(publicKey("rsa", { modulusLength: 1024 })), /admits nobody.*2048 to 8192 bits/, 2],
    [pem(key).repeat(3000), /admits nobody.*exceed 256 KiB/, 2],
    [Array.from({ length: 9 }, () => pem(publicKey("ed25519"))).join(""), /9 keys.*only the first 8/, 0],
    [der.toString("base64"), /not in PEM.*BEGIN PUBLIC KEY/, 2],
    [der, /the file is in DER/, 2],
    ["\n", /the file is empty/, 2],
  ]) {
    writeFileSync(file, content);
    for (const given of [withIssuer, settings]) {
      const { status, output } = checkConfig(given);
      assert.equal(status, expected, output);
      assert.match(output, cause);
      assert.doesNotMatch(output, /is needed with/);
    }
  }
});

test("a URL or a path as a secret is an error", () => {
  for (const key of ["auth.secrets", "session.secrets"]) {
    const needed = key === "auth.secrets" ? { "auth.namespaces": "*" } : { "session.sources": "cookie" };
    for (const secret of ["https://login.example.com/.well-known/jwks.json", "/run/secrets/flotilla_signing_secret"]) {
      const { status, output } = checkConfig({ ...needed, [key]: secret });
      assert.equal(status, 2, output);
      assert.match(output, new RegExp(`${key}: contains a URL or a file path`));
      assert.ok(!output.includes(secret), output);
    }
  }
});

test("a duration that can be never accepts never and off", () => {
  for (const word of ["never", "off"]) {
    const settings = { "cluster.isolation_timeout": word, "cluster.rebalance_after": word };
    assert.deepEqual(checkConfig(settings), { status: 0, output: "the settings are right\n" });
    assert.equal(checkConfig({ "cluster.lease": word }).status, 2);
  }
});

test("each secret that the manual shows is refused", () => {
  const pages = readdirSync(path("../docs"), { recursive: true }).filter((name) => name.endsWith(".md"));
  const manual = pages.map((name) => readFileSync(path(`../docs/${name}`), "utf8")).join("");
  const samples = [...manual.matchAll(/\b(?:secrets?|keys|password) = \[?\s*"([^"$]{12,})"/g)];
  assert.ok(samples.length > 0);
  for (const [, sample] of samples) {
    const { status, output } = checkConfig({ "session.secrets": sample });
    assert.equal(status, 2, sample);
    assert.match(output, /contains a sample/, sample);
  }
});

test("warnings about settings change the verdict of --check-config", () => {
  const { output } = checkConfig({
    apps: "relay",
    "listen.address": "0.0.0.0:3001",
    "auth.namespaces": "*",
    "auth.secrets": "s".repeat(32),
    "auth.audience": "web,ios",
  });
  assert.match(output, /non-loopback address.*has a comma.*see the warnings\n$/s);
});

test("a variable that resembles a setting changes the verdict of --check-config", () => {
  for (const name of ["FLOTILLA_METRICS_PORT", "FLOTILLA_RECOVERY", "FLOTILLA_STALL_GRACE", "FLOTILLA_LISTEN_PORT"]) {
    const { stdout, stderr } = spawnSync(FLOTILLA, ["--check-config"], { encoding: "utf8", env: { [name]: "4001" } });
    assert.equal(stdout, "a node would start, but see the warnings\n", name);
    assert.ok(stderr.includes(`${name} is ignored`), stderr);
  }
});

test("a node logs doubtful settings, the logins of admins, and tokens without a login", async (t) => {
  const password = '"a long password in quotes"';
  const settings = {
    ...SETTINGS,
    apps: "push,admin",
    "admin_ui.password": password,
    "auth.namespaces": "/",
    "auth.claims.login": "sid",
    "auth.max_lifetime": "2h",
  };
  const [node] = await start(t, 1, settings);
  const logged = (pattern) => node.until(String(pattern), () => node.output.match(pattern));
  const { status, output } = checkConfig(settings);
  assert.equal(status, 0, output);
  assert.match(output, /password: contains quotes/);
  await logged(/password: contains quotes/);

  await connect(t, node, { sub: "7", login: "a" });
  assert.doesNotMatch(node.output, /lacks the claim/);
  for (const sub of ["8", "9"]) {
    await connect(t, node, { sub });
    const stranger = open(t, `${node.url}/admin`, { username: "admin", password: "wrong" });
    await node.until("a refusal", () => stranger.refusals.length > 0);
  }
  open(t, `${node.url}/admin`, { username: "admin", password });
  await logged(/an admin has logged in.*127\.0\.0\.1/);
  assert.equal((await logged(/WARN.*admin login rejected.*127\.0\.0\.1/g)).length, 1);
  assert.equal((await logged(/WARN.*lacks the claim/g)).length, 1);
});
