// The official admin UI in Chromium, served by one node, with a client of another node.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { io } from "socket.io-client";
import { three } from "../lib/nodes.mjs";
import { openBrowser } from "../lib/pages.mjs";
import { until } from "../lib/until.mjs";

describe("the official admin UI", () => {
  const open = openBrowser();

  async function logIn(t, password) {
    const page = await (await open(t, { viewport: { width: 1400, height: 900 } })).newPage();
    // The page asks other servers for its fonts.
    await page.route((url) => url.origin !== three[0].url, (route) => route.abort());
    await page.goto(`${three[0].url}/admin`);
    await page.getByLabel("Username").fill("admin");
    await page.getByLabel("Password").fill(password);
    await page.getByRole("button", { name: "Connect", exact: true }).click();
    return page;
  }

  test("a wrong password is refused", async (t) => {
    const page = await logIn(t, "wrong");
    await page.getByText(/invalid credentials/i).waitFor();
  });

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
    await page.locator("tr", { hasText: client.id }).getByRole("button").click();
    assert.equal(await until("the client to be disconnected", () => reason), "io server disconnect");
  });
});
