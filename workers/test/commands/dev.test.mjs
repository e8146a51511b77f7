// The command `flotilla dev`, used by what it prints.

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, statSync, symlinkSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { prints } from "../lib/advice.mjs";
import { ask, connect, next } from "../lib/clients.mjs";
import { FLOTILLA, Process, metricOf, path, until, within } from "../lib/cluster.mjs";
import { launch } from "../lib/launch.mjs";
import { rawWorker } from "../lib/raw-worker.mjs";
import { pair, serve } from "../lib/servers.mjs";

const ANY_PORTS = Object.fromEntries(
  ["LISTEN", "ADMIN", "GATEWAY", "PUSH"].map((section) => [`FLOTILLA_${section}__ADDRESS`, "127.0.0.1:0"]),
);

// Removed after all tests, because a node writes into its folder until the last hook of its test.
const ROOT = mkdtempSync(join(tmpdir(), "flotilla dev "));
after(() => rmSync(ROOT, { recursive: true }));
const folder = () => mkdtempSync(join(ROOT, "test-"));

async function run(cwd, args, env) {
  const command = new Process(FLOTILLA, args, { ...ANY_PORTS, ...env }, { cwd });
  return { code: await within("the end of a command", command.ended), output: command.output };
}

async function dev(t, cwd, ...flags) {
  const node = new Process(FLOTILLA, ["dev", ...flags], ANY_PORTS, { cwd });
  t.after(() => node.stop("SIGKILL"));
  await node.until("the greeting", () => /^export FLOTILLA_PUSH_URL=.*\n/m.test(node.output));
  const printed = (pattern) => pattern.exec(node.output)?.[1];
  const pushUrl = printed(/^export FLOTILLA_PUSH_URL=(.*)/m);
  const push = async (call, body) => {
    const request = { method: "POST", body: JSON.stringify(body) };
    return (await fetch(`${pushUrl}/v1/${call}`, request)).json();
  };
  const workersUrl = printed(/^export FLOTILLA_URL=(.*)/m);
  return Object.assign(node, {
    url: printed(/Clients {3}(\S+)/),
    password: printed(/password (\w+)/),
    workersUrl,
    pushUrl,
    push,
  });
}

const refusal = (t, url, auth) => connect(t, url, { auth }).then(assert.fail, (error) => error);

test("a worker serves clients with and without a token, and push reaches them", async (t) => {
  const node = await dev(t, folder());
  const io = await serve(t, {}, { node });
  const { token } = await node.push("token", { sub: "7" });
  for (const name of ["/", "/shop"]) {
    const [, guest] = await pair(t, io.of(name), node.url + name);
    const [client, user] = await pair(t, io.of(name), node.url + name, { auth: { token } });
    assert.deepEqual([guest.session, user.session], [undefined, { user: "7" }]);
    const paid = next(client, "paid");
    await node.push("emit", { to: { namespace: name, session: { user: "7" } }, event: "paid", args: [81] });
    assert.equal(await paid, 81);
  }
  await until("a member", async () => (await node.push("members", { to: { rooms: ["user:7"] } })).total === 1);
});

test("the printed start commands make workers", async (t) => {
  const cwd = folder();
  const node = await dev(t, cwd);
  await prints(node, /^ +Python +.*\n/m);
  symlinkSync(path("node_modules"), join(cwd, "node_modules"));
  writeFileSync(join(cwd, "server.js"), 'new (require("socket.io").Server)().listen(0);');
  writeFileSync(join(cwd, "package.json"), "{}");
  const python = 'socketio.ASGIApp(socketio.AsyncServer(async_mode="asgi"))';
  writeFileSync(join(cwd, "main.py"), `import socketio\napp = ${python}\n`);
  for (const [, command] of [/^ +Node.js +(.*)/m, /^ +Python +(.*)/m].map((row) => row.exec(node.output))) {
    const env = { FLOTILLA_URL: node.workersUrl, UVICORN_PORT: "0", FLOTILLA_PROGRAM: "both" };
    launch(t, ["sh", "-c", `cd "$0" && ${command}`, cwd], env);
  }
  await prints(node, /(worker has connected[^]*){2}/);
});

