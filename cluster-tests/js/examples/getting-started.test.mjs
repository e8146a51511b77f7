// docs/getting-started.md as a newcomer follows it: its commands and files, with free ports, and with this checkout in
// place of the Git address.

/* global socket -- a variable of the page */

import { execFile, spawn } from "node:child_process";
import { cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { describe, test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { openBrowser } from "../lib/pages.mjs";
import { until } from "../lib/until.mjs";

const ROOT = fileURLToPath(new URL("../../../", import.meta.url));
const ADDRESS = /127\.0\.0\.1:\d{4}/g;

/** Without the linter of `make test`, and with its target directory, so that the dependencies are there already. */
const { RUSTC_WORKSPACE_WRAPPER: _linter, CLIPPY_ARGS: _lints, ...rest } = process.env;
const env = { ...rest, CARGO_TARGET_DIR: join(ROOT, "target") };

const read = (path) => readFileSync(join(ROOT, path), "utf8");

// Below the ports that the system gives to outgoing connections.
let nextPort = 12_000 + (process.pid % 1000) * 20;

async function freePort() {
  for (;;) {
    const port = (nextPort += 1);
    const server = createServer();
    const isFree = await new Promise((resolve) => {
      server.once("error", () => resolve(false));
      server.listen(port, "127.0.0.1", () => resolve(true));
    });
    if (!isFree) continue;
    await new Promise((resolve) => server.close(resolve));
    return port;
  }
}

/** The page with a free port in place of each that it names. */
async function pageWithFreePorts() {
  const page = read("docs/getting-started.md");
  const free = new Map();
  for (const address of new Set(page.match(ADDRESS))) free.set(address, `127.0.0.1:${await freePort()}`);
  return page.replace(ADDRESS, (address) => free.get(address));
}

/** The code blocks in their order: `{text}` for commands, `{file, text}` for files, whose names end the sentence before. */
function blocks(page) {
  const parts = page.split("```");
  const found = [];
  for (let index = 1; index < parts.length; index += 2) {
    const [, language, text] = parts[index].match(/^(\w+)\n(.*)$/s);
    const file = parts[index - 1].match(/`([^`\n]+)`:\s*$/)?.[1];
    if ((language === "sh") !== (file === undefined)) throw new Error(`is this a file or a command?\n${text}`);
    found.push({ file, text });
  }
  return found;
}

/**
 * The manifest with the dependencies of the page, and with what makes cargo take those that other tests have built: the
 * same features, profiles and flags.
 */
function manifest(generated, dependencies) {
  const local = dependencies.replace(/git = "[^"]+"/, () => `path = "${ROOT}node"`);
  const [, shared] = read("cluster-tests/released/programs.toml").split("[dependencies]\n");
  const workspace = read("Cargo.toml");
  return [
    generated.replace(/\[dependencies\]\s*$/, () => local),
    `[target.'cfg(unix)'.dependencies]\n${shared.replace("ROOT/", () => ROOT)}`,
    workspace.slice(workspace.indexOf("[profile.")),
  ].join("\n");
}

describe("docs/getting-started.md", () => {
  const open = openBrowser();

  test("its program runs on three nodes, and clients of two of them talk to each other", async (t) => {
    const folder = mkdtempSync(join(tmpdir(), "flotilla-started-"));
    const chat = join(folder, "chat");
    const terminals = [];
    t.after(async () => {
      terminals.forEach(({ child }) => child.kill());
      await Promise.all(terminals.map(({ ended }) => ended));
      rmSync(folder, { recursive: true, force: true });
    });
    // Cargo finds it above the program.
    cpSync(join(ROOT, ".cargo"), join(folder, ".cargo"), { recursive: true });

    /** Runs a command as in a terminal of its own, until the test ends. */
    function runInTerminal(command) {
      const child = spawn("bash", ["-c", `exec ${command}`], { cwd: chat, env, stdio: ["ignore", "pipe", "pipe"] });
      const terminal = { child, output: "", ended: new Promise((resolve) => child.once("close", resolve)) };
      for (const stream of [child.stdout, child.stderr]) stream.on("data", (data) => (terminal.output += data));
      terminals.push(terminal);
      return terminal;
    }

    const page = await pageWithFreePorts();
    const steps = blocks(page);
    const client = steps.pop().text.trim();
    for (const [index, { file, text }] of steps.entries()) {
      if (file === "Cargo.toml") {
        writeFileSync(join(chat, file), manifest(readFileSync(join(chat, file), "utf8"), text));
        cpSync(join(ROOT, "Cargo.lock"), join(chat, "Cargo.lock"));
      } else if (file) {
        writeFileSync(join(chat, file), text);
      } else if (text.startsWith("cargo run")) {
        text.trim().split("\n").forEach(runInTerminal);
      } else {
        await promisify(execFile)("bash", ["-ec", text], { cwd: index === 0 ? folder : chat, env, maxBuffer: 2 ** 26 });
      }
    }

    const [url] = page.match(/http:[^>\s"]+(?=>)/);
    const outputs = () => terminals.map(({ output }) => output);
    await until("the page of the first node", () => fetch(url).then(({ ok }) => ok, () => false), outputs);
    const tab = await (await open(t)).newPage();
    await tab.goto(url);
    await until("the page to connect", () => tab.evaluate(() => socket.connected), outputs);

    const terminal = runInTerminal(client);
    await tab.locator("li", { hasText: "Hello from Node.js" }).waitFor();
    await tab.fill("input", "Hello from the page");
    await tab.press("input", "Enter");
    await until("the client to print it", () => terminal.output.includes("Hello from the page"), outputs);
  });
});
