// Settings that a node accepts with a warning: in --check-config, at its start, and in its status.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { generateKeyPairSync } from "node:crypto";
import { mkdtempSync, readFileSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { FLOTILLA, path, startCluster } from "../../../workers/test/lib/cluster.mjs";
import { releasedProgram } from "../../../workers/test/lib/releases.mjs";
import { SETTINGS, connect, open, start } from "./push.mjs";

const URL_AS_SECRET = "https://login.example.com/.well-known/jwks.json";

function flotilla(...args) {
  const { status, stdout, stderr } = spawnSync(FLOTILLA, args, { encoding: "utf8", env: {} });
  return { status, output: stderr + stdout };
}

function checkConfig(settings) {
  const flags = Object.entries(settings).flatMap(([key, value]) => ["--set", `${key}=${value}`]);
  return flotilla("--check-config", ...flags);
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
  assert.deepEqual(checkConfig({ ...settings, compatibility: "0.1.6" }), {
    status: 0,
    output: "the settings are right\n",
  });
  for (const [content, cause, statusWithoutIssuer] of [
    [pem(publicKey("rsa", { modulusLength: 1024 })), /admits nobody.*2048 to 8192 bits/, 0],
    [pem(key).repeat(3000), /admits nobody.*exceed 256 KiB/, 0],
    [Array.from({ length: 9 }, () => pem(publicKey("ed25519"))).join(""), /9 keys.*only the first 8/, 0],
    [der.toString("base64"), /admits nobody.*BEGIN PUBLIC KEY/, 2],
    [der, /admits nobody.*in DER/, 2],
    ["\n", /admits nobody.*empty/, 2],
  ]) {
    writeFileSync(file, content);
    for (const [given, expected] of [
      [withIssuer, 0],
      [settings, statusWithoutIssuer],
    ]) {
      const { status, output } = checkConfig(given);
      assert.equal(status, expected, output);
      assert.match(output, cause);
      assert.doesNotMatch(output, /is needed with/);
    }
  }
});

test("a URL or a path as a secret causes a warning, and with 0.1.5 an error", () => {
  for (const key of ["auth.secrets", "session.secrets"]) {
    const needed = key === "auth.secrets" ? { "auth.namespaces": "*" } : { "session.sources": "cookie" };
    for (const secret of [URL_AS_SECRET, "/run/secrets/flotilla_signing_secret"]) {
      for (const [compatibility, expected] of [
        ["", 0],
        ["0.1.5", 2],
      ]) {
        const { status, output } = checkConfig({ ...needed, [key]: secret, compatibility });
        assert.equal(status, expected, output);
        assert.match(output, new RegExp(`${key}: has a URL or a file's path`));
        assert.ok(!output.includes(secret), output);
      }
    }
  }
});

test("the log and the status warn about such a secret, but it is no problem", async (t) => {
  const [node] = await start(t, 1, { "auth.secrets": URL_AS_SECRET, compatibility: undefined });
  assert.match(node.output, /WARN.*auth\.secrets: has a URL/);
  const { problems, warnings } = await node.status();
  assert.deepEqual(problems, []);
  assert.match(warnings.join(), /^auth\.secrets of n1 has a URL/);
  assert.match(flotilla("status", "--admin", node.addresses.admin).output, /\nWarnings:\n- auth\.secrets of n1/);
});

test("the status names each node with another behaviour", async (t) => {
  const cluster = await startCluster(t, 1, { ...SETTINGS, compatibility: undefined });
  await cluster.addNode({ ...SETTINGS, compatibility: "0.1.4" });
  await cluster.addNode({ ...SETTINGS, compatibility: "0.1.5" });
  const [first, , third] = cluster.nodes;
  const untilWarnings = (node, ...expected) =>
    node.until(`the warnings ${expected}`, async () => {
      const beginnings = (await node.status()).warnings.map((warning) => warning.split(",")[0]);
      return String(beginnings.sort()) === String(expected);
    });
  await untilWarnings(first, "n3 has the behaviour of 0.1.5");
  await untilWarnings(third, "n1 has the behaviour of 0.1.4", "n2 has the behaviour of 0.1.4");
  await third.stop("SIGTERM");
  await cluster.resume(third, { compatibility: undefined });
  await untilWarnings(first);
});