test("the node warns when its admin UI hides a namespace of a worker", async (t) => {
  const [node, plain] = await Promise.all([dev(t, folder()), dev(t, folder(), "--apps", "gateway")]);
  await rawWorker(t, {}, node, { name: "other", namespaces: ["/", "/administration"] });
  await rawWorker(t, {}, node, { name: "early", namespaces: ["/", "/admin"] });
  await prints(node, /WARN.*admin UI hides.*--apps gateway.*"early"/);
  (await serve(t, {}, { node, flotilla: { name: "late" } })).of("/admin");
  await prints(node, /WARN.*admin UI hides.*"late"/);
  assert.equal(node.output.match(/admin UI hides/g).length, 2);

  const io = await serve(t, {}, { node: plain });
  await pair(t, io.of("/admin"), `${plain.url}/admin`);
  assert.doesNotMatch(plain.output, /admin UI hides/);
});

test("a socket without a token has no user, also beside one with a token on its connection", async (t) => {
  const node = await dev(t, folder());
  const io = await serve(t, {}, { node });
  const [client] = await pair(t, io, node.url, { auth: await node.push("token", { sub: "7" }) });
  const arrived = next(io.of("/shop"), "connection");
  const guest = client.io.socket("/shop");
  t.after(() => guest.close());
  assert.equal((await arrived).session, undefined);
});

test("a wrong token is refused, and the client, the log and token check say why", async (t) => {
  const cwd = folder();
  const node = await dev(t, cwd);
  await serve(t, {}, { node });
  const { token } = await node.push("token", { sub: "7" });
  const forged = `${token.slice(0, token.lastIndexOf("."))}.${"A".repeat(43)}`;
  for (const name of ["/", "/shop"]) {
    const { message, data } = await refusal(t, node.url + name, { token: forged });
    assert.deepEqual(data, { code: "BadToken" });
    assert.match(message, /signature.*--no-tokens/);
    const line = new RegExp(`client refused.* namespace="?${name}"? .*signature`);
    await node.until("the refusal in the log", () => line.test(node.output));
  }
  assert.match((await run(cwd, ["token", "check", forged])).output, /BadToken.*signature/);
  assert.match((await run(cwd, ["token", "check", token])).output, /user: +"7"/);
});

test("with --no-tokens, the application checks its own", async (t) => {
  const node = await dev(t, folder(), "--no-tokens");
  const io = await serve(t, {}, { node });
  const [, socket] = await pair(t, io, node.url, { auth: { token: "its own" } });
  assert.equal(socket.handshake.auth.token, "its own");
});

