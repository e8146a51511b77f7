// Runs "A reloaded page" of docs/guides/streaming.md in Chromium.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { test } from "node:test";
import { path, startCluster, until, untilWorkers } from "../lib/cluster.mjs";
import { startNetwork } from "../lib/network.mjs";
import { launch } from "../lib/pages.mjs";

const MANUAL = readFileSync(path("../docs/guides/streaming.md"), "utf8");
const [APP, , HANDLERS, PAGE] = [...MANUAL.matchAll(/```js\n(.*?)```/gs)].map(([, code]) => code);
const TOKENS = Array.from({ length: 300 }, (_, number) => `word${number} `);

// The model produces only as many tokens as the file LIMIT says.
const WORKER = `${APP.replace("8080", "0").split('io.on("connection"')[0]}${HANDLERS}
io.on("connection", (socket) => socket.onAny((event) => console.log("got", event)));
const original = model;
model = async function* () {
  let count = 0;
  for await (const token of original()) {
    while (count >= Number(require("node:fs").readFileSync(process.env.LIMIT, "utf8"))) await sleep(20);
    yield token;
    console.log("token", ++count);
  }
};`;

async function openPage(t, url) {
  const library = readFileSync(path("node_modules/socket.io-client/dist/socket.io.min.js"), "utf8");
  const script = `${PAGE.replace("http://127.0.0.1:3001", url)}document.title = "done";`;
  const html = `<!doctype html><p id="answer"></p><script>${library}</script><script type="module">${script}</script>`;
  const server = createServer((_request, response) => response.end(html)).listen(0, "127.0.0.1");
  t.after(() => server.close());
  await once(server, "listening");
  const browser = await launch();
  t.after(() => browser.close());
  const page = await browser.newPage();
  await page.goto(`http://127.0.0.1:${server.address().port}`);
  return page;
}

test("a page gets the whole answer through a reload to another worker, and a killed node", async (t) => {
  const settings = { "recovery.max_age": "2m", "gateway.prefer_own_workers": true, "cluster.lease": "5s" };
  const cluster = await startCluster(t, 3, settings);
  const [first, second, third] = cluster.nodes;
  const file = join(cluster.directory, "app.cjs");
  const env = { NODE_PATH: path("node_modules"), LIMIT: join(cluster.directory, "limit") };
  const allow = (count) => writeFileSync(env.LIMIT, String(count));
  writeFileSync(file, WORKER);
  allow(20);
  const writer = cluster.spawn(file, [first], env);
  await untilWorkers(cluster.nodes, 1);
  const network = await startNetwork(t, first);
  const page = await openPage(t, network.url);
  async function assertShown(count) {
    await page.getByText(`word${count - 1}`).waitFor({ timeout: 60_000 });
    assert.equal(await page.textContent("#answer"), TOKENS.slice(0, count).join(""));
  }
  await assertShown(20);

  const other = cluster.spawn(file, [second], env);
  await untilWorkers(cluster.nodes, 2);
  network.leadTo(second);
  allow(120);
  await page.reload();
  await assertShown(120);
  await other.until("a request at the other worker", () => other.output.includes("got follow"));

  await second.stop("SIGKILL");
  allow(200);
  await writer.until("tokens that the page misses", () => writer.output.includes("token 150"));
  network.leadTo(third);
  await assertShown(200);
  allow(300);
  await assertShown(300);
  await until("the end", async () => (await page.title()) === "done");

  await page.reload();
  await assertShown(300);
  assert.equal(`${writer.output}${other.output}`.match(/got ask/g).length, 1);
});
