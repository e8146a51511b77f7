// Pastes the commands of docs/production.md into a shell, unchanged, with three network namespaces as the machines.
//
// Real: the .deb and dpkg, the npm package, HAProxy, Prometheus, curl, the official client.
// Not real: systemd, ssh, scp and apt-get. The scripts in stand-ins/ take their places, and say what they leave out.

import assert from "node:assert/strict";
import { execFileSync, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { chmodSync, cpSync, existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { until } from "../lib/until.mjs";

const path = (name) => fileURLToPath(new URL(name, import.meta.url));
const PAGE = readFileSync(path("../../../docs/production.md"), "utf8");
const BLOCKS = [...PAGE.matchAll(/^```sh\n(.*?)^```/gms)].map(([, text]) => text);
const RUNBOOK = readFileSync(path("../../../docs/runbook.md"), "utf8");
// For one block. Installing packages and restarting three machines take a while on a busy machine.
const PATIENCE = 180_000;
const UNSHARE = ["--pid", "--fork", "--mount-proc", "--kill-child"];

function obstacle() {
  if (process.getuid() !== 0) return "only root can make the namespaces";
  const probe = spawnSync("unshare", [...UNSHARE, "--net", "true"], { encoding: "utf8" });
  if (probe.status !== 0) return `this machine allows no namespaces: ${probe.stderr ?? probe.error}`;
  const missing = ["haproxy", "prometheus"].find((name) => !existsSync(`/lib/systemd/system/${name}.service`));
  return missing ? `it needs Debian's package ${missing}` : false;
}

/** Opens the shell on the user's computer, in a folder with all that the page asks for. */
function openShell(t) {
  const directory = mkdtempSync(join(tmpdir(), "flotilla-production-"));
  chmodSync(directory, 0o755);
  const cwd = join(directory, "folder");
  cpSync(process.env.FLOTILLA_DIST, cwd, { recursive: true });
  const certificate = "req -x509 -newkey rsa:2048 -nodes -keyout privkey.pem -out fullchain.pem -subj /CN=chat.example.com";
  execFileSync("openssl", [...certificate.split(" "), "-addext", "subjectAltName=DNS:chat.example.com"], { cwd, stdio: "pipe" });
  const trusted = join(directory, "trusted.pem");
  const authorities = [join(cwd, "fullchain.pem"), process.env.NODE_EXTRA_CA_CERTS].filter((file) => file && existsSync(file));
  writeFileSync(trusted, authorities.map((file) => readFileSync(file, "utf8")).join("\n"));
  const env = {
    ...process.env,
    NODE_EXTRA_CA_CERTS: trusted,
    CURL_CA_BUNDLE: trusted,
    no_proxy: `chat.example.com,10.0.0.1,10.0.0.2,10.0.0.3,${process.env.no_proxy ?? ""}`,
    npm_config_cache: join(directory, "npm"),
    npm_config_audit: "false",
  };

  const child = spawn("unshare", [...UNSHARE, path("machines.sh"), directory], { cwd, env });
  const closed = once(child, "close");
  t.after(async () => {
    child.kill("SIGKILL");
    await closed;
    rmSync(directory, { recursive: true });
  });
  let [stdout, screen] = ["", ""];
  child.stdout.setEncoding("utf8").on("data", (text) => ((stdout += text), (screen += text)));
  child.stderr.setEncoding("utf8").on("data", (text) => (screen += text));
  // If the shell has ended, `waitFor` fails with its output.
  child.stdin.on("error", () => {});

  async function waitFor(what, probe) {
    await until(what, () => probe() || child.exitCode !== null, () => screen.slice(-400), PATIENCE);
    assert.equal(child.exitCode, null, screen.slice(-2000));
  }
  /** Resolves to the standard output of the commands. The first one that fails ends the shell. */
  async function paste(commands) {
    stdout = "";
    child.stdin.write(`${commands}\n[ $? = 0 ]; echo "<done>"\n`);
    await waitFor(commands, () => stdout.includes("<done>\n"));
    return stdout.split("<done>")[0];
  }
  const shows = (pattern) => waitFor(pattern, () => pattern.test(screen));
  return { paste, shows };
}

test("docs/production.md leads from three empty machines to production", { skip: obstacle() }, async (t) => {
  const { paste, shows } = openShell(t);
  const eventually = (commands, pattern) => {
    let last;
    return until(commands, async () => pattern.exec((last = await paste(`sleep 0.2; ${commands} || true`))), () => last, PATIENCE);
  };
  const emit = (event) => paste(`push emit '{"to": {"rooms": ["user:7"]}, "event": "${event}"}' -H "Idempotency-Key: ${event}"`);
  // The client may print at any time, so its lines stay out of the output of later commands.
  const startClient = (commands) => paste(`{\n${commands}} >&2`);
  const [connect, pay, change, rust] = BLOCKS.slice(-4);

  for (const block of BLOCKS.slice(0, -4)) await paste(block);
  await eventually("ssh -n root@$N1 flotilla status", /(^10\.0\.0\.\d +(leader|voter) +alive .*\n){3}/m);
  await startClient(connect);
  await shows(/welcome 7 10\.0\.0\.100\n/);
  await paste(pay);
  await shows(/paid \S*81/);
  await eventually("curl -sS https://$DOMAIN/", /^your pages\n$/);

  await t.test("each port refuses a caller without its key", async () => {
    const status = (request) => paste(`curl -s -o /dev/null -w '%{http_code}' ${request}`);
    assert.equal(await status(`https://$DOMAIN:8443/v1/token -d '{"sub": "7"}'`), "401");
    assert.equal(await status("-X POST $N1:4001/drain"), "401");
    const upgrade = "-H 'Connection: upgrade' -H 'Upgrade: websocket' -H 'Sec-WebSocket-Version: 13'";
    assert.equal(await status(`$N1:6001/v1/workers ${upgrade} -H 'Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA=='`), "401");
    const client = "require('./opt/chat/node_modules/socket.io-client')('https://$DOMAIN')";
    const refusal = "(error) => (console.log(error.data?.code), process.exit())";
    assert.equal(await paste(`node -e "${client}.on('connect_error', ${refusal}).on('connect', process.exit)"`), "NoToken\n");
  });

  await t.test("only root reads the secrets, systemd accepts the units, and the node warns of no setting", async () => {
    const modes = await paste("ssh -n root@$N2 stat -c %U:%a /etc/flotilla.env /etc/chat.env /etc/haproxy/site.pem /etc");
    assert.equal(modes, "root:600\nroot:600\nroot:600\nroot:755\n");
    const verify = "! command -v systemd-analyze > /dev/null || systemd-analyze verify flotilla.service chat.service 2>&1";
    assert.doesNotMatch(await paste(`ssh -n root@$N2 '${verify}'`), /flotilla|chat/);
    assert.doesNotMatch(await paste("ssh -n root@$N2 cat /run/flotilla.log"), /WARN.*(relay|encrypt|admin\.token|FLOTILLA_)/);
  });

  await t.test("a reload does not end the node", async () => {
    assert.match(await paste("ssh -n root@$N2 'systemctl reload flotilla && flotilla status'"), /10\.0\.0\.2 +\w+ +alive/);
  });

  await t.test("a change reaches all machines, and the client comes back", async () => {
    await paste("sed -i s/welcome/changed/ opt/chat/app.js");
    await paste(change);
    await shows(/changed 7 /);
    assert.equal(await paste("for N in $N1 $N2 $N3; do ssh -n root@$N grep -c changed /opt/chat/app.js; done"), "1\n1\n1\n");
  });

  await t.test("the runbook brings back a node with damaged data, whose directory is a link", async () => {
    const onSecond = (commands) => paste(`ssh root@$N2 bash -e <<'END'\n${commands}\nEND`);
    await onSecond("test -L /var/lib/flotilla; systemctl stop flotilla");
    assert.ok(JSON.parse(await onSecond(/flotilla inspect .*/.exec(RUNBOOK)[0])).index > 0);
    await onSecond("for file in /var/lib/flotilla/log/*.wal; do echo damage | dd of=$file bs=1 seek=200 conv=notrunc; done; systemctl start flotilla");
    await eventually("ssh -n root@$N2 tail /run/flotilla.log", /is damaged/);
    await onSecond(/^## Replace damaged data$.*?^```sh\n(.*?)^```/ms.exec(RUNBOOK)[1]);
    await paste("ready $N2");
    await eventually("ssh -n root@$N1 flotilla status", /(^10\.0\.0\.\d +(leader|voter) +alive .*\n){3}/m);
  });

  await t.test("a lost machine raises an alert, and the others serve", async () => {
    const alerts = "curl -s $N1:9090/api/v1/alerts";
    await eventually(alerts, /^(?!.*FlotillaNodeDown).*"alerts":/);
    await paste("kill $!; ip link set cable3 down");
    await eventually(alerts, /"alertname":"FlotillaNodeDown","instance":"10\.0\.0\.3:4001"/);
    await eventually("ssh -n root@$N1 flotilla status", /10\.0\.0\.3 +\w+ +down/);
    await startClient(connect.replace("onAny(console.log)", "onAny((event) => console.log('second', event))"));
    await shows(/second changed/);
    await emit("survived");
    await shows(/second survived/);
  });

  await t.test("with single, the sockets of Feathers see all REST writes, also after a restart and a kill -9", async () => {
    await paste(`kill $!; ip link set cable3 up; cp ${path("../../../workers/test/apps/feathers/app.mjs")} opt/chat/`);
    await eventually("ssh -n root@$N1 flotilla status", /(^10\.0\.0\.\d +(leader|voter) +alive .*\n){3}/m);
    await paste("(cd opt/chat && npm install @feathersjs/feathers@5.0.50 @feathersjs/socketio@5.0.50)");
    await paste(`echo 'Object.assign(process.env, { HOST: "::", PORT: 3000 }); import("./app.mjs");' > opt/chat/app.js`);
    await paste(`echo 'gateway.placement = "single"' >> etc/flotilla.toml`);
    await paste(change);
    const listeners = "on('connect', function () { this.emit('create', 'logins', {}, (_, { pid }) => console.log('feathers in', pid)) })";
    await startClient(connect.replace("onAny(console.log)", `${listeners}.onAny((event, { text }) => console.log('saw', text))`));
    /** Resolves to the machine and the process of the active worker, once the client is there. */
    async function writeSix(round) {
      const active = "for N in $N1 $N2 $N3; do ! curl -fs -o /dev/null $N:3000/socket.io/active || echo $N $(ssh -n root@$N cat /run/chat.main-pid); done";
      const [, machine, pid] = await eventually(active, /^(\S+) (\d+)\n$/);
      await shows(RegExp(`feathers in \\S*${pid}\\b`));
      for (let id = 0; id < 6; id += 1) {
        const text = `${round}-${id}`;
        assert.deepEqual(JSON.parse(await paste(`curl -fsS https://$DOMAIN/messages -d '{"text": "${text}"}'`)), { text, id });
        await shows(RegExp(`saw ${text}`));
      }
      return [machine, pid];
    }
    await writeSix("first");
    await paste("for N in $N1 $N2 $N3; do ssh -n root@$N systemctl restart chat && curl -s --retry 60 --retry-delay 1 --retry-connrefused $N:3000/messages; done");
    const [machine, pid] = await writeSix("restarted");
    await paste(`ssh -n root@${machine} kill -9 ${pid}`);
    await writeSix("killed");
    await paste("sed -i /^gateway.placement/d etc/flotilla.toml");
  });

  await t.test("a Rust program takes the place of the node, with the same tokens and push", async () => {
    await paste(`kill $!; ip link set cable3 up; strip -o chat ${path("../../../target/programs/examples/chat")}`);
    await eventually("ssh -n root@$N1 flotilla status", /(^10\.0\.0\.\d +(leader|voter) +alive .*\n){3}/m);
    await paste(rust);
    await paste(change);
    await paste("ssh -n root@$N2 'set -a; . /etc/flotilla.env; /opt/chat/chat --config /etc/flotilla.toml --check-config'");
    assert.match(await paste("ssh -n root@$N2 'systemctl reload flotilla && /opt/chat/chat status'"), /10\.0\.0\.2 +\w+ +alive/);
    assert.equal(await paste("ssh -n root@$N2 'cat /proc/$(cat /run/flotilla.main-pid)/comm'"), "chat\n");
    const listeners = "on('connect', () => console.log('third is in')).onAny((event) => console.log('third', event))";
    await startClient(connect.replace("onAny(console.log)", listeners));
    await shows(/third is in/);
    await emit("rusty");
    await shows(/third rusty/);
  });

  await t.test("purging the package keeps the data", async () => {
    const left = await paste("ssh -n root@$N3 'dpkg --purge --no-triggers flotilla > /dev/null; ls -d /etc/flotilla* /usr/*/flotilla* /var/lib/flotilla/addresses.json 2> /dev/null; true'");
    assert.equal(left, "/etc/flotilla.env\n/var/lib/flotilla/addresses.json\n");
  });
});
