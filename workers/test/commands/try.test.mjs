// The command `flotilla try`, with real applications, terminals and signals.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { after, describe, test } from "node:test";
import { prints } from "../lib/advice.mjs";
import { ask, connect, next, open } from "../lib/clients.mjs";
import { FLOTILLA, PATIENT, Process, leanPython, path, until, within } from "../lib/cluster.mjs";
import { reservedPort } from "../lib/ports.mjs";
import { PYTHON_SERVICE, countNodes, javaScriptService } from "../lib/tested-service.mjs";
import { signToken } from "../lib/tokens.mjs";

const variableOf = (/** @type {string} */ key) => `FLOTILLA_${key.toUpperCase().replace(".", "__")}`;
const ANY_PORTS = ["listen", "admin", "gateway", "push"].map((name) => [`${name}.address`, "127.0.0.1:0"]);
const SETTINGS = Object.fromEntries(
  [...Object.entries(PATIENT), ...ANY_PORTS].map(([key, value]) => [variableOf(key), value]),
);
const WITH_PYTHON = {
  PATH: `${path(".venv/bin")}:${process.env.PATH}`,
  PYTHONPATH: path("python"),
  PYTHONUNBUFFERED: "1",
  ...leanPython(),
};
/** Runs its arguments in a new terminal, and copies input and output. */
const IN_TERMINAL = [
  path(".venv/bin/python"),
  "-c",
  "import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))",
];
const CTRL_C = "\x03";
const RUNS = /now runs on Flotilla[^]*Try it[^]*\n/;

const SERVER = `
const http = require("node:http").createServer((_, response) => response.end("own page"));
const io = new (require("socket.io").Server)(http);
io.on("connection", (socket) => {
  socket.on("token", (ack) => ack(socket.handshake.auth.token));
  socket.on("pid", (ack) => ack(process.pid));
  socket.on("exit", (code) => process.exit(code));
});
io.of("/admin").on("connection", (socket) => socket.on("who", (ack) => ack("the application")));
http.listen(process.env.PORT ?? 0, "127.0.0.1", () => console.log("own port", http.address().port));
`;

/** Asks the cluster during its shutdown. A second signal would skip that. */
const CAREFUL_SERVER = `${SERVER}
let isStopping = false;
for (const signal of ["SIGINT", "SIGTERM"]) {
  process.on(signal, async () => {
    if (isStopping) process.exit(99);
    isStopping = true;
    await require("node:timers/promises").setTimeout(800);
    const { status } = await fetch(process.env.FLOTILLA_PUSH_URL + "/v1/sockets", { method: "POST", body: '{"to":{"all":true}}' });
    console.log("stopped by", signal, "and the cluster responds:", String(status < 500));
    process.exit(7);
  });
}
`;

const PYTHON_SERVER = `
import os
import socketio
import uvicorn

sio = socketio.AsyncServer(async_mode="asgi")
app = socketio.ASGIApp(sio)
sio.on("pid", lambda sid: os.getpid())

if __name__ == "__main__":
    uvicorn.run(app, port=0)
`;

// Removed after all tests, because a node writes into its folder until the last hook of its test.
const ROOT = fs.realpathSync(fs.mkdtempSync(join(tmpdir(), "flotilla try ")));
after(() => fs.rmSync(ROOT, { recursive: true }));

/** @param {Record<string, string>} files */
function project(files, { hasPackage = true } = {}) {
  const folder = fs.mkdtempSync(join(ROOT, "project-"));
  if (hasPackage) fs.symlinkSync(path("node_modules"), join(folder, "node_modules"));
  for (const [name, text] of Object.entries(files)) {
    fs.mkdirSync(dirname(join(folder, name)), { recursive: true });
    fs.writeFileSync(join(folder, name), text);
  }
  return folder;
}

