// docs/getting-started/tutorial.md and the README's first run, as a reader follows them. UPDATE_SCREENSHOT=1 renews their pictures.

import assert from "node:assert/strict";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, test } from "node:test";
import { connect } from "../../../workers/test/lib/clients.mjs";
import { path } from "../../../workers/test/lib/cluster.mjs";
import { openBrowser } from "../../../workers/test/lib/pages.mjs";
import { until } from "../lib/until.mjs";
import { Reader } from "./reader.mjs";

const TUTORIAL = readFileSync(path("../docs/getting-started/tutorial.md"), "utf8");
const README = readFileSync(path("../README.md"), "utf8");
const IS_SCREENSHOT = process.env.UPDATE_SCREENSHOT === "1";
const KILL = /kill -9 \d+/;

const textOf = async (page, selector) => (await page.locator(selector).allInnerTexts()).join("\n").trim();
const numbersIn = (text) => (text.match(/\d+/g) ?? []).map(Number);
const isConsecutive = (numbers) => numbers.every((number, index) => number === numbers[0] + index);

/** Resolves to the match. */
function shows(page, selector, pattern) {
  const text = () => textOf(page, selector);
  return until(`${selector} to show ${pattern}`, async () => pattern.exec(await text()), text);
}

async function say(tab, text) {
  await tab.fill("input", text);
  await tab.press("input", "Enter");
}

const getTicks = (tabs) => Promise.all(tabs.map((tab) => shows(tab, "#ticks", /^connected( \d+){3}/)));

async function nextTick(tab) {
  const seen = await textOf(tab, "#ticks");
  await until("a tick", async () => (await textOf(tab, "#ticks")) !== seen);
}

async function reload(tabs) {
  for (const tab of tabs) await tab.reload();
  await getTicks(tabs);
}

async function pictureOfTab(tab, name) {
  if (!IS_SCREENSHOT) return;
  // A further tick could begin a new line while the picture is taken.
  const shown = await tab.locator("#ticks > *").count();
  const content = `html { border: 1px solid #aab; padding: 8px 8px 0 }
    #ticks > :nth-child(n + ${shown + 1}) { display: none }`;
  const style = await tab.addStyleTag({ content });
  await tab.locator("html").screenshot({ path: path(`../docs/images/${name}.png`) });
  await style.evaluate((element) => element.remove());
}

/** Saves the status page down to the end of the element `last`. */
async function pictureOfStatus(page, name, last) {
  if (!IS_SCREENSHOT) return;
  const { y, height } = await page.locator(last).boundingBox();
  const clip = { x: 0, y: 0, width: page.viewportSize().width, height: y + height + 20 };
  await page.screenshot({ path: path(`../docs/images/${name}.png`), clip, animations: "disabled" });
}

/**
 * Runs the printed kill command. Resolves to the ticks of each tab before, during and after its reconnect.
 * A slow election delays the ticks, so that a tab may miss none. So the first tab stays offline until the second gets ticks.
 */
async function killNode(reader, terminal, [late, early], returned) {
  const command = reader.next("sh").replace(KILL, KILL.exec(terminal.output)[0]);
  await late.evaluate("void socket.io.reconnection(false)");
  // Right after a tick, the next one is least likely to be on its way.
  await nextTick(late);
  await reader.run(command);
  const pattern = RegExp(`^connected([ \\d]+)disconnected([ \\d]+)${returned}((?: \\d+){3,})$`);
  const ofEarly = await shows(early, "#ticks", pattern);
  await late.evaluate("socket.io.reconnection(true); void socket.connect()");
  const matches = [await shows(late, "#ticks", pattern), ofEarly];
  return matches.map(([, ...parts]) => parts.map(numbersIn));
}

