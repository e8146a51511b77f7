// Follows the code blocks of a page in their order, in a folder beside a clone. Only the ports differ.

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, readFileSync, readdirSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { stripVTControlCharacters } from "node:util";
import { FLOTILLA, Process, path, within } from "../../../workers/test/lib/cluster.mjs";
import { freePort } from "../lib/free-port.mjs";

const ROOT = path("..");
const PORT = /(?<=127\.0\.0\.1:|listen\()\d{4,5}\b/g;
const SETTINGS_OF_PORTS = { 23001: "LISTEN", 24001: "ADMIN", 26001: "GATEWAY", 27001: "PUSH" };
/** What differs between two runs: process ids, nodes, times and socket ids. */
const VARYING = /(kill -9 \d+|\bn\d\b|\d\d:\d\d:\d\d\.\d+|socket="[^"]+")/g;
/** `make try` compresses the program, which takes minutes on a busy machine. */
const COMMAND_PATIENCE = 600_000;

const ENVIRONMENT = {
  // Only the program of `make cluster` embeds the client.
  FLOTILLA_SOCKETIO__CLIENT_DIR: join(ROOT, "node/web/node_modules/socket.io-client/dist"),
  // With the default timeouts, nodes on a busy machine can fail to keep a leader.
  FLOTILLA_RAFT__ELECTION_TIMEOUT_MIN: "1500ms",
  FLOTILLA_RAFT__ELECTION_TIMEOUT_MAX: "3s",
  FLOTILLA_CLUSTER__LEASE: "8s",
  NODE_EXTRA_CA_CERTS: process.env.NODE_EXTRA_CA_CERTS,
  NODE_TEST_CONTEXT: undefined,
  MAKEFLAGS: undefined,
  npm_config_prefer_offline: "true",
  npm_config_audit: "false",
  npm_config_update_notifier: "false",
};

/** @param {string} text */
const comparableLines = (text) =>
  stripVTControlCharacters(text)
    .split("\n")
    .map((line) => line.replace(VARYING, "*").trimEnd());

/**
 * Whether the output has these lines, in this order. A page can leave lines out.
 * @param {string} output
 * @param {string} printed
 */
function hasLines(output, printed) {
  const lines = comparableLines(output);
  let next = 0;
  return comparableLines(printed.trimEnd()).every((line) => (next = lines.indexOf(line, next) + 1) > 0);
}

/**
 * A clone in which `make cluster` has built the program under test.
 * @param {string} clone
 */
function linkClone(clone) {
  mkdirSync(join(clone, "target/quick"), { recursive: true });
  symlinkSync(FLOTILLA, join(clone, "target/quick/flotilla"));
  for (const name of readdirSync(ROOT)) if (name !== "target") symlinkSync(join(ROOT, name), join(clone, name));
}

/**
 * Signals the whole foreground job, as a terminal does.
 * @param {Process} terminal
 * @param {NodeJS.Signals} signal
 */
function signalJob(terminal, signal) {
  try {
    process.kill(-Number(terminal.pid), signal);
  } catch (error) {
    if (/** @type {NodeJS.ErrnoException} */ (error).code !== "ESRCH") throw error;
  }
}

export class Reader {
  /** @type {Process[]} */
  #terminals = [];
  #blocks;
  #env;

  /**
   * @param {import("node:test").TestContext} t
   * @param {string} page The text, or the part of it that the test follows.
   */
  static async of(t, page) {
    /** @type {Map<string, number>} */
    const ports = new Map();
    for (const port of new Set([...(page.match(PORT) ?? []), ...Object.keys(SETTINGS_OF_PORTS)])) {
      ports.set(port, await freePort());
    }
    const reader = new Reader(page, ports);
    t.after(() => reader.#close());
    return reader;
  }

  /**
   * @param {string} page
   * @param {Map<string, number>} ports The replacement of each port.
   */
  constructor(page, ports) {
    this.page = page.replace(PORT, (port) => String(ports.get(port)));
    this.#blocks = [...this.page.matchAll(/^```(\w*)\n(.*?)^```/gms)];
    const addresses = Object.entries(SETTINGS_OF_PORTS).map(([port, setting]) => [
      `FLOTILLA_${setting}__ADDRESS`,
      `127.0.0.1:${ports.get(port)}`,
    ]);
    this.#env = { ...ENVIRONMENT, ...Object.fromEntries(addresses) };
    this.home = mkdtempSync(join(tmpdir(), "flotilla-tutorial-"));
    this.cwd = join(this.home, "flotilla");
    linkClone(this.cwd);
  }

  get unreadBlocks() {
    return this.#blocks.map(([block]) => block);
  }

  /**
   * Returns the next block, which must have this language.
   * @param {string} language
   */
  next(language) {
    const [block, found, text] = this.#blocks.shift() ?? assert.fail("the page has no further block");
    assert.equal(found, language, block);
    return text;
  }

  /**
   * Starts commands in a terminal.
   * @param {string} commands
   */
  start(commands) {
    const terminal = new Process("bash", ["-ec", commands], this.#env, { cwd: this.cwd, detached: true });
    this.#terminals.push(terminal);
    return terminal;
  }

  /**
   * Runs commands that must succeed, and stays in the folder that they enter.
   * @param {string} commands
   */
  async run(commands) {
    const folderFile = join(this.home, "cwd");
    const terminal = this.start(`${commands}\npwd > '${folderFile}'`);
    assert.equal(await within(commands, terminal.ended, () => terminal.output, COMMAND_PATIENCE), 0, terminal.output);
    this.cwd = readFileSync(folderFile, "utf8").trim();
    return terminal;
  }

  /**
   * Waits until the terminal shows what the page prints.
   * @param {Process} terminal
   */
  async sees(terminal, printed = this.next("text")) {
    await terminal.until(`this output:\n${printed}`, () => hasLines(terminal.output, printed));
  }

  /**
   * The same for a command that has ended.
   * @param {Process} terminal
   */
  saw({ output }) {
    const printed = this.next("text");
    assert.ok(hasLines(output, printed), `the page has:\n${printed}\nbut the output is:\n${output}`);
  }

  /** @param {Process} terminal */
  async pressCtrlC(terminal) {
    signalJob(terminal, "SIGINT");
    await within("the end after Ctrl-C", terminal.ended, () => terminal.output);
  }

  /**
   * Saves the next block under the name that ends the sentence before it.
   * @param {string} language
   */
  save(language) {
    const before = this.page.slice(0, this.#blocks[0].index);
    const [, name] = /`([^`\n]+)`:\s*$/.exec(before) ?? assert.fail("the sentence before the block names no file");
    writeFileSync(join(this.cwd, name), this.next(language));
  }

  /**
   * Applies the next block, a diff, to a file.
   * @param {string} name
   */
  edit(name) {
    const diff = this.next("diff");
    const [before, after] = [/^\+.*\n|^[- ]/gm, /^-.*\n|^[+ ]/gm].map((other) => diff.replace(other, ""));
    const file = join(this.cwd, name);
    const parts = readFileSync(file, "utf8").split(before);
    assert.equal(parts.length, 2, `${name} must have this once:\n${before}`);
    writeFileSync(file, parts.join(after));
  }

  async #close() {
    const running = this.#terminals.filter(({ child }) => child.stdout?.readable);
    for (const terminal of running) signalJob(terminal, "SIGKILL");
    await Promise.all(running.map(({ ended }) => within("the end of a terminal", ended)));
    rmSync(this.home, { recursive: true, maxRetries: 5 });
  }
}
