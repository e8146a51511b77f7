// A page of another origin logs in with a cookie, in Chromium behind the HAProxy configuration of `flotilla init`.
// The nodes have no setting for CORS.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { test } from "node:test";
import { Process, path, startCluster, untilWorkers } from "../lib/cluster.mjs";
import { HAPROXY, haproxyConfig } from "../lib/manual-configs.mjs";
import { openBrowser } from "../lib/pages.mjs";

/**
 * Each application listens on `PORT`, and allows `PAGE_ORIGIN` with credentials. `POST /login?user=NAME` sets a cookie.
 * It refuses a handshake without that cookie, and acknowledges the event `who` with the user.
 */
const APPLICATIONS = {
  "express-session": { file: "cookie-login.js", env: { NODE_OPTIONS: `--require "${path("node/register.js")}"` } },
  "FastAPI's CORSMiddleware": { file: "cookie_login.py" },
};

const CLIENT = readFileSync(path("node_modules/socket.io-client/dist/socket.io.min.js"), "utf8");
const newContext = openBrowser();

/** Resolves to the origin of a page that has the official client. Cookies ignore the port, but origins do not. */
async function startPage(t) {
  const server = createServer((_request, response) => response.end(`<!doctype html><script>${CLIENT}</script>`));
  t.after(() => server.close());
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

/** Resolves to the URL of HAProxy, which sends Socket.IO to the nodes, and other requests to `pages`. */
async function startHaproxy(t, cluster, pages) {
  const address = await cluster.reserve();
  const nodes = cluster.nodes.map(({ addresses }, index) => ({ id: `n${index}`, addresses }));
  const config = haproxyConfig("production", nodes, address).replace(
    /^ +use_backend nodes .*\n/m,
    "$&  default_backend pages\n",
  );
  const file = join(cluster.directory, "haproxy.cfg");
  writeFileSync(file, `${config}\nbackend pages\n  server application ${pages}\n`);
  const haproxy = new Process(HAPROXY, ["-db", "-f", file]);
  t.after(() => haproxy.stop("SIGKILL"));
  const url = `http://${address}`;
  const reaches = async (target) => (await fetch(target).catch(() => undefined))?.status < 500;
  await haproxy.until("both backends", async () => (await reaches(url)) && reaches(`${url}/socket.io/`));
  return url;
}

/** Runs in the page. Resolves to the user that the server sees, or to "refused". */
function whoAmI([url, options]) {
  return new Promise((resolve) => {
    const socket = globalThis.io(url, { withCredentials: true, reconnection: false, forceNew: true, ...options });
    socket.on("connect_error", () => resolve("refused")).on("disconnect", () => resolve("disconnected"));
    socket.on("connect", async () => {
      const { engine } = socket.io;
      if (!options.transports && engine.transport.name === "polling")
        await new Promise((done) => engine.once("upgrade", done));
      resolve(await socket.emitWithAck("who"));
    });
  });
}

for (const [name, { file, env }] of Object.entries(APPLICATIONS)) {
  test(`a cross-origin cookie login with ${name}`, async (t) => {
    const cluster = await startCluster(t, 3, { "engine.trust_proxy": '["127.0.0.1"]', "engine.check_origin": true });
    const [friend, stranger, pages] = await Promise.all([startPage(t), startPage(t), cluster.reserve()]);
    cluster.spawn(path(`test/apps/${file}`), cluster.nodes, { ...env, PAGE_ORIGIN: friend, PORT: pages.split(":")[1] });
    await untilWorkers(cluster.nodes, 1);
    const url = await startHaproxy(t, cluster, pages);
    const page = await (await newContext(t)).newPage();
    // The header makes the browser send a preflight before each request.
    const ways = [{}, { transports: ["websocket"] }, { transports: ["polling"], extraHeaders: { "x-version": "1" } }];
    const users = () => Array.fromAsync(ways, (options) => page.evaluate(whoAmI, [url, options]));

    await page.goto(friend);
    assert.deepEqual(await users(), ["refused", "refused", "refused"]);
    await page.evaluate((login) => fetch(login, { method: "POST", credentials: "include" }), `${url}/login?user=ann`);
    assert.deepEqual(await users(), ["ann", "ann", "ann"]);
    await page.goto(stranger);
    assert.deepEqual(await users(), ["refused", "refused", "refused"]);
  });
}
