// The chat of docs/guides/client-libraries.md#the-client-package-for-javascript-and-react, as printed. Only the ports differ, and links take the place of `npm install`.

import assert from "node:assert/strict";
import { existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { launch } from "../../test/lib/pages.mjs";
import { FLOTILLA, Process, path } from "../../test/lib/cluster.mjs";
import { portReserver } from "../../test/lib/ports.mjs";

const PATIENCE = 120_000;
const [GUIDE] = readFileSync(path("../docs/guides/client-libraries.md"), "utf8").split("\n## Native clients\n");

function install(cwd, command) {
  const folders = ["client", ".", "../cluster-tests/js"].map((folder) => path(`${folder}/node_modules`));
  const links = { "@flotilla/client": path("client"), ".bin/flotilla": FLOTILLA };
  for (const name of command.split(" && ").at(-1).split(" ").slice(2)) {
    if (!name.endsWith(".tgz")) links[name] = folders.map((folder) => join(folder, name)).find(existsSync);
  }
  for (const [name, target] of Object.entries(links)) {
    const link = join(cwd, "node_modules", name);
    mkdirSync(dirname(link), { recursive: true });
    symlinkSync(target, link);
  }
}

test("the guide leads to a chat with a private room", async (t) => {
  const reservePort = await portReserver(t);
  const ports = { 3001: await reservePort(), 7001: await reservePort(), 8000: await reservePort() };
  const guide = GUIDE.replace(/\b(3001|7001|8000)\b/g, (port) => ports[port]);
  const [[npm, ...startNode], [invite, remove]] = [...guide.matchAll(/^```sh\n(.*?)\n```/gms)].map(([, it]) =>
    it.split("\n"),
  );
  const cwd = mkdtempSync(join(tmpdir(), "flotilla-chat-"));
  const env = {
    FLOTILLA_LISTEN__ADDRESS: `127.0.0.1:${ports[3001]}`,
    FLOTILLA_PUSH__ADDRESS: `127.0.0.1:${ports[7001]}`,
    FLOTILLA_ADMIN__ADDRESS: "127.0.0.1:0",
    npm_config_offline: "true",
  };
  const shells = new Set();
  const kill = (shell) => process.kill(-shell.pid, "SIGKILL") && shell.ended;
  t.after(() => Promise.all([...shells].map(kill)).then(() => rmSync(cwd, { recursive: true })));
  // Each shell has its own process group, which a signal for the tests does not reach.
  for (const signal of ["SIGINT", "SIGTERM"]) {
    process.once(signal, () => {
      shells.forEach(kill);
      process.exit(1);
    });
  }
  function start(script) {
    const shell = new Process("bash", ["-ec", script], env, { cwd, detached: true });
    shells.add(shell);
    shell.ended.then(() => shells.delete(shell));
    return shell;
  }
  async function run(script) {
    const shell = start(script);
    assert.equal(await shell.ended, 0, shell.output);
  }

  for (const [, name, code] of guide.matchAll(/^`(\w+\.\w+)` [^\n]*\n\n```\w+\n(.*?)^```/gms))
    writeFileSync(join(cwd, name), code);
  install(cwd, npm);
  const node = start(startNode.join("\n"));
  await node.until("a ready node", () => node.output.includes("ready for development"), PATIENCE);
  const backend = start(/run `(node .*?)`/.exec(guide)[1]);
  const [, url] = /Open `(.*?)`/.exec(guide);
  const post = async (route, body) =>
    (await fetch(new URL(route, url), { method: "POST", body: JSON.stringify(body) })).status;
  await backend.until("the backend", () => post("/", {}).catch(() => false), PATIENCE);

  const browser = await launch();
  t.after(() => browser.close());
  const context = await browser.newContext();
  context.setDefaultTimeout(PATIENCE);
  const ann = await context.newPage();
  const eve = await context.newPage();
  const shows = (page, text) => page.getByText(text).waitFor();
  async function say(page, text) {
    await page.fill("input", text);
    await page.press("input", "Enter");
  }
  async function checkEveIsOutside() {
    await shows(eve, "This room is private.");
    const send = async () =>
      (await import("/realtime.ts")).client.send("say", "chat:team", "hi").catch((it) => it.cause.status);
    assert.equal(await eve.evaluate(send), 403);
    for (const name of ["messages", "invite"])
      assert.equal(await post(`/api/${name}?user=eve`, { room: "chat:team", other: "eve" }), 403);
  }

  await ann.goto(url);
  await shows(ann, "joined. Online: ann.");
  await say(ann, "before");
  await shows(ann, "ann: before");
  await eve.goto(url.replace("ann", "eve"));
  await checkEveIsOutside();
  for (const file of ["/.env", "/.flotilla/addresses.json"])
    assert.equal((await fetch(new URL(file, url))).status, 403);
  const unsigned = { event: "say", args: ["chat:team", "unsigned", "1"], session: { user: "ann" } };
  assert.notEqual(await post("/api/webhook", { type: "event", data: unsigned }), 200);

  await run(invite);
  await shows(eve, "ann: before");
  await shows(eve, "joined. Online: ann, eve.");
  await say(eve, "thanks");
  await shows(ann, "eve: thanks");
  await shows(ann, "Last typist: eve");
  await run(remove);
  await checkEveIsOutside();

  await kill(node);
  await say(ann, "never mind");
  const alerts = [];
  ann.on("dialog", (dialog) => dialog.dismiss().then(() => alerts.push(dialog.message())));
  await ann.getByRole("button", { name: "Cancel" }).click();
  await backend.until("the rejection", () => alerts.includes("ClientError: Cancelled"));

  const flags = "--noEmit --strict --allowJs --skipLibCheck --target es2022 --module preserve --types node";
  await run(`"${path("client/node_modules/.bin/tsc")}" ${flags} backend.mjs`);
});
