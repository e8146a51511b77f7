// The demo as `make cluster` starts it, in Chromium, while nodes are killed. PROGRAMS is the folder with `cluster` and `flotilla`.

import assert from "node:assert/strict";
import { execSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { describe, test } from "node:test";
import { fileURLToPath } from "node:url";
import { Process } from "../../../workers/test/lib/cluster.mjs";
import { trackStart } from "../../../workers/test/lib/starts.mjs";
import { message, say, showsOnline, visit } from "../lib/demo-page.mjs";
import { isFree } from "../lib/free-port.mjs";
import { openBrowser } from "../../../workers/test/lib/pages.mjs";
import { until } from "../lib/until.mjs";

const path = (relative) => fileURLToPath(new URL(`../../../${relative}`, import.meta.url));
const PROGRAMS = process.env.PROGRAMS ?? path("target/programs");
const IS_SCREENSHOT = process.env.UPDATE_SCREENSHOT === "1";
const CLIENT_DIR = path("node/web/node_modules/socket.io-client/dist");
const WITH_CLIENT = ["--client-dir", CLIENT_DIR];

/** A first port for the runner: it takes three ports there, 1000, 2000 and 4000 above. Other suites use 20,000 and up. */
async function firstPort() {
  for (;;) {
    const port = 12_000 + Math.floor(Math.random() * 3900);
    const ports = [0, 1, 2, 1000, 1001, 1002, 2000, 2001, 2002, 4000, 4001, 4002].map((above) => port + above);
    if ((await Promise.all(ports.map(isFree))).every(Boolean)) return port;
  }
}

const startDemo = (t, ...flags) => startDemoWith(t, {}, ...flags);

/** `variables` override the settings of the nodes. */
async function startDemoWith(t, variables, ...flags) {
  const directory = mkdtempSync(join(tmpdir(), "flotilla-demo-"));
  const port = IS_SCREENSHOT ? 3001 : await firstPort();
  const config = join(directory, "demo.toml");
  writeFileSync(config, ["local", "demo"].map((name) => readFileSync(path(`deploy/${name}.toml`), "utf8")).join(""));
  const args = ["--dir", directory, "--port", port, "--config", config, "--admin-ui", ...flags];
  const env = { ...process.env, ...variables };
  const runner = trackStart(spawn(join(PROGRAMS, "cluster"), args.map(String), { env, stdio: ["ignore", "pipe", "pipe"] }));
  const ended = once(runner, "close");
  t.after(async () => {
    runner.kill("SIGINT");
    await ended;
    rmSync(directory, { recursive: true });
  });
  const demo = {
    output: "",
    printed: (pattern) => until(`the runner to print ${pattern}`, () => pattern.exec(demo.output), () => demo.output),
    nodes: () => JSON.parse(readFileSync(join(directory, "nodes.json"), "utf8")),
    /** Sends a signal to the process that the runner has named last for a node. */
    signal(id, signal) {
      const lines = [...demo.output.matchAll(new RegExp(`^ *${id} .*kill -9 (\\d+)$`, "gm"))];
      process.kill(Number(lines.at(-1)[1]), signal);
    },
  };
  for (const stream of [runner.stdout, runner.stderr]) stream.on("data", (text) => (demo.output += text));
  await demo.printed(/Ctrl-C stops/);
  return demo;
}

const nodeOf = (page, mark) => page.locator(`.tile.${mark}`).getAttribute("data-node");
const socketOf = (page) => page.locator("#state.up").textContent();
const count = async (page, name) => Number(await page.locator(`#${name}`).textContent());

async function receivesTicks(page, more = 20) {
  const goal = (await count(page, "received")) + more;
  await until(`${more} more ticks`, async () => (await count(page, "received")) >= goal);
}

async function missedNothing(page) {
  await receivesTicks(page);
  assert.match(await page.locator("#ticker").textContent(), /^received \d+, missed 0, doubled 0$/);
}

describe("the demo", () => {
  const open = openBrowser();

  test("the printed curl line makes a page of another node show a message", async (t) => {
    const demo = await startDemo(t, ...WITH_CLIENT, "--push");
    const page = await visit(await open(t), demo.nodes()[1].url, { name: "Ann" });
    const [line] = await demo.printed(/curl .*/);
    assert.equal(execSync(line, { encoding: "utf8", stdio: "pipe" }), "{}");
    await message(page, "Ahoy from a shell").waitFor();
  });

  for (const role of ["follower", "leader"]) {
    test(`a page goes on with its socket when its node, a ${role}, is killed and stays dead`, async (t) => {
      // No slow machine outlasts this grace period.
      const demo = await startDemoWith(t, { FLOTILLA_PRESENCE__GRACE: "1h" }, ...WITH_CLIENT);
      const [, address] = await demo.printed(/Open +(\S+)/);
      const first = await visit(await open(t), address, { name: "First", room: "elsewhere" });
      const doomed = await first.locator(`.tile.${role}`).first().getAttribute("data-node");
      await showsOnline(first, ["First"]);
      await first.close();
      const [own, second, third] = demo.nodes().sort((a, b) => (b.id === doomed) - (a.id === doomed));
      const context = await open(t);
      const ann = await visit(context, own.url, { name: "Ann", room: "harbour", team: "red" });
      const bob = await visit(context, second.url, { name: "Bob", room: "harbour", team: "blue" });
      const cat = await visit(context, third.url, { name: "Cat", room: "deck", team: "red" });
      const dan = await visit(context, third.url, { name: "Dan", room: "harbour", team: "blue" });
      const eve = await visit(context, second.url, { name: "Eve", room: "deck", team: "red" });
      const pages = [ann, bob, cat, dan, eve];
      for (const page of pages) await showsOnline(page, ["Ann", "Bob", "Cat", "Dan", "Eve", "First"]);
      const changes = () => bob.locator("#events li", { hasText: /is (on|off)line/ }).count();
      const changesBefore = await changes();

      /** Returns the names of the pages that show a message. A later one to everybody marks its place in the order. */
      async function recipients(text) {
        const mark = `after ${text.length}`;
        await say(bob, "room", mark);
        await say(cat, "room", mark);
        await Promise.all(pages.map((page) => message(page, mark).waitFor()));
        const shown = await Promise.all(pages.map((page) => message(page, text).count()));
        return pages.flatMap((page, index) => Array(shown[index]).fill(page.name));
      }

      await say(ann, "red", "Red on three nodes");
      await message(ann, "Red on three nodes").waitFor();
      assert.deepEqual(await recipients("Red on three nodes"), ["Ann", "Cat", "Eve"]);

      await receivesTicks(ann, 10);
      assert.equal(await nodeOf(ann, "own"), doomed);
      const socket = await socketOf(ann);
      // The page is held back until messages have been sent without it.
      const debug = await context.newCDPSession(ann);
      await debug.send("Debugger.enable");
      await debug.send("Debugger.pause");
      demo.signal(doomed, "SIGKILL");
      await bob.locator(`.tile.down[data-node=${doomed}]`).waitFor();
      await receivesTicks(bob);
      await say(bob, "room", "Are you still there?");
      await message(dan, "Are you still there?").waitFor();
      await say(cat, "red", "Team red, meet on deck.");
      await message(eve, "Team red, meet on deck.").waitFor();
      await say(dan, "user", "This is only for you.", "Ann");
      await message(dan, "This is only for you.").waitFor();
      await debug.send("Debugger.disable");

      await ann.locator("#events li", { hasText: "with the same socket" }).waitFor();
      assert.equal(await socketOf(ann), socket);
      assert.notEqual(await nodeOf(ann, "own"), doomed);
      assert.ok((await fetch(await ann.getByRole("link").evaluate((link) => link.href))).ok, "a reload needs another address");
      assert.equal(await nodeOf(ann, "down"), doomed);
      assert.notEqual(await nodeOf(ann, "leader"), doomed);
      assert.ok((await ann.locator("#ticks .replayed").count()) >= 20);
      await say(ann, "room", "Yes, and I missed nothing.");
      await message(bob, "Yes, and I missed nothing.").waitFor();
      for (const page of pages) await missedNothing(page);

      assert.deepEqual(await recipients("Are you still there?"), ["Ann", "Bob", "Dan"]);
      assert.deepEqual(await recipients("Team red, meet on deck."), ["Ann", "Cat", "Eve"]);
      assert.deepEqual(await recipients("This is only for you."), ["Ann", "Dan"]);
      await demo.printed(new RegExp(`${doomed} stays down`));

      // Neither the kill nor a reload changes who is online. A new name does, and marks the end.
      await cat.reload();
      await cat.locator("li.note", { hasText: "You are Cat" }).waitFor();
      await eve.fill("#name", "Eva");
      await eve.click("#who button");
      for (const page of pages) await showsOnline(page, ["Ann", "Bob", "Cat", "Dan", "Eva", "First"]);
      assert.equal(await changes(), changesBefore + 2);
      assert.deepEqual(pages.flatMap((page) => page.errors), []);
    });
  }

  for (const survivor of ["own", "other"]) {
    test(`with two nodes down and the page's ${survivor} node alive, nothing dead looks alive`, async (t) => {
      const demo = await startDemo(t, ...WITH_CLIENT);
      const context = await open(t, { viewport: { width: 320, height: 640 } });
      const page = await visit(context, demo.nodes()[0].url, { name: "Ann" });
      await showsOnline(page, ["Ann"]);
      await say(page, "user", "Anybody?", "Nobody");
      await page.locator("li.note", { hasText: "Not sent, because Nobody is not online" }).waitFor();
      await page.fill("#room", "deck");
      await page.click("#who button");
      await page.locator("li.note", { hasText: "You are Ann in deck" }).waitFor();
      await page.reload();
      await page.locator("li.note", { hasText: "You are Ann in deck" }).waitFor();
      await receivesTicks(page, 100);
      assert.equal(await page.evaluate(() => document.documentElement.scrollWidth - window.innerWidth), 0);

      const [own, leader] = [await nodeOf(page, "own"), await nodeOf(page, "leader")];
      const ids = demo.nodes().map(({ id }) => id);
      const alive = survivor === "own" ? own : ids.find((id) => id !== own && id !== leader);
      const dead = ids.filter((id) => id !== alive);
      for (const id of dead) demo.signal(id, "SIGKILL");
      await page.locator("#state:not(.up)").waitFor();
      await page.locator("#outage", { hasText: /Only 1 of 3 .* Start another node/ }).waitFor();
      for (const id of dead) await page.locator(`.tile.down[data-node=${id}]`).waitFor();
      await page.locator(`.tile.waiting[data-node=${alive}]`).waitFor();
      await say(page, "room", "Hello?");
      await page.locator("li.pending", { hasText: "Hello?" }).waitFor();
      assert.deepEqual(page.errors, []);
    });
  }

  test("users who die with their node go offline, and names are text", async (t) => {
    const demo = await startDemoWith(t, { FLOTILLA_PRESENCE__GRACE: "1s" }, ...WITH_CLIENT);
    const [context, [first, second]] = [await open(t), demo.nodes()];
    const markup = "<img src=x onerror=\"document.title=1\">";
    const ann = await visit(context, first.url, { name: "Ann" });
    const other = await visit(context, second.url, { name: markup });
    await showsOnline(ann, [markup, "Ann"]);

    const debug = await context.newCDPSession(other);
    await debug.send("Debugger.enable");
    await debug.send("Debugger.pause");
    demo.signal(second.id, "SIGKILL");
    await showsOnline(ann, ["Ann"]);
    await ann.locator("#events li", { hasText: `${markup} is offline.` }).first().waitFor();
    await debug.send("Debugger.disable");
    for (const page of [ann, other]) await showsOnline(page, [markup, "Ann"]);
    assert.equal(await ann.locator("img").count(), 0);
    assert.equal(await ann.locator("#no-presence").isVisible(), false);

    await other.close();
    await showsOnline(ann, ["Ann"]);
    assert.deepEqual([...ann.errors, ...other.errors], []);
  });

  if (IS_SCREENSHOT) {
    test("the picture of the README shows a page after the death of its node", async (t) => {
      const demo = await startDemo(t, ...WITH_CLIENT);
      const context = await open(t, { viewport: { width: 1088, height: 640 }, deviceScaleFactor: 1.5 });
      const [first, second, third] = demo.nodes();
      const bob = await visit(context, second.url, { name: "Bob", team: "blue" });
      const cat = await visit(context, third.url, { name: "Cat", room: "deck" });
      const ann = await visit(context, first.url, { name: "Ann" });
      await say(ann, "room", "I am going to kill my node.");
      await receivesTicks(ann, 80);
      demo.signal(first.id, "SIGKILL");
      await say(bob, "room", "Are you still there?");
      await message(ann, "Are you still there?").waitFor();
      await receivesTicks(ann, 8);
      await say(ann, "room", "Yes, and I missed nothing.");
      await say(cat, "red", "Meet me on deck.");
      await say(bob, "user", "Only you get this one.", "Ann");
      await missedNothing(ann);
      await showsOnline(ann, ["Ann", "Bob", "Cat"]);
      await ann.screenshot({ path: path("docs/images/demo.png") });
    });
  }

  test("the runner starts killed nodes again, and a page outlives each node in turn", async (t) => {
    const demo = await startDemo(t, ...WITH_CLIENT, "--restart-after", 2);
    const page = await visit(await open(t, { viewport: { width: 360, height: 740 } }), demo.nodes()[0].url, { name: "Ann" });
    const socket = await socketOf(page);
    for (const signal of ["SIGKILL", "SIGTERM", "SIGKILL"]) {
      await receivesTicks(page);
      const own = await nodeOf(page, "own");
      const { pid, admin } = demo.nodes().find(({ id }) => id === own);
      demo.output = demo.output.replaceAll("was restarted", "came back");
      demo.signal(own, signal);
      const [, newPid] = await demo.printed(new RegExp(`${own} was restarted.*kill -9 (\\d+)`));
      assert.notEqual(Number(newPid), pid);
      assert.equal(demo.nodes().find(({ id }) => id === own).pid, Number(newPid));
      await until(`${own} to be ready`, () => fetch(`${admin}/readyz`).then(({ ok }) => ok, () => false));
      await page.locator(`.tile[data-node=${own}]:not(.down)`).waitFor();
      await missedNothing(page);
      assert.equal(await socketOf(page), socket);
    }
    const overflow = await page.evaluate(() => document.documentElement.scrollWidth - window.innerWidth);
    assert.equal(overflow, 0, "the page fits a phone");
  });

  test("under flotilla dev, a page that changes its room gets only the new room's messages", async (t) => {
    const cwd = mkdtempSync(join(tmpdir(), "flotilla-demo-"));
    const ports = ["listen", "admin", "push", "gateway"].flatMap((port) => ["--set", `${port}.address=127.0.0.1:0`]);
    const flags = ["--apps", "relay", "--set", `socketio.client_dir=${CLIENT_DIR}`, ...ports];
    const dev = new Process(join(PROGRAMS, "flotilla"), ["dev", ...flags], {}, { cwd });
    t.after(() => dev.stop("SIGKILL").then(() => rmSync(cwd, { recursive: true })));
    await dev.until("the start", () => dev.output.includes("ready for development"));
    const url = `http://${JSON.parse(readFileSync(join(cwd, ".flotilla/addresses.json"), "utf8")).listen}`;
    const context = await open(t);
    const ann = await visit(context, url, { name: "Ann" });
    const bob = await visit(context, url, { name: "Bob" });
    await showsOnline(ann, ["Ann", "Bob"]);
    await ann.fill("#room", "deck");
    await ann.click("#who button");
    await ann.locator("li.note", { hasText: "You are Ann in deck" }).waitFor();
    await say(bob, "room", "Only for the lobby");
    await say(bob, "user", "Only for Ann", "Ann");
    await message(ann, "Only for Ann").waitFor();
    assert.equal(await message(ann, "lobby").count(), 0);
  });

  test("a page leaves a node that stands still", async (t) => {
    const demo = await startDemo(t, ...WITH_CLIENT);
    const page = await visit(await open(t), demo.nodes()[0].url, { name: "Ann" });
    await receivesTicks(page);
    demo.signal("n1", "SIGSTOP");
    try {
      await page.locator("#events li", { hasText: "with the same socket" }).waitFor();
      await missedNothing(page);
    } finally {
      demo.signal("n1", "SIGKILL");
    }
  });

  test("the login that the runner prints opens the admin UI's namespace", async (t) => {
    const demo = await startDemo(t, ...WITH_CLIENT);
    const [, address, username, password] = await demo.printed(/Admin UI +(\S+) +username: (\S+) +password: (\S+)/);
    const page = await visit(await open(t), new URL("/", address).href, { name: "Ann" });
    const logIn = (auth) =>
      new Promise((resolve) => {
        const socket = window.io("/admin", { auth, forceNew: true });
        socket.on("connect", () => resolve(true)).on("connect_error", () => resolve(false));
      });
    assert.equal(await page.evaluate(logIn, { username, password }), true);
    assert.equal(await page.evaluate(logIn, { username, password: "another password" }), false);
  });

  test("without the client of npm the cluster runs, and runner and page say what is missing", async (t) => {
    const demo = await startDemo(t, "--slow-build");
    assert.match(demo.output, /The demo page's Socket.IO client .* missing[^]*Install npm/);
    assert.match(demo.output, /not optimised.*make cluster PROFILE=release/);
    const page = await (await open(t)).newPage();
    await page.goto(demo.nodes()[0].url);
    await page.getByRole("alert").filter({ hasText: "Install npm" }).waitFor();
  });
});
