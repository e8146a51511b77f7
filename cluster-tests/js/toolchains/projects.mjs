// Users' projects in temporary folders, with the runtimes and package managers of prepare.sh.

import assert from "node:assert/strict";
import { existsSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { Process, path, within } from "../../../workers/test/lib/cluster.mjs";

const { FLOTILLA_TOOLCHAINS = path("../target/toolchains-test") } = process.env;
/** For one command, which may download packages beside other suites. */
export const PATIENCE = 300_000;

/** @type {(name: string) => string} */
export const installed = (name) => join(FLOTILLA_TOOLCHAINS, name);
export const skip = !existsSync(installed("conda")) && "it needs micromamba";

const YARNS = { 1: "yarn/bin/yarn.js", 4: "@yarnpkg/cli-dist/bin/yarn.js" };

export class Project {
  /** @type {Process[]} */
  #processes = [];
  /** Run before the folder is removed. @type {(() => unknown)[]} */
  cleanups = [];

  /**
   * @param {import("node:test").TestContext} t
   * @param {Record<string, string | object>} files
   * @param {1 | 4} yarn
   */
  constructor(t, files, yarn = 1) {
    const home = mkdtempSync(join(tmpdir(), "flotilla-tools-"));
    t.after(async () => {
      for (const cleanup of this.cleanups) await cleanup();
      for (const running of this.#processes) if (!running.child.stdout.closed) this.signal(running, "SIGKILL");
      rmSync(home, { recursive: true, maxRetries: 5 });
    });
    this.root = join(home, "project");
    mkdirSync(this.root);
    for (const [name, content] of Object.entries(files)) this.write(name, content);
    mkdirSync(join(home, "bin"));
    symlinkSync(installed(`tools/node_modules/${YARNS[yarn]}`), join(home, "bin/yarn"));
    /** @type {Record<string, string | undefined>} */
    this.env = {
      PATH: [join(home, "bin"), installed("conda/bin"), installed("tools/node_modules/.bin"), process.env.PATH].join(
        ":",
      ),
      NODE_EXTRA_CA_CERTS: process.env.NODE_EXTRA_CA_CERTS,
      // With this variable, pnpm and Yarn change no lock file.
      CI: undefined,
      VIRTUAL_ENV: undefined,
      // Each run would leave a program in the user's caches.
      XDG_CACHE_HOME: join(home, "cache"),
      XDG_DATA_HOME: join(home, "data"),
      XDG_BIN_HOME: join(home, "bin"),
      npm_config_cache: join(home, "npm"),
      BUN_INSTALL_CACHE_DIR: join(home, "bun"),
      YARN_GLOBAL_FOLDER: join(home, "yarn"),
      PM2_HOME: join(home, "pm2"),
      UV_PYTHON_DOWNLOADS: "never",
      // No telemetry, and no search for updates.
      DO_NOT_TRACK: "1",
      YARN_ENABLE_TELEMETRY: "0",
      npm_config_update_notifier: "false",
      PM2_DISCRETE_MODE: "true",
      PM2_DISABLE_VERSION_CHECK: "true",
    };
  }

  /** @param {string} name @param {string | object} content */
  write(name, content) {
    mkdirSync(dirname(join(this.root, name)), { recursive: true });
    writeFileSync(join(this.root, name), typeof content === "string" ? content : JSON.stringify(content));
  }

  /** Starts commands in a process group of their own, as a terminal does. @param {string} commands */
  start(commands, env = {}) {
    const options = { cwd: this.root, detached: true };
    const running = new Process("bash", ["--norc", "-ec", commands], { ...this.env, ...env }, options);
    this.#processes.push(running);
    return running;
  }

  /** @param {Process} running @param {NodeJS.Signals} signal */
  signal(running, signal) {
    try {
      process.kill(-Number(running.pid), signal);
    } catch {
      // The group has ended.
    }
  }

  /** Resolves to the output of commands that must succeed. @param {string} commands */
  async run(commands, env = {}) {
    const running = this.start(commands, env);
    const code = await within(commands, running.ended, () => running.output, PATIENCE);
    assert.equal(code, 0, `${commands}\n${running.output}`);
    return running.output;
  }
}
