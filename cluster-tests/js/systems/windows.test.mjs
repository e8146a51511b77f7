// The packed node and the packed workers for Windows, under Wine.

import assert from "node:assert/strict";
import { cpSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { stripVTControlCharacters } from "node:util";
import { ask, next, open } from "../../../workers/test/lib/clients.mjs";
import { Process, argumentsOf, within } from "../../../workers/test/lib/cluster.mjs";
import { untilConnected } from "../../../workers/test/lib/connect.mjs";
import { BUILT, OFFLINE, PATIENCE, PIP, ROOT, RUNTIMES, SLOW } from "./packed.mjs";
import { printed, project, shell, survivesKill, unpack } from "./packed.mjs";

const WINE = { WINEPREFIX: join(RUNTIMES, "wine"), WINEDEBUG: "-all" };
const WINDOWS = join(RUNTIMES, "windows");
const NODE = `${WINDOWS}/node.exe`;
const PYTHON = "venv/Scripts/python.exe";
const WORKERS = {
  "Node.js": `${NODE} worker/app.cjs`,
  flotilla_worker: `${PYTHON} worker/plain.py`,
  uvicorn: `${PYTHON} -m flotilla_socketio uvicorn unchanged:app --app-dir worker --port 0`,
};
const cwd = project();

// Wine's services start with the first program, and keep its pipes open. So that program is an idle shell.
const idleShell = new Process("wine", ["cmd"], WINE, { stdio: "pipe" });
before(() => idleShell.until("a prompt", () => idleShell.output.includes(">"), PATIENCE));
after(() => idleShell.stop("SIGKILL"));

/** A program of Windows in a terminal, which Ctrl-C needs. */
class Console extends Process {
  constructor(t, command, env) {
    const args = ["--quiet", "--return", "--command", `stty cols 400 rows 900 && exec wine ${command}`, "/dev/null"];
    super("script", args, { ...WINE, ...OFFLINE, SHELL: "/bin/sh", ...env }, { cwd, stdio: "pipe" });
    t.after(() => this.stop("SIGKILL"));
  }

  /** Wine moves the cursor in place of spaces. */
  get screen() {
    return stripVTControlCharacters(this.output.replace(/\p{Cc}\[\d*C/gu, " "));
  }

  shows(pattern) {
    return this.until(pattern, () => pattern.exec(this.screen) ?? setTimeout(100), PATIENCE);
  }

  pressCtrlC() {
    this.child.stdin.write("\x03");
  }

  async succeeds() {
    assert.equal(await within("the end", this.ended, () => this.screen.slice(-400), PATIENCE), 0, this.screen);
    assert.doesNotMatch(this.screen, /Traceback/);
  }
}

async function startDev(t, command) {
  const ports = ["listen", "admin", "gateway", "push"].map((name) => [`${name}.address`, "127.0.0.1:0"]);
  const dev = new Console(t, `${command} ${argumentsOf({ ...SLOW, ...Object.fromEntries(ports) }).join(" ")}`);
  await dev.shows(/\$env:FLOTILLA_URL="ws:/);
  dev.addresses = JSON.parse(readFileSync(join(cwd, ".flotilla/addresses.json"), "utf8"));
  return dev;
}

test("the tests of the storage pass", (t) => {
  const output = shell(cwd, `wine ${BUILT}/programs/x86_64-pc-windows-gnu/tests.exe storage:: system::`, WINE);
  t.diagnostic(output.match(/test result: ok\. [1-9].*/)[0]);
});

test("the program of the archive survives a kill, and recovers a cluster from one node", async (t) => {
  const command = `env WINEPREFIX=${WINE.WINEPREFIX} WINEDEBUG=-all wine ${unpack("windows-x86_64")}/flotilla.exe`;
  const { settings } = await survivesKill(t, command);
  shell(settings.data_dir, `${command} recover --data-dir . && test -d before-recovery/log`);
});

test("the packages install with npm and pip of Windows", async (t) => {
  cpSync(new URL("apps", import.meta.url), join(cwd, "worker"), { recursive: true });
  // Linux downloads the dependencies of the workers, because Wine lacks this machine's network settings.
  shell(
    cwd,
    `npm install --prefix worker --prefer-offline --no-audit socket.io@4.8 "$PWD"/flotilla-socket.io-*.tgz
    ${PIP} download --dest wheels --platform win_amd64 --python-version 3.11 --only-binary :all: \
      --constraint ${ROOT}/workers/requirements.txt "$(echo ./flotilla_worker-*.whl)[uvicorn]" colorama`,
  );
  for (const command of [
    `${NODE} ${WINDOWS}/node_modules/npm/bin/npm-cli.js ${printed("npm")}`,
    `${WINDOWS}/python.exe -m venv venv`,
    `${PYTHON} -m pip ${printed("pip")}`,
    `${PYTHON} -m pip install --no-index --no-compile --find-links wheels 'flotilla-worker[uvicorn]'`,
  ]) {
    await new Console(t, command).succeeds();
  }
});

test("the command from npm runs a node without warnings, which drains at Ctrl-C", async (t) => {
  const flotilla = `${NODE} node_modules/@flotilla/node/flotilla.js`;
  await new Console(t, `${flotilla} init`).succeeds();
  const dev = await startDev(t, `${flotilla} dev --config flotilla/settings.toml`);
  dev.pressCtrlC();
  await dev.succeeds();
  assert.match(dev.screen, /draining/);
  assert.doesNotMatch(dev.screen, /warn/i);
});

test("the command from pip runs three nodes", async (t) => {
  const dev = await startDev(t, "venv/Scripts/flotilla.exe dev --nodes 3 --no-tokens");
  const { listen, gateway } = dev.addresses;
  const env = { FLOTILLA_URL: `ws://${gateway}`, FLOTILLA_APPLICATION: "chat" };
  const count = (pattern) => dev.screen.split(pattern).length;

  /** Runs `action`, and waits until the nodes have logged `pattern` once more. */
  async function untilLogged(pattern, action) {
    const countBefore = count(pattern);
    const result = action();
    await dev.until(pattern, () => count(pattern) > countBefore || setTimeout(100), PATIENCE);
    return result;
  }

  for (const [index, [name, command]] of Object.entries(WORKERS).entries()) {
    await t.test(`${name} serves through the kill of a node, and hands over at Ctrl-C`, async (t) => {
      const variables = {
        ...env,
        FLOTILLA_HANDOVER: name === "uvicorn" ? "reconnect" : "seamless",
        FLOTILLA_PROGRAM: "app",
      };
      const startWorker = () => untilLogged(/worker has connected/, () => new Console(t, command, variables));
      const first = await startWorker();
      const [, kill] = await dev.shows(new RegExp(`n${index + 1}: (taskkill /F /PID \\d+)`));
      await untilLogged(/is ready again/, () => shell(cwd, `wine ${kill}`, WINE));
      const client = await untilConnected(open(t, `http://${listen}`, { reconnection: true }));
      assert.equal(await ask(client, "system"), "win32");

      const second = await startWorker();
      const work = ask(client, "work");
      await next(client, "working");
      first.pressCtrlC();
      assert.equal(await work, "done");
      await first.succeeds();
      assert.equal(await ask(await untilConnected(client), "system"), "win32");
      client.close();
      second.pressCtrlC();
      await second.succeeds();
    });
  }
  dev.pressCtrlC();
  await dev.succeeds();
});