/** The ids of all processes that work in this folder. @param {string} folder */
function processesIn(folder) {
  const worksThere = (/** @type {string} */ pid) => {
    try {
      return fs.readlinkSync(`/proc/${pid}/cwd`) === folder;
    } catch {
      return false; // The process has ended, or belongs to another user.
    }
  };
  return fs.readdirSync("/proc").filter((pid) => /^\d+$/.test(pid) && worksThere(pid));
}

class Trial extends Process {
  /** @param {string} folder @param {string[]} words @param {Record<string, string | undefined>} [env] */
  constructor(folder, [command, ...args], env) {
    super(command, args, { ...SETTINGS, ...env }, { cwd: folder, stdio: "pipe", detached: true });
    this.folder = folder;
  }

  /** @param {RegExp} pattern */
  printed(pattern) {
    return pattern.exec(this.output)?.[1];
  }

  /** Resolves to the printed address for clients. */
  async url() {
    await prints(this, RUNS);
    return this.printed(/Clients .* (http\S+)/);
  }

  /** Resolves to the exit code, after the end of each process that the command has started. */
  async end() {
    const code = await within("the end of try", this.ended, () => this.output);
    const left = () => processesIn(this.folder);
    await until("the end of all processes", () => left().length === 0, left);
    return code;
  }
}

/**
 * @param {import("node:test").TestContext} t
 * @param {string} folder
 * @param {string[]} command
 * @param {{ env?: Record<string, string | undefined>, program?: string[] }} [options]
 */
function start(t, folder, command, { env, program = [FLOTILLA] } = {}) {
  // A reloader can start a process between the search and its own end.
  const killAll = () => {
    const pids = processesIn(folder);
    for (const pid of pids) {
      try {
        process.kill(Number(pid), "SIGKILL");
      } catch {
        // It has ended with its parent.
      }
    }
    return pids.length === 0;
  };
  t.after(() => until("the end of all processes", killAll));
  return new Trial(folder, [...program, "try", ...command], env);
}

/** The command `flotilla` of the npm package, with the program under test. */
function npmLauncher() {
  const name = `@flotilla/node-${process.platform}-${process.arch}`;
  const files = {
    "flotilla.js": fs.readFileSync(path("../deploy/npm/flotilla.js"), "utf8"),
    "package.json": JSON.stringify({ name: "@flotilla/node", version: "1", optionalDependencies: { [name]: "1" } }),
    [`node_modules/${name}/package.json`]: '{ "version": "1" }',
  };
  const folder = project(files, { hasPackage: false });
  fs.symlinkSync(FLOTILLA, join(folder, "node_modules", name, "flotilla"));
  return [process.execPath, join(folder, "flotilla.js")];
}