for (const [release, level, compatibility, expected] of [
  ["0.1.4", 5, "0.1.5", /^n2 runs 0\.1\.4, which lacks/],
  ["0.1.5", 6, "0.1.6", /^n2 .* 0\.1\.5, .* 0\.1\.6/],
  ["0.1.6", 7, "0.1.7", /^n2 .* 0\.1\.6, .* 0\.1\.7/],
  ["0.1.7", 8, "0.1.8", /^n2 .* 0\.1\.7, .* 0\.1\.8/],
  ["0.1.8", 9, "0.1.9", /^n2 .* 0\.1\.8, .* 0\.1\.9/],
]) {
  test(`the status names a node of ${release}, which is too old for the selected behaviour`, async (t) => {
    const program = releasedProgram(t, release);
    if (!program) return;
    const settings = { ...SETTINGS, compatibility };
    const cluster = await startCluster(t, 1, { ...settings, "cluster.max_feature_level": level });
    cluster.programs[1] = program;
    await cluster.addNode(settings);
    const [node] = cluster.nodes;
    await node.until("the warning", async () => expected.test((await node.status()).warnings));
  });
}

test("a duration that is never by default accepts never and off", () => {
  for (const word of ["never", "off"]) {
    const settings = { "cluster.isolation_timeout": word, "cluster.rebalance_after": word };
    assert.deepEqual(checkConfig(settings), { status: 0, output: "the settings are right\n" });
    assert.equal(checkConfig({ "cluster.lease": word }).status, 2);
  }
});

test("each secret that the manual shows causes a warning", () => {
  const pages = readdirSync(path("../docs"), { recursive: true }).filter((name) => name.endsWith(".md"));
  const manual = pages.map((name) => readFileSync(path(`../docs/${name}`), "utf8")).join("");
  const samples = [...manual.matchAll(/\b(?:secrets?|keys|password) = \[?\s*"([^"$]{12,})"/g)];
  assert.ok(samples.length > 0);
  for (const [, sample] of samples)
    assert.match(checkConfig({ "session.secrets": sample }).output, /has a sample/, sample);
});

test("warnings that 0.1.5 lacks change the verdict of --check-config only with 0.1.6", () => {
  const settings = {
    "admin.address": "0.0.0.0:4001",
    "auth.namespaces": "/team-*",
    "auth.secrets": "replace-this-by-your-own-secret-0123",
  };
  const outputWith = (more) => checkConfig({ ...settings, ...more }).output;
  for (const compatibility of ["", "0.1.5"])
    assert.match(outputWith({ compatibility }), /a pattern.*a sample.*admin\.token.*the settings are right\n$/s);
  assert.match(outputWith({ compatibility: "0.1.6" }), /see the warnings\n$/);
  assert.match(outputWith({ "auth.secrets": URL_AS_SECRET }), /see the warnings\n$/);
});

test("a variable changes the verdict of --check-config only if it resembles a key of 0.1.6", () => {
  for (const [name, verdict] of [
    ["FLOTILLA_METRICS_PORT", "the settings are right\n"],
    ["FLOTILLA_RECOVERY", "the settings are right\n"],
    ["FLOTILLA_RELAY_TIMEOUT", "the settings are right\n"],
    ["FLOTILLA_LISTEN_PORT", "a node would start, but see the warnings\n"],
  ]) {
    const { stdout, stderr } = spawnSync(FLOTILLA, ["--check-config"], { encoding: "utf8", env: { [name]: "4001" } });
    assert.equal(stdout, verdict, name);
    assert.ok(stderr.includes(`${name} is ignored`), stderr);
  }
});

test("a node with open doors starts, and names them", async (t) => {
  const password = "a long password of your own";
  const settings = {
    ...SETTINGS,
    apps: "push,admin",
    compatibility: "1.5.0",
    "admin_ui.password": password,
    "auth.namespaces": "/,/team-*",
    "auth.claims.login": "sid",
    "auth.max_lifetime": "2h",
  };
  const [node] = await start(t, 1, settings);
  const logged = (pattern) => node.until(String(pattern), () => node.output.match(pattern));
  const { status, output } = checkConfig(settings);
  assert.equal(status, 0, output);
  for (const warning of [/compatibility: is above/, /password: has a sample/, /namespaces: has a pattern/]) {
    assert.match(output, warning);
    await logged(warning);
  }

  await connect(t, node, { sub: "7", login: "a" });
  assert.doesNotMatch(node.output, /lacks the claim/);
  for (const sub of ["8", "9"]) {
    await connect(t, node, { sub });
    const stranger = open(t, `${node.url}/admin`, { username: "admin", password: "wrong" });
    await node.until("a refusal", () => stranger.refusals.length > 0);
  }
  open(t, `${node.url}/admin`, { username: "admin", password });
  await logged(/an admin has logged in.*127\.0\.0\.1/);
  assert.equal((await logged(/WARN.*admin is refused.*127\.0\.0\.1/g)).length, 1);
  assert.equal((await logged(/WARN.*lacks the claim/g)).length, 1);
});
