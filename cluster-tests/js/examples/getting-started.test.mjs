// docs/getting-started/rust.md as a newcomer follows it: its commands and files, with free ports, and with this checkout in
// place of the Git address.

/* global socket -- a variable of the page */

import { execFile, execFileSync, spawn } from "node:child_process";
import { cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { describe, test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { trackStart } from "../../../workers/test/lib/starts.mjs";
import { assertSurvives, chat as talk, openClients, planSite } from "../comeback/guide-checks.mjs";
import { freePort } from "../lib/free-port.mjs";
import { openBrowser } from "../../../workers/test/lib/pages.mjs";
import { until } from "../lib/until.mjs";

const ROOT = fileURLToPath(new URL("../../../", import.meta.url));
const ADDRESS = /127\.0\.0\.1:\d{4}/g;

// With a target directory of its own, the program does not wait for other builds.
const { CARGO_TARGET_DIR: _shared, ...env } = process.env;

const read = (path) => readFileSync(join(ROOT, path), "utf8");

/** The page with a free port in place of each that it names. */
async function pageWithFreePorts() {
  const page = read("docs/getting-started/rust.md");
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
 * Lets cargo resolve the dependencies of the page. Then puts the crates that `make programs` has built in their place,
 * so that only the program is compiled.
 */
function addDependencies(folder, dependencies) {
  const manifest = join(folder, "Cargo.toml");
  const generated = readFileSync(manifest, "utf8");
  const local = dependencies.replace(/git = "[^"]+"/, () => `path = "${ROOT}node"`);
  writeFileSync(manifest, generated.replace(/\[dependencies\]\s*$/, () => local));
  cpSync(join(ROOT, "Cargo.lock"), join(folder, "Cargo.lock"));
  execFileSync("cargo", ["tree", "--quiet"], { cwd: folder, env });
  const flags = execFileSync(join(ROOT, "cluster-tests/released/crates.py"), [manifest], { encoding: "utf8" });
  writeFileSync(manifest, generated);
  env.CARGO_ENCODED_RUSTFLAGS = JSON.parse(flags).join("\x1f");
}

describe("docs/getting-started/rust.md", () => {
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

    /** Runs a command as in a terminal of its own, until the test ends. */
    function runInTerminal(command) {
      const child = trackStart(spawn("bash", ["-c", `exec ${command}`], { cwd: chat, env, stdio: ["ignore", "pipe", "pipe"] }));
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
        addDependencies(chat, text);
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

    await t.test("also with recovery and both clients, through a node's restart and a deployment", async (t) => {
      const site = await planSite(t);
      for (const node of site.nodes) node.program = join(chat, "target/debug/chat");
      await site.startNodes();
      const { sockets } = openClients(site);
      async function deploy() {
        for (const node of site.nodes) await node.stop("SIGTERM").then(() => site.resume(node));
      }
      await assertSurvives(site, sockets, { deploy, check: () => talk(site, sockets) });
    });
  });
});