describe("an application on the cluster", { concurrency: 2 }, () => {
  test("gets its Node.js options at the nodes, and a block for production that is not saved", async (t) => {
    const options = '{ path: "/live", maxHttpBufferSize: 1e7, pingTimeout: 60000, connectionStateRecovery: {} }';
    const upload = 'io.on("connection", (socket) => socket.on("upload", (text, ack) => ack(text.length)));';
    const folder = project({ "server.js": SERVER.replace("(http);", `(http, ${options});`) + upload });
    const trial = start(t, folder, ["node", "server.js"]);
    for (const url of [await trial.url(), `http://127.0.0.1:${trial.printed(/own port (\d+)/)}`])
      assert.equal(await ask(await connect(t, url, { path: "/live" }), "upload", "x".repeat(2e6)), 2e6);
    assert.match(trial.output, /path = "\/live"/);
    assert.doesNotMatch(trial.output, /FlotillaWarning|max_payload_bytes/);
    assert.doesNotMatch(fs.readFileSync(join(folder, "flotilla/settings.toml"), "utf8"), /^path = "\/live"/m);
  });

  test("gets its Python options and its path at the nodes", async (t) => {
    const server = PYTHON_SERVER.replace(
      '"asgi"',
      '"asgi", max_http_buffer_size=10**7, cors_allowed_origins="*"',
    ).replace("ASGIApp(sio)", 'ASGIApp(sio, socketio_path="live")\nsio.on("upload", lambda sid, text: len(text))');
    const trial = start(t, project({ "main.py": server }), ["python", "main.py"], { env: WITH_PYTHON });
    const client = await connect(t, await trial.url(), { path: "/live" });
    assert.equal(await ask(client, "upload", "x".repeat(2e6)), 2e6);
    assert.match(trial.output, /path = "\/live"/);
    assert.doesNotMatch(trial.output, /no link|need these settings|max_payload_bytes/);
  });

  test("keeps its port, tokens and /admin, survives the printed kill, and gives its exit code", async (t) => {
    const folder = project({ "server.js": SERVER, "package.json": '{ "scripts": { "start": "node server.js" } }' });
    const trial = start(t, folder, ["npm", "start"], { env: { FLOTILLA_CLUSTER__LEASE: "4s" } });
    const url = await trial.url();
    const ownUrl = `http://127.0.0.1:${trial.printed(/own port (\d+)/)}`;
    assert.equal(await (await fetch(ownUrl)).text(), "own page");
    const clients = [];
    for (const each of [url, ownUrl]) {
      clients.push(await connect(t, each, { auth: { token: "its own" }, reconnection: true }));
      assert.equal(await ask(clients.at(-1), "token"), "its own");
      assert.equal(await ask(await connect(t, `${each}/admin`), "who"), "the application");
    }
    const { members, workers } = await (await fetch(`${trial.printed(/Status +(\S+)/)}status`)).json();
    assert.deepEqual([members.length, workers.length], [3, 1]);
    assert.doesNotMatch(trial.output, / INFO /);

    const returns = clients.map((client) => next(client, "connect"));
    process.kill(Number(trial.printed(/Try it +kill -9 (\d+)/)), "SIGKILL");
    await Promise.all(returns);
    await prints(trial, new RegExp(`${workers[0].node} is ready again`));
    clients[0].emit("exit", 42);
    assert.equal(await trial.end(), 42);

    const other = project({});
    execFileSync(FLOTILLA, ["init", "--no-recovery"], { cwd: other });
    const read = (/** @type {string} */ name) => [folder, other].map((it) => fs.readFileSync(join(it, name), "utf8"));
    for (const name of ["flotilla/settings.toml", "flotilla/init.json"]) assert.equal(...read(name));
  });

  test("has the project's settings, and its pages at the port for clients", async (t) => {
    const settings = '[auth]\nnamespaces = ["*"]\n';
    const folder = project({ "server.js": SERVER, "flotilla/settings.toml": settings });
    const port = await reservedPort(t);
    const push = `127.0.0.1:${await reservedPort(t)}`;
    const trial = start(t, folder, ["node", "server.js"], { env: { PORT: `${port}`, FLOTILLA_PUSH__ADDRESS: push } });
    const nodesUrl = await trial.url();
    const secretFile = trial.printed(/Tokens .* in (\S+)/);
    const token = signToken(fs.readFileSync(join(folder, secretFile), "utf8"), { sub: "7" });
    for (const url of [nodesUrl, `http://127.0.0.1:${port}`]) {
      assert.equal(await (await fetch(`${url}/socket.iota`)).text(), "own page");
      await connect(t, url, { auth: { token } });
      await assert.rejects(connect(t, url), ({ data }) => data.code === "NoToken");
    }
    assert.equal(trial.printed(/Jobs +(.*)/), `export FLOTILLA_PUSH_URL=http://${push}`);
    const members = await fetch(`http://${push}/v1/members`, {
      method: "POST",
      body: JSON.stringify({ to: { rooms: ["user:7"] } }),
    });
    assert.match(await members.text(), /presence\.rooms/, "production has no presence with these settings");
    assert.equal(fs.readFileSync(join(folder, "flotilla/settings.toml"), "utf8"), settings);
    assert.doesNotMatch(trial.output, /Wrote/);
  });

  for (const [file, text, command, env] of [
    ["server.js", SERVER, "node --watch server.js", {}],
    ["main.py", PYTHON_SERVER, "uvicorn main:app --port 0 --reload", WITH_PYTHON],
  ]) {
    test(`reloads under ${command}`, async (t) => {
      const folder = project({ [file]: text });
      const trial = start(t, folder, command.split(" "), { env });
      const client = open(t, await trial.url(), { reconnection: true });
      const first = await ask(client, "pid");
      const returned = next(client, "connect");
      // A reloader misses a change that comes before its first look at the file.
      const saves = setInterval(() => fs.appendFileSync(join(folder, file), "\n"), 1000);
      await next(client, "disconnect").finally(() => clearInterval(saves));
      await returned;
      assert.notEqual(await ask(client, "pid"), first);
      process.kill(-trial.pid, "SIGINT");
      await trial.end();
      assert.equal(trial.output.match(/now runs on/g).length, 1);
      assert.doesNotMatch(trial.output, /has NOT run/);
    });
  }

  test("keeps its connections at a seamless reload, and the other commands find it", async (t) => {
    const folder = project({ "server.js": SERVER });
    const trial = start(t, folder, ["node", "--watch", "server.js"], { env: { FLOTILLA_HANDOVER: "seamless" } });
    const url = await trial.url();
    assert.equal(trial.printed(/Program +(.*)/), "server.js");
    const client = await connect(t, url, { transports: ["polling", "websocket"] });
    const first = await ask(client, "pid");
    fs.appendFileSync(join(folder, "server.js"), "\n");
    await until("the next process", async () => (await ask(client, "pid")) !== first);
    assert.equal(await (await fetch(url)).text(), "own page");

    const run = (...args) => execFileSync(FLOTILLA, args, { cwd: folder, env: {}, encoding: "utf8" });
    assert.match(run("status"), /^n3 /m);
    assert.match(run("push", "sockets", '{"to": {"everyone": true}}'), RegExp(client.id));
    assert.match(run("init", "--recovery"), /flotilla try node --watch server\.js$/m);
    const files = fs.readdirSync(join(folder, ".flotilla"), { recursive: true });
    assert.deepEqual(
      files.filter((file) => /n\d/.test(file)),
      [],
    );
  });

  const FROM_FILE = 'require("node:child_process").spawnSync(process.execPath, ["server.js"], { stdio: "inherit" })';
  for (const [how, command, script] of [
    ["a script", "npm start", "NODE_OPTIONS='--require ./setup.js' node server.js"],
    ["--env-file", "node --env-file=.env server.js"],
    ["--env-file in a script", "npm start", "node --env-file=.env --watch server.js"],
    ["a launcher that keeps existing variables", "node launcher.js"],
  ]) {
    test(`has the NODE_OPTIONS of ${how}, in a folder with a backslash`, async (t) => {
      const folder = project({
        "a\\b/server.js": `console.log("options:", process.env.NODE_OPTIONS, isSetUp);${SERVER}`,
        "a\\b/setup.js": "globalThis.isSetUp = true;",
        "a\\b/.env": 'NODE_OPTIONS="--require ./setup.js"\n',
        "a\\b/launcher.js": `process.env.NODE_OPTIONS ??= "--require ./setup.js"; ${FROM_FILE}`,
        "a\\b/package.json": JSON.stringify({ scripts: { start: script } }),
      });
      const trial = start(t, join(folder, "a\\b"), command.split(" "));
      await connect(t, await trial.url());
      assert.match(trial.output, /^options: --require \.\/setup\.js true$/m);
    });
  }

  for (const [how, command, script] of [
    ["the command", "node --config-file=node.config.json server.js"],
    ["a script", "npm start", "node --experimental-default-config-file server.js"],
    ["a child process", "node launcher.js"],
  ]) {
    test(`keeps the preloads in the configuration file of ${how}`, async (t) => {
      const child = '["--experimental-config-file=node.config.json", "server.js"]';
      const folder = project({
        "server.js": `console.log("is set up:", globalThis.isSetUp);${SERVER}`,
        "setup.js": "globalThis.isSetUp = true;",
        "node.config.json": JSON.stringify({ nodeOptions: { require: ["./setup.js"] } }),
        "launcher.js": `require("node:child_process").spawn(process.execPath, ${child}, { stdio: "inherit" })`,
        "package.json": JSON.stringify({ scripts: { start: script } }),
      });
      const trial = start(t, folder, command.split(" "));
      await connect(t, await trial.url());
      assert.match(trial.output, /^is set up: true$/m);
    });
  }

  test("leaves a development tool its own server, and a slow start gets no warning", async (t) => {
    const folder = project({
      "server.js": `setTimeout(() => { ${SERVER} }, 10_000)`,
      "tools/node_modules/browser-sync/index.js": SERVER.replace("(http)", '(http, { path: "/sync" })').replace(
        "own port",
        "tool",
      ),
    });
    const trial = start(t, folder, ["sh", "-c", "node tools/node_modules/browser-sync & exec node server.js"]);
    const pid = await ask(await connect(t, await trial.url()), "pid");
    const ofTool = await connect(t, `http://127.0.0.1:${trial.printed(/tool (\d+)/)}`, { path: "/sync" });
    assert.notEqual(await ask(ofTool, "pid"), pid);
    assert.equal(trial.printed(/Program +(.*)/), "server.js");
    assert.doesNotMatch(trial.output, /NOT on Flotilla|Warning/);
  });

  test("gets no warning of crashes when its reloader kills it", async (t) => {
    const trial = start(t, project({ "server.js": SERVER }), ["sh", "-c", "while :; do node server.js; done"]);
    const client = open(t, await trial.url(), { reconnection: true });
    for (let saves = 0; saves < 3; saves++) {
      process.kill(await ask(client, "pid"), "SIGKILL");
      await next(client, "connect");
    }
    const { warnings } = await (await fetch(`${trial.printed(/Status +(\S+)/)}status`)).json();
    assert.doesNotMatch(warnings.join(), /crashed/);
  });

  test("may give its worker a name that ends with the id of another process", async (t) => {
    const script = `process.env.FLOTILLA_WORKER_NAME = "chat-" + process.ppid;${SERVER}`;
    const trial = start(t, project({ "server.js": script }), ["node", "server.js"]);
    await connect(t, await trial.url());
    assert.doesNotMatch(trial.output, /did not start it/);
  });

  test("runs as `python main.py`, in a folder that also has the package for Node.js", async (t) => {
    const folder = project({ "main.py": PYTHON_SERVER, "package.json": "{}" });
    const trial = start(t, folder, ["python", "main.py"], { env: WITH_PYTHON });
    process.kill(await ask(await connect(t, await trial.url()), "pid"), "SIGKILL");
    assert.equal(await trial.end(), 128 + 9);
    assert.equal(JSON.parse(fs.readFileSync(join(folder, "flotilla/init.json"), "utf8")).backend, "python");
  });
});