test("with --no-workers, clients need a token, which outlasts a restart", async (t) => {
  const cwd = folder();
  const first = await dev(t, cwd, "--no-workers");
  assert.equal(first.workersUrl, undefined);
  assert.equal((await first.push("members", { to: { rooms: ["user:7"] } })).total, 0);
  assert.deepEqual((await refusal(t, first.url, {})).data, { code: "NoToken" });
  const { token } = await first.push("token", { sub: "7", may_join: ["news"] });
  await connect(t, first.url, { auth: { token } });
  assert.equal(await first.stop("SIGINT"), 0, first.output);
  const second = await dev(t, cwd, "--no-workers");
  assert.equal(await ask(await connect(t, second.url, { auth: { token } }), "join", "news"), undefined);
  assert.doesNotMatch(first.output + second.output, /WARN(?!.*admin UI's files are missing)/);
});

test("the admin UI takes the printed password, and the secrets are new in each folder and private", async (t) => {
  const folders = [folder(), folder()];
  const [node, other] = await Promise.all(folders.map((cwd) => dev(t, cwd)));
  await connect(t, `${node.url}/admin`, { auth: { username: "admin", password: node.password } });
  await refusal(t, `${node.url}/admin`, { username: "admin", password: other.password });
  const secrets = folders.map((cwd) => join(cwd, ".flotilla/secrets/token-secret"));
  assert.notEqual(...secrets.map((file) => readFileSync(file, "utf8")));
  assert.equal(statSync(secrets[0]).mode & 0o777, 0o600);
  assert.equal(readFileSync(join(folders[0], ".flotilla/.gitignore"), "utf8"), "*\n");
});

test("a file overrides the presets, and its secrets are not printed", async (t) => {
  const cwd = folder();
  const secret = "a-secret-of-the-developer-0123456789";
  writeFileSync(
    join(cwd, "my.toml"),
    `auth = { namespaces = ["/"], secrets = ["${secret}"] }\nadmin_ui.password = "${secret}"`,
  );
  const node = await dev(t, cwd, "--config", "my.toml");
  assert.deepEqual((await refusal(t, node.url, {})).data, { code: "NoToken" });
  const { token } = await node.push("token", { sub: "7" });
  assert.equal((await run(cwd, ["token", "check", "--config", "my.toml", token])).code, 0);
  assert.equal((await run(cwd, ["token", "check", token])).code, 1);
  assert.ok(!node.output.includes(secret), node.output);
});

test("apps of the developer stay, unless they contradict --no-workers", async (t) => {
  const cwd = folder();
  assert.equal((await dev(t, cwd, "--no-workers", "--apps", "push")).password, undefined);
  const { code, output } = await run(cwd, ["dev", "--no-workers", "--apps", "gateway"]);
  assert.ok(code === 2 && output.includes("must include push for --no-workers"), output);
});

test("token check finds the secret beside a file that only names namespaces", async (t) => {
  const cwd = folder();
  writeFileSync(join(cwd, "my.toml"), 'data_dir = "."\nauth.namespaces = ["/"]');
  const { token } = await (await dev(t, cwd, "--config", "my.toml")).push("token", { sub: "7" });
  assert.equal((await run(cwd, ["token", "check", "--config", "my.toml", token])).code, 0);
  assert.equal(readFileSync(join(cwd, "secrets/.gitignore"), "utf8"), "*\n");
});

test("no port is opened beyond loopback, and no cluster is joined", async () => {
  const cwd = folder();
  const wrong = ["listen", "admin", "gateway", "push", "cluster"].map((section) => [`${section}.address`, "0.0.0.0:0"]);
  for (const [key, value] of [...wrong, ["cluster.seeds", "127.0.0.1:1"]]) {
    const { code, output } = await run(cwd, ["dev", "--check-config", "--set", `${key}=${value}`]);
    assert.ok(code === 2 && output.includes(`${key}: must be`) && output.includes("development node"), output);
  }
  const { code, output } = await run(cwd, ["dev"], { FLOTILLA_ADMIN__ADDRESS: "0.0.0.0:0" });
  assert.ok(code === 2 && output.includes("FLOTILLA_ADMIN__ADDRESS"), output);
});

/** The newest pid that the command has printed for each node. */
const pidsOf = ({ output }) =>
  Object.fromEntries([...output.matchAll(/(n\d)[ a-z]*: kill -9 (\d+)/g)].map(([, name, pid]) => [name, Number(pid)]));

/** A process whose parent has died may stay a zombie, in a container without an init. */
function isRunning(pid) {
  try {
    return !/\) Z /.test(readFileSync(`/proc/${pid}/stat`, "utf8"));
  } catch {
    return false;
  }
}

test("with --nodes, clients miss no emit when a node is killed, and that node starts again", async (t) => {
  const cwd = folder();
  writeFileSync(join(cwd, "a.toml"), '[recovery]\nskip_middlewares = false\n[raft]\ndurability = "os"');
  writeFileSync(join(cwd, "b.toml"), 'engine.ping_interval = "24s"');
  const cluster = await dev(t, cwd, "--nodes", "3", "--config", "a.toml", "--config", "b.toml");
  const { admin } = JSON.parse(readFileSync(join(cwd, ".flotilla/addresses.json"), "utf8"));
  const status = async () => JSON.parse((await run(cwd, ["status", "--json", "--admin", admin])).output);
  const io = await serve(t, {}, { node: cluster });
  io.use((socket, proceed) => (socket.join("numbers"), proceed()));
  // A client reconnects if its node does not know a worker yet, and the next node then gets it.
  // The status has a node's admin port only if that node has responded.
  const members = await until("a report of each node", async () => {
    const { members } = await status();
    return members.length === 3 && members.every(({ admin_port }) => admin_port) && members;
  });
  for (const { admin_port } of members) {
    const metric = (name) => metricOf({ addresses: { admin: `127.0.0.1:${admin_port}` } }, name);
    const known = async () => (await metric("flotilla_workers")) + (await metric("flotilla_remote_workers"));
    await until("the worker at each node", known);
  }
  const heard = [];
  for (let count = 0; count < 3; count++) {
    const client = await connect(t, cluster.url, { transports: ["websocket"], reconnection: true });
    assert.equal(client.io.engine._pingInterval, 24_000, "the nodes read both files");
    const numbers = [];
    heard.push(numbers);
    client.on("number", (number) => numbers.push(number));
  }
  await until("a client at each node", async () => (await status()).members.every(({ sockets }) => sockets === 1));

  const before = pidsOf(cluster);
  process.kill(before.n1, "SIGKILL");
  let sent = 0;
  const emit = async () => {
    const request = { method: "POST", headers: { "idempotency-key": `number-${sent}` } };
    const body = JSON.stringify({ to: { rooms: ["numbers"] }, event: "number", args: [sent] });
    const response = await fetch(`${cluster.pushUrl}/v1/emit`, { ...request, body }).catch(() => {});
    const text = await response?.text().catch(() => {});
    assert.notEqual(response?.status, 400, text);
    if (response?.ok) sent++;
  };
  await cluster.until("the restart", () => emit().then(() => pidsOf(cluster).n1 !== before.n1));
  await until("all emits", () => heard.every((numbers) => numbers.length >= sent));
  assert.ok(sent > 0);
  for (const numbers of heard) assert.deepEqual(numbers, [...Array(sent).keys()]);
  await until("all sockets at the worker", () => io.of("/").sockets.size === 3);
  await until("a healthy cluster", async () => (await status()).problems.length === 0);

  const pids = Object.values(pidsOf(cluster));
  assert.equal(await cluster.stop("SIGINT"), 0, cluster.output);
  assert.deepEqual(pids.filter(isRunning), []);
});

test("the greeting comes first, with the metrics, and the project's settings are read", async (t) => {
  const cwd = folder();
  mkdirSync(join(cwd, "flotilla"));
  writeFileSync(join(cwd, "flotilla/settings.toml"), 'log.filter = "info"');
  writeFileSync(join(cwd, "other.toml"), "");
  for (const flags of [[], ["--nodes", "1"], ["--nodes", "3", "--config", "other.toml"]]) {
    const node = await dev(t, cwd, ...flags);
    // A filter of the developer shows the whole start.
    assert.equal(node.output.includes("node is up"), !flags.includes("--config"), node.output);
    assert.match(await (await fetch(/Metrics +(\S+)/.exec(node.output)[1])).text(), /^flotilla_connections /m);
    const page = await fetch(/Status +(\S+)/.exec(node.output)[1], { headers: { accept: "text/html" } });
    assert.match(await page.text(), /<title>Flotilla</);
    await node.stop("SIGINT");
  }
});

test("the nodes end with a killed command, and its folder then serves another number of nodes", async (t) => {
  const cwd = folder();
  const first = await dev(t, cwd, "--nodes", "2", "--no-workers");
  const beside = await run(cwd, ["dev", "--nodes", "3"]);
  assert.ok(beside.code === 1 && beside.output.includes("another cluster uses"), beside.output);
  const pids = Object.values(pidsOf(first));
  assert.equal(pids.filter(isRunning).length, 2);
  await first.stop("SIGKILL");
  await until("the end of the nodes", () => !pids.some(isRunning));
  const second = await dev(t, cwd, "--nodes", "1", "--no-workers");
  await connect(t, second.url, { auth: await second.push("token", { sub: "7" }) });
});

test("--nodes names a wrong count, a port in use, and a node that cannot start", async (t) => {
  const server = createServer().listen(0, "127.0.0.1");
  t.after(() => server.close());
  await once(server, "listening");
  const cwd = folder();
  for (const [flags, expected, cause] of [
    [["10.0.0.1,10.0.0.2"], 2, /must be a number from 1 to 9/],
    [["3", "--listen", `127.0.0.1:${server.address().port}`], 1, /cannot listen on .*listen.address/],
    [["3", "--set", "socketio.client_dir=."], 1, /n\d \| .*client bundle[^]*n\d has exited .* before it was ready/],
  ]) {
    const { code, output } = await run(cwd, ["dev", "--nodes", ...flags]);
    assert.ok(code === expected && cause.test(output), output);
  }
});
