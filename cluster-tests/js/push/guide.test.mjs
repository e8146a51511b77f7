// docs/reference/http-api.md and docs/guides/token-authentication.md, as a newcomer follows them. Only the ports differ.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { describe, test } from "node:test";
import { promisify } from "node:util";
import { FLOTILLA, Process, path } from "../../../workers/test/lib/cluster.mjs";
import { openBrowser } from "../../../workers/test/lib/pages.mjs";

const GUIDE = readFileSync(path("../docs/reference/http-api.md"), "utf8");
const AUTHENTICATION = readFileSync(path("../docs/guides/token-authentication.md"), "utf8");
const blocks = (language, page = GUIDE) => [...page.matchAll(new RegExp(`^\`\`\`${language}\\n(.*?)^\`\`\``, "gms"))].map(([, text]) => text);

describe("the guide to push", () => {
  const open = openBrowser();

  test("leads to a page that gets the events of curl, PHP, Go, Python and flotilla push", async (t) => {
    const cwd = mkdtempSync(join(tmpdir(), "flotilla-guide-"));
    const file = (name, text) => (writeFileSync(join(cwd, name), text), join(cwd, name));
    const ports = ["listen", "admin", "push"].flatMap((port) => ["--set", `${port}.address=127.0.0.1:0`]);
    const [init, dev] = blocks("sh")[0].trim().split("\n").map((line) => line.split(" ").slice(1));
    await promisify(execFile)(FLOTILLA, init, { cwd });
    const node = new Process(FLOTILLA, [...dev, "--data-dir", join(cwd, ".flotilla"), ...ports], {
      FLOTILLA_SOCKETIO__CLIENT_DIR: path("../node/web/node_modules/socket.io-client/dist"),
    }, { cwd });
    t.after(() => node.stop("SIGKILL").then(() => rmSync(cwd, { recursive: true })));
    await node.until("the message that it is ready", () => node.output.includes("ready for development"));
    const { listen, push } = JSON.parse(readFileSync(join(cwd, ".flotilla/addresses.json"), "utf8"));
    const block = (language, at = 0, page = GUIDE) => blocks(language, page)[at].replaceAll("127.0.0.1:7001", push).replaceAll("127.0.0.1:3001", listen);
    const env = { ...process.env, PATH: `${dirname(FLOTILLA)}:${process.env.PATH}`, FLOTILLA_PUSH_KEY: "none", FLOTILLA_PUSH_URL: push };
    const run = async (command, ...args) => (await promisify(execFile)(command, args, { cwd, env })).stdout.trim();

    file("index.html", block("html"));
    const [context, address] = [await open(t), await run("bash", "-c", block("sh", 1))];
    const shows = (page, text) => page.locator("#log", { hasText: text }).waitFor();
    async function visit(url) {
      const page = await context.newPage();
      await page.goto(url);
      await shows(page, "connected");
      return page;
    }
    const page = await visit(address);
    assert.equal(await run("bash", "-c", block("sh", 2)), "{}");
    assert.equal(await run("bash", "-c", block("sh", 2)), '{"repeated":true}');
    const tokens = [
      await run("php", file("push.php", block("php"))),
      await run("go", "run", file("push.go", readFileSync(path("../docs/examples/push.go"), "utf8").replace("127.0.0.1:7001", push))),
      await run("python3", file("push.py", block("python"))),
    ];
    await run("bash", "-c", block("sh", 3));
    await shows(page, "order 85");
    assert.equal(await page.textContent("#log"), `connected\n${[81, 82, 83, 84, 85].map((order) => `order ${order} is paid\n`).join("")}`);
    for (const token of tokens) await visit(address.replace(/#.*/, `#${token}`));

    assert.match(await run(FLOTILLA, "token", "check", tokens[0]), /user:7/);
    await run("bash", "-c", /`(\(umask .*?)`/.exec(GUIDE)[1]);
    let manual = GUIDE + AUTHENTICATION;
    for (const sample of manual.match(/sha256:\w{64}/g)) manual = manual.replace(sample, /sha256:\w{64}/.exec(await run(FLOTILLA, "key"))[0]);
    for (const text of blocks("toml", manual)) await run(FLOTILLA, "--check-config", "--config", file("more.toml", text));

    await t.test("the guide to authentication admits a page, and logs the pages out", async () => {
      const { token } = JSON.parse(await run("bash", "-c", block("sh", 0, AUTHENTICATION)));
      await visit(address.replace(/#.*/, `#${token}`));
      assert.equal(await run("bash", "-c", block("sh", 1, AUTHENTICATION)), "{}");
      await shows(page, /paid\nconnected/);
      assert.equal(await run("bash", "-c", block("sh", 2, AUTHENTICATION)), "{}");
      await shows(page, "revoked");
    });
  });
});