describe("the tests of an application", () => {
  // This variable would turn an inner `node --test` into a child of the outer one.
  const env = { NODE_TEST_CONTEXT: undefined };

  test("get one node per file with `npm test`, beside a development server", async (t) => {
    const scripts = { test: "node --test --test-concurrency=2" };
    const files = { ...javaScriptService("node:test"), "package.json": JSON.stringify({ scripts }) };
    const folder = project({ ...files, "server.js": SERVER });
    const development = start(t, folder, ["node", "server.js"]);
    const url = await development.url();
    const client = await connect(t, url);
    const ofDevelopment = { FLOTILLA_LISTEN__ADDRESS: new URL(url).host, FLOTILLA_URL: url };
    const tests = start(t, folder, ["npm", "test"], { env: { ...env, ...ofDevelopment } });
    assert.equal(await within("the end of the tests", tests.ended, () => tests.output), 0, tests.output);
    assert.equal(countNodes(tests.output), 2);
    assert.match(tests.output, /^Running tests, .*--test=false/m);
    assert.doesNotMatch(tests.output, /Warning|WARN|flotilla: /);
    await ask(client, "pid");
    assert.ok(fs.existsSync(join(folder, ".flotilla/addresses.json")));
  });

  test("can be the example of the manual, which also passes without a node", async (t) => {
    const [, code] = /```js\n(.*?)```/s.exec(fs.readFileSync(path("../docs/guides/testing.md"), "utf8"));
    const cwd = project({ "lobby.test.mjs": code });
    const NODE_OPTIONS = "--require @flotilla/socket.io/register";
    const alone = new Process(process.execPath, ["--test"], { ...env, NODE_OPTIONS }, { cwd });
    for (const tests of [alone, start(t, cwd, ["node", "--test"], { env })]) {
      assert.equal(await within("the end of the tests", tests.ended), 0, tests.output);
      assert.match(tests.output, /pass 1/);
    }
  });

  test("get a node with `pytest`", async (t) => {
    const tests = start(t, project(PYTHON_SERVICE), ["pytest"], { env: WITH_PYTHON });
    assert.equal(await tests.end(), 0, tests.output);
    assert.equal(countNodes(tests.output), 1);
  });

  test("give their exit code, and get a warning if they pass without a node", async (t) => {
    for (const code of [0, 3]) {
      const tests = start(t, project({}), ["--test", "sh", "-c", `exit ${code}`]);
      assert.equal(await tests.end(), code);
      assert.equal(/no test has used Flotilla/.test(tests.output), code === 0);
    }
  });
});

