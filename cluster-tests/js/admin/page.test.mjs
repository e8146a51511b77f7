// The official admin UI in Chromium, served by one node, with a client of another node.

import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import { describe, test } from "node:test";
import { io } from "socket.io-client";
import { three } from "../lib/nodes.mjs";
import { openBrowser } from "../../../workers/test/lib/pages.mjs";
import { until } from "../lib/until.mjs";

/** Serves a node below `/rt/` and strips that prefix, as nginx does with `proxy_pass http://node/;`. */
async function belowSubPath(t, node) {
  const { hostname: host, port } = new URL(node.url);
  const strip = (url) => (url.startsWith("/rt/") ? url.slice("/rt".length) : "/outside-of-the-sub-path");
  const proxy = http.createServer((request, response) => {
    const { method, headers } = request;
    const forwarded = http.request({ host, port, method, headers, path: strip(request.url) }, (answer) => {
      answer.pipe(response.writeHead(answer.statusCode, answer.headers));
    });
    request.pipe(forwarded).on("error", () => response.destroy());
  });
  // Clients stay with polling.
  proxy.on("upgrade", (_request, socket) => socket.destroy());
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  t.after(() => proxy.close().closeAllConnections());
  return `http://127.0.0.1:${proxy.address().port}/rt`;
}

describe("the official admin UI", () => {
  const open = openBrowser();

  async function logIn(t, password, url = `${three[0].url}/admin`) {
    const page = await (await open(t, { viewport: { width: 1400, height: 900 } })).newPage();
    const remote = [];
    await page.route((asked) => asked.origin !== new URL(url).origin, (route) => (remote.push(route.request().url()), route.abort()));
    await page.goto(url);
    assert.deepEqual(remote, []);
    await page.getByLabel("Username").fill("admin");
    await page.getByLabel("Password").fill(password);
    await page.getByRole("button", { name: "Connect", exact: true }).click();
    return page;
  }

  test("a wrong password is refused", async (t) => {
    const page = await logIn(t, "wrong");
    await page.getByText(/invalid credentials/i).waitFor();
  });

  for (const path of ["/admin", "/admin/"]) {
    test(`it works at ${path} below a sub-path`, async (t) => {
      const page = await logIn(t, process.env.FLOTILLA_ADMIN_UI__PASSWORD, (await belowSubPath(t, three[0])) + path);
      await page.locator('nav a[href*="servers"]').click();
      await until("three nodes", async () => (await page.getByText("healthy", { exact: false }).count()) === 3);
    });
  }

  test("it lists all nodes, and disconnects a client of another node", async (t) => {
    const client = io(three[1].url, { forceNew: true });
    t.after(() => client.close());
    let reason;
    client.on("disconnect", (why) => (reason = why));
    await until("the client to connect", () => client.connected);
    const page = await logIn(t, process.env.FLOTILLA_ADMIN_UI__PASSWORD);
    await page.locator('nav a[href*="servers"]').click();
    await until("three nodes", async () => (await page.getByText("healthy", { exact: false }).count()) === 3);
    await page.locator('nav a[href*="sockets"]').click();
    const button = page.locator("tr", { hasText: client.id }).getByRole("button");
    await button.waitFor();
    // The page replaces icons while it renders, and a removed one has no style. So one call finds and reads them.
    const readDrawings = () => page.locator("body").evaluate((body) => {
      const drawing = (icon) => body.ownerDocument.defaultView.getComputedStyle(icon, "::before").maskImage;
      return [...body.querySelectorAll(".mdi")].map((icon) => [/mdi-\S+/.exec(icon.className)[0], drawing(icon)]);
    });
    let drawings;
    const areAllDrawn = async () => {
      drawings = await readDrawings();
      return drawings.some(([name]) => name === "mdi-logout") && drawings.every(([, drawing]) => drawing.includes("svg"));
    };
    await until("a drawing for each icon", areAllDrawn, () => drawings);
    const byName = new Map(drawings);
    assert.equal(new Set(byName.values()).size, byName.size, "each icon has a drawing of its own");
    await button.click();
    assert.equal(await until("the client to be disconnected", () => reason), "io server disconnect");
  });
});
