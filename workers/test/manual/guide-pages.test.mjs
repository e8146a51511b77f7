// Opens the samples of docs/getting-started/nodejs.md and docs/getting-started/python.md in two tabs of Chromium, at the application's own port.

import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { path, startCluster, until, untilWorkers } from "../lib/cluster.mjs";
import { launch } from "../lib/launch.mjs";
import { launch as launchBrowser } from "../lib/pages.mjs";
import { reservedPort } from "../lib/ports.mjs";

/** The files that each guide tells its reader to save, by the language of their block, and the start command. */
const GUIDES = {
  "getting-started/nodejs.md": { files: { js: "app.js" }, command: "node -r @flotilla/socket.io/register app.js" },
  "getting-started/python.md": {
    files: { python: "main.py", html: "index.html" },
    command: "python -m flotilla_socketio uvicorn main:app --port $PORT",
  },
};

for (const [guide, { files, command }] of Object.entries(GUIDES)) {
  test(`a message passes between two tabs of the sample in ${guide}`, async (t) => {
    // Not every build of the tests embeds the browser client.
    const cluster = await startCluster(t, 1, { "socketio.client_dir": path("node_modules/socket.io-client/dist") });
    const text = readFileSync(path(`../docs/${guide}`), "utf8");
    for (const [language, name] of Object.entries(files)) {
      writeFileSync(join(cluster.directory, name), text.split(`\`\`\`${language}\n`)[1].split("```")[0]);
    }
    const port = await reservedPort(t);
    const env = { PROJECT: cluster.directory, PORT: port, NODE_PATH: path("node_modules") };
    launch(t, ["sh", "-c", `cd "$PROJECT" && exec ${command}`], env, cluster);
    await untilWorkers(cluster.nodes, 1);
    const url = `http://127.0.0.1:${port}/`;
    await until("the page", async () => (await fetch(url).catch(() => undefined))?.ok);

    const browser = await launchBrowser();
    t.after(() => browser.close());
    const tabs = [await browser.newPage(), await browser.newPage()];
    for (const tab of tabs) await tab.goto(url);
    for (const tab of tabs) await tab.waitForFunction("socket.connected");

    await tabs[0].fill("input", "ahoy");
    await tabs[0].click("button");
    for (const tab of tabs) await tab.getByText("ahoy").waitFor();
  });
}