describe("the end", { concurrency: 2 }, () => {
  test("after one Ctrl-C, a server whose launcher has exited gets no second signal", async (t) => {
    // The server starts to save when `try` has called it slow, and then outlasts several of its polls.
    const server = `const save = () => setTimeout(() => console.log("saved") ?? process.exit(), 500);
      process.on("SIGINT", () => process.stdin.on("data", save));
      setInterval(() => {}, 1000);
      console.log("up");`;
    const folder = project({ "server.js": server, "launcher.js": 'require("node:child_process").fork("server.js")' });
    const trial = start(t, folder, ["node", "launcher.js"]);
    await prints(trial, /^up/m);
    process.kill(-trial.pid, "SIGINT");
    await prints(trial, /Ctrl-C kills it/);
    trial.child.stdin.write("go\n");
    await trial.end();
    assert.match(trial.output, /saved/);
  });

  test("after one Ctrl-C, children that are detached or ignore SIGINT get SIGTERM", async (t) => {
    const server = `process.on("SIGTERM", () => console.log("detached child saved") ?? process.exit());
      setInterval(() => {}, 1000);
      console.log("detached child up");`;
    const script = `trap '' INT; trap 'echo deaf child saved; exit' TERM; echo deaf child up; sleep 1000 & wait`;
    const launcher = `const { fork, spawn } = require("node:child_process");
      fork("server.js", { detached: true });
      spawn("sh", ["deaf.sh"], { stdio: "inherit" });`;
    const folder = project({ "server.js": server, "deaf.sh": script, "launcher.js": launcher });
    const trial = start(t, folder, ["node", "launcher.js"]);
    await Promise.all([prints(trial, /detached child up/), prints(trial, /deaf child up/)]);
    process.kill(-trial.pid, "SIGINT");
    await trial.end();
    assert.match(trial.output, /detached child saved/);
    assert.match(trial.output, /deaf child saved/);
    assert.doesNotMatch(trial.output, /killing the application/);
  });

  test("the application reads the terminal, and gets one Ctrl-C while the nodes still run", async (t) => {
    const reader = `require("node:fs").openSync("/dev/tty");
      process.stdin.on("data", (line) => console.log("read", line.toString().trim(), String(process.stdout.isTTY)));`;
    const folder = project({ "server.js": CAREFUL_SERVER + reader });
    const trial = start(t, folder, ["node", "server.js"], { program: [...IN_TERMINAL, ...npmLauncher()] });
    await trial.url();
    trial.child.stdin.write("hello\n");
    await prints(trial, /read hello true/);
    trial.child.stdin.write(CTRL_C);
    assert.equal(await trial.end(), 7, trial.output);
    assert.match(trial.output, /stopped by SIGINT and the cluster responds: true/);
  });

  for (const signal of ["SIGINT", "SIGTERM"]) {
    test(`${signal} for try alone reaches an application behind a shell`, async (t) => {
      const trial = start(t, project({ "server.js": CAREFUL_SERVER }), ["sh", "-c", "node server.js; exit 3"]);
      await trial.url();
      trial.child.kill(signal);
      await trial.end();
      assert.match(trial.output, new RegExp(`stopped by ${signal} and the cluster responds: true`));
    });
  }

  test("a second Ctrl-C kills an application that does not stop", async (t) => {
    const folder = project({
      "idle.js": 'process.on("SIGINT", () => {}); setInterval(() => {}, 1e3); console.log("up")',
    });
    const trial = start(t, folder, ["node", "idle.js"], { program: [...IN_TERMINAL, FLOTILLA] });
    await prints(trial, /^up/m);
    trial.child.stdin.write(CTRL_C);
    await prints(trial, /Ctrl-C kills it/);
    trial.child.stdin.write(CTRL_C);
    assert.equal(await trial.end(), 128 + 9);
    assert.match(trial.output, /has NOT run on Flotilla/);
  });

  for (const [what, signal, program] of [
    ["SIGKILL", "SIGKILL", () => [FLOTILLA]],
    ["SIGHUP", "SIGHUP", () => [FLOTILLA]],
    ["a killed npm launcher", "SIGKILL", npmLauncher],
    ["a closed terminal", "SIGKILL", () => [...IN_TERMINAL, FLOTILLA]],
  ]) {
    test(`nothing is left after ${what}`, async (t) => {
      const script = "(trap '' HUP; sleep 1000 &); env -i sleep 1000 & echo up; wait";
      const trial = start(t, project({}), ["sh", "-c", script], { program: program() });
      await prints(trial, /^up/m);
      assert.ok(processesIn(trial.folder).length >= 7, "try, three nodes, the shell and its two children");
      trial.child.kill(signal);
      assert.notEqual(await trial.end(), 0);
    });
  }
});