describe("a new user", () => {
  const open = openBrowser();

  test("follows the tutorial, and sees what it says", async (t) => {
    const reader = await Reader.of(t, TUTORIAL);
    const context = await open(t, { viewport: { width: 720, height: 600 } });
    const errors = [];
    context.on("weberror", (error) => errors.push(error.error().message));
    const [ann, bob, status] = [await context.newPage(), await context.newPage(), await context.newPage()];
    const tabs = [ann, bob];
    await status.setViewportSize({ width: 1000, height: 900 });

    // 1. Write the chat
    await reader.run(reader.next("sh"));
    reader.save("js");
    reader.save("html");

    // 2. Run it on three nodes
    let cluster = reader.start(reader.next("sh"));
    const greeting = reader.next("text");
    await reader.sees(cluster, greeting);
    const isRunning = () => reader.sees(cluster, greeting.slice(greeting.indexOf("Your application now runs")));
    const addresses = reader.page.match(/(?<=<)http:[^>]+/g);
    assert.equal(addresses.length, 3);
    for (const [index, page] of [ann, bob, status].entries()) await page.goto(addresses[index]);
    await getTicks(tabs);
    await say(ann, "Hello!");
    await shows(bob, "li", /^Ann: Hello!$/);
    await say(bob, "Hi, Ann.");
    await shows(ann, "li", /^Ann: Hello!\nBob: Hi, Ann\.$/);
    await pictureOfTab(ann, "tutorial-chat");
    await shows(status, "h1", /^All is well$/);
    await shows(status, "#nodes", /1 worker\n.*2 sockets/s);
    await pictureOfStatus(status, "status", "#nodes");

    // 3. Kill a node
    for (const [before, offline, after] of await killNode(reader, cluster, tabs, "connected")) {
      assert.ok(!isConsecutive([before.at(-1), ...offline, ...after]), "no tick is missing");
    }
    await pictureOfTab(ann, "tutorial-missed");
    await reader.sees(cluster);

    // 4. Turn recovery on
    await reader.pressCtrlC(cluster);
    assert.doesNotMatch(cluster.output, /FlotillaWarning: (?!No link|The node at)/);
    reader.saw(await reader.run(reader.next("sh")));
    cluster = reader.start(reader.next("sh"));
    await isRunning();
    await reload(tabs);
    const recoveries = await killNode(reader, cluster, tabs, "recovered");
    const [[, replayedToAnn]] = recoveries;
    assert.ok(replayedToAnn.length > 0, "no tick was replayed");
    for (const [before, replayed, after] of recoveries) {
      const later = [...replayed, ...after];
      assert.ok(isConsecutive(later), `${replayed} | ${after}`);
      // The tutorial says that an emit on its way to the killed node can be lost.
      const lost = later[0] - before.at(-1) - 1;
      assert.ok(lost === 0 || (lost === 1 && !IS_SCREENSHOT), `${before} | ${later}`);
    }
    await pictureOfTab(ann, "tutorial-recovered");

    // 5. Deploy without a disconnect
    await reader.pressCtrlC(cluster);
    cluster = reader.start(reader.next("sh"));
    await isRunning();
    await reload(tabs);
    await say(ann, "Old version?");
    await shows(bob, "li", /^Ann: Old version\?$/);
    reader.edit("app.js");
    await shows(ann, "#ticks", /\d 1 2 3\b/);
    await say(ann, "New version!");
    for (const tab of tabs) await shows(tab, "li", /^Ann: Old version\?\nAnn says: New version!$/);
    await pictureOfTab(ann, "tutorial-deployed");

    // 6. Emit to one user by HTTP
    assert.match((await reader.run(reader.next("sh"))).output, /\{\}/);
    await shows(bob, "li", /\nYour order has shipped$/);
    await pictureOfTab(bob, "tutorial-http");

    // 7. Find a failing handler
    const [, shout] = /Send `(.*?)` five times/.exec(TUTORIAL);
    for (let sent = 0; sent < 5; sent += 1) await say(ann, shout);
    const [, advice] = await shows(status, "#findings", /handlers fail for "say".*?(flotilla watch .*?) shows/s);
    await pictureOfStatus(status, "tutorial-failing", "#findings");
    const command = reader.next("sh");
    assert.equal(command, `npx ${advice}\n`);
    const watch = reader.start(command);
    await watch.until("all nodes to watch", () => watch.output.match(/watching/g)?.length === 3);
    await say(ann, shout);
    await reader.sees(watch);

    // A later tick shows that Bob's message is not still on its way to Ann.
    await nextTick(ann);
    assert.equal(await textOf(ann, "li"), "Ann: Old version?\nAnn says: New version!");
    for (const tab of tabs) assert.equal(await textOf(tab, "mark"), "connected");
    for (const terminal of [watch, cluster]) await reader.pressCtrlC(terminal);
    assert.deepEqual(errors, []);
    assert.deepEqual(reader.unreadBlocks, []);
  });

  test("runs an application with the README's commands, and without recovery", async (t) => {
    const reader = await Reader.of(t, /^## Run your application\n.*?^## /ms.exec(README)[0]);
    const project = join(reader.home, "my-app");
    mkdirSync(project);
    const manifest = { scripts: { start: "node server.js" }, dependencies: { "socket.io": "4" } };
    writeFileSync(join(project, "package.json"), JSON.stringify(manifest));
    writeFileSync(
      join(project, "server.js"),
      `const io = new (require("socket.io").Server)(require("node:http").createServer().listen(0, "127.0.0.1"));
      io.on("connection", (socket) => socket.on("ping", (ack) => ack("pong")));`,
    );

    const [install, start] = reader.next("sh").split("\n");
    await reader.run(install);
    const cluster = reader.start(start);
    await reader.sees(cluster);
    const client = await connect(t, /Clients .*(http:\S+)/.exec(cluster.output)[1]);
    assert.equal(await client.emitWithAck("ping"), "pong");
    assert.doesNotMatch(readFileSync(join(project, "flotilla/settings.toml"), "utf8"), /^\[recovery\]/m);
    await reader.pressCtrlC(cluster);
    assert.deepEqual(reader.unreadBlocks, []);
  });
});
