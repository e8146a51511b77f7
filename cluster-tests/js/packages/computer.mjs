// A shell on the user's computer, with four network namespaces as the machines 10.0.0.1 to 10.0.0.4.
//
// Real: the .deb and dpkg, npm, pip, HAProxy, Prometheus, curl, the official client.
// Not real: systemd, ssh, scp, sudo, certbot and apt-get. The scripts in stand-ins/ take their places, and say what they leave out.

import assert from "node:assert/strict";
import { execFileSync, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { chmodSync, cpSync, existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { trackStart } from "../../../workers/test/lib/starts.mjs";
import { until } from "../lib/until.mjs";

export const path = (name) => fileURLToPath(new URL(name, import.meta.url));
// For one block, which can restart each of three machines three times, beside other suites.
const PATIENCE = 1_200_000;
const UNSHARE = ["--pid", "--fork", "--mount-proc", "--kill-child"];

/** Says why this machine cannot run the test, or returns false. */
export function obstacle() {
  if (process.getuid() !== 0) return "only root can make the namespaces";
  const probe = spawnSync("unshare", [...UNSHARE, "--net", "true"], { encoding: "utf8" });
  if (probe.status !== 0) return `this machine allows no namespaces: ${probe.stderr ?? probe.error}`;
  const missing = ["haproxy", "prometheus"].find((name) => !existsSync(`/lib/systemd/system/${name}.service`));
  return missing ? `it needs Debian's package ${missing}` : false;
}

/** Opens the shell in a project's folder, which has the packages and a certificate. `flotilla` is in the `PATH`. */
export function openShell(t) {
  const directory = mkdtempSync(join(tmpdir(), "flotilla-production-"));
  chmodSync(directory, 0o755);
  const cwd = join(directory, "project");
  cpSync(process.env.FLOTILLA_DIST, cwd, { recursive: true });
  const bin = join(directory, "bin");
  mkdirSync(bin);
  execFileSync("sh", ["-c", 'tar -xzf flotilla-*.tar.gz --strip-components=1 -C "$0"', bin], { cwd });
  const certificate =
    "req -x509 -newkey rsa:2048 -nodes -keyout privkey.pem -out fullchain.pem -subj /CN=chat.example.com " +
    "-addext subjectAltName=DNS:chat.example.com";
  execFileSync("openssl", certificate.split(" "), { cwd, stdio: "pipe" });
  for (const file of ["fullchain.pem", "privkey.pem"]) cpSync(join(cwd, file), join(directory, "certificate", file));
  const trusted = join(directory, "trusted.pem");
  const authorities = [join(cwd, "fullchain.pem"), process.env.NODE_EXTRA_CA_CERTS, process.env.CURL_CA_BUNDLE];
  const readable = authorities.filter((file) => file && existsSync(file));
  writeFileSync(trusted, readable.map((file) => readFileSync(file, "utf8")).join("\n"));
  const env = {
    ...process.env,
    PATH: `${bin}:${process.env.PATH}`,
    NODE_EXTRA_CA_CERTS: trusted,
    CURL_CA_BUNDLE: trusted,
    no_proxy: `chat.example.com,127.0.0.1,10.0.0.1,10.0.0.2,10.0.0.3,10.0.0.4,${process.env.no_proxy ?? ""}`,
    npm_config_cache: join(cwd, "npm-cache"),
    npm_config_audit: "false",
    // With the addresses in the lock file, `npm ci` on a machine needs only the cache.
    npm_config_omit_lockfile_registry_resolved: "false",
  };

  const child = trackStart(spawn("unshare", [...UNSHARE, path("machines.sh"), directory], { cwd, env }));
  const closed = once(child, "close");
  t.after(async () => {
    child.kill("SIGKILL");
    await closed;
    rmSync(directory, { recursive: true });
  });
  let stdout = "";
  let screen = "";
  child.stdout.setEncoding("utf8").on("data", (text) => ((stdout += text), (screen += text)));
  child.stderr.setEncoding("utf8").on("data", (text) => (screen += text));
  // If the shell has ended, `waitFor` fails with its output.
  child.stdin.on("error", () => {});

  async function waitFor(what, probe) {
    const hasEnded = () => child.exitCode !== null;
    await until(
      what,
      () => probe() || hasEnded(),
      () => screen.slice(-400),
      PATIENCE,
    );
    assert.ok(!hasEnded(), screen.slice(-2000));
  }

  /** Resolves to the standard output of the commands. The first one that fails ends the shell. */
  async function paste(commands) {
    stdout = "";
    child.stdin.write(`{\n${commands}\n} < /dev/null\n[ $? = 0 ]; echo "<done>"\n`);
    await waitFor(commands, () => stdout.includes("<done>\n"));
    return stdout.split("<done>")[0];
  }

  /** Repeats the commands until their output matches, and resolves to the match. */
  function eventually(commands, pattern) {
    let last;
    const probe = async () => pattern.exec((last = await paste(`sleep 0.2; ${commands} || true`)));
    return until(commands, probe, () => last, PATIENCE);
  }

  const shows = (pattern) => waitFor(pattern, () => pattern.test(screen));
  const write = (name, text) => writeFileSync(join(cwd, name), text);
  return { paste, eventually, shows, write };
}