describe("a failed trial", { concurrency: 2 }, () => {
  test("without a worker, try says so, does not count a stranger, and the advised line helps", async (t) => {
    const folder = project({ "server.js": SERVER });
    // Like Bun and pm2's daemon, this launcher ignores NODE_OPTIONS.
    const command = ["sh", "-c", `echo "url $FLOTILLA_URL"; NODE_OPTIONS= exec "${process.execPath}" server.js`];
    const plain = start(t, folder, command);
    await prints(plain, /own port/);
    const env = { FLOTILLA_URL: plain.printed(/^url (ws\S+)/m) };
    const stranger = new Process(process.execPath, ["-r", path("node/register.js"), "server.js"], env, { cwd: folder });
    await prints(plain, new RegExp(`process ${stranger.pid} is a worker`));
    await prints(plain, /NOT on Flotilla[^]*require\(.*\);/);
    await stranger.stop("SIGKILL");
    plain.child.kill("SIGTERM");
    assert.equal(await plain.end(), 128 + 15);
    assert.doesNotMatch(plain.output, /now runs on/);

    fs.writeFileSync(join(folder, "server.js"), plain.printed(/(require\(.*\);)/) + SERVER);
    await connect(t, await start(t, folder, command).url());
  });

  for (const [when, script, verdict] of [
    ["before", "setInterval(() => {}, 1000);", /has NOT run on Flotilla/],
    ["after", SERVER, /is still their worker/],
  ]) {
    test(`a launcher that detaches ${when} a worker connects gets advice, and its server is stopped`, async (t) => {
      const launcher = `const options = { detached: true, stdio: "ignore" };
        require("node:child_process").spawn(process.execPath, ["server.js"], options).unref();
        process.stdin.resume();`;
      const trial = start(t, project({ "launcher.js": launcher, "server.js": script }), ["node", "launcher.js"]);
      if (when === "after") await trial.url();
      trial.child.stdin.end();
      assert.equal(await trial.end(), 0);
      assert.match(trial.output, verdict);
      assert.match(trial.output, /launcher that detaches[^]*flotilla try node server.js/);
    });
  }

  test("a new daemon of pm2 gets no signal at which it would overwrite its saved list", async (t) => {
    const daemon = `process.title = "PM2 v6: God Daemon";
      process.on("SIGTERM", () => require("node:fs").writeFileSync("dump", ""));
      setInterval(() => {}, 1000);
      process.send("ready");`;
    const launcher = `const options = { detached: true, stdio: "ignore", execArgv: [] };
      require("node:child_process").fork("daemon.js", options).on("message", () => process.exit());`;
    const trial = start(t, project({ "launcher.js": launcher, "daemon.js": daemon }), ["node", "launcher.js"]);
    assert.equal(await trial.end(), 0);
    assert.ok(!fs.existsSync(join(trial.folder, "dump")));
  });

  test("arguments, input and the exit code belong to the application", async (t) => {
    const script = 'read -r line; printf "%s|" "$line" "$@"; exit 5';
    const trial = start(t, project({ "run.sh": script }), ["sh", "run.sh", "--help", "-h", "--", "--config", "a b"]);
    trial.child.stdin.end("input\n");
    assert.equal(await trial.end(), 5);
    assert.match(trial.output, /input\|--help\|-h\|--\|--config\|a b\|[^]*has NOT run on Flotilla/);
  });

  test("an occupied port gets the line that moves it", async (t) => {
    const server = createServer().listen(0, "127.0.0.1");
    t.after(() => server.close());
    await once(server, "listening");
    const { port } = server.address();
    const folder = project({});
    for (const section of ["LISTEN", "ADMIN", "GATEWAY", "PUSH"]) {
      const name = `FLOTILLA_${section}__ADDRESS`;
      const trial = start(t, folder, ["echo", "started"], { env: { [name]: `127.0.0.1:${port}` } });
      assert.equal(await trial.end(), 1);
      assert.match(trial.output, new RegExp(`port ${port} is in use[^]*export ${name}=127.0.0.1:(?!${port})\\d+`));
      assert.doesNotMatch(trial.output, /started/);
    }
  });

  test("a missing package or a wrong command gets advice, and writes nothing", async (t) => {
    const bare = project({ "main.py": "" }, { hasPackage: false });
    const installed = project({ "server.js": SERVER });
    for (const [folder, command, code, advice] of [
      [bare, [], 2, /Usage: flotilla try .*<COMMAND>/],
      [bare, ["npm", "start"], 1, /@flotilla\/socket.io is not installed[^]*make try/],
      [bare, ["uvicorn", "main:app"], 1, /flotilla-worker is not installed[^]*uv run flotilla try/],
      [installed, ["no-such-command"], 1, /cannot find the command `no-such-command`/],
      [installed, ["node server.js"], 1, /Leave out the quotes/],
      [installed, ["PORT=1", "node", "server.js"], 1, /Put environment variables before/],
      [installed, ["server.js"], 1, /Put `node` before it/],
    ]) {
      const trial = start(t, folder, command, { env: { PYTHONPATH: undefined } });
      assert.equal(await trial.end(), code, trial.output);
      assert.match(trial.output, advice);
      assert.ok(!fs.existsSync(join(folder, "flotilla")));
    }
  });
});
