// The page of the server half of api.io's README (node/examples/api.rs), on three nodes.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { three } from "../lib/nodes.mjs";
import { twoPages } from "../../../workers/test/lib/pages.mjs";

describe("the page", () => {
  const open = twoPages();

  test("what a page of one node announces, the subscriptions of another node's page get", async (t) => {
    const { one, two, errors } = await open(t);
    await Promise.all([one.goto(three[0].url), two.goto(three[1].url)]);
    const line = (page, text) => page.locator("li", { hasText: text }).first().waitFor();
    /** Waits for an event's line, which ends with the name of the subscription. */
    const heard = (page, subscription, text) => {
      return page.locator("li", { has: page.locator("small", { hasText: subscription }), hasText: text }).first().waitFor();
    };
    for (const page of [one, two]) await page.locator("#state", { hasText: "connected" }).waitFor();
    await one.getByRole("link", { name: new URL(three[1].url).host, exact: true }).waitFor();
    await line(two, "The node exports");

    await one.locator("#sum button").click();
    await line(one, "1 + 2 =3");
    // What one page does is agreed in its order: when this is, so are its subscriptions.
    await two.locator("#send button").click();
    await heard(two, "myApi.event4", "hello");
    await one.locator("#announce").click();
    await heard(two, "myApi.event1", "Hello World!");
    await heard(two, "myApi.event2", "Hello, guest!");
    await heard(two, "myApi.event3#1", "value: 5");
    const text = await two.locator("#log").textContent();
    assert.ok(!text.includes("value: 3"), "its query is for 4 and more");

    const definitions = await (await fetch(`${three[2].url}/api.io/definitions.json`)).json();
    assert.deepEqual(definitions.myApi.sum, { type: "function", value: ["a", "b"] });
    assert.deepEqual(errors, []);
  });

  test("a module imports the client, and needs no other script", async (t) => {
    const { one, errors } = await open(t);
    await one.goto(`${three[0].url}/api.io/definitions.json`);
    const content = `
      import apiIo from "/socket.io/api.io.esm.js";
      await apiIo.connect();
      document.body.textContent = [await apiIo.myApi.sum(1, 2), typeof window.io, typeof window.apiIo].join();`;
    await one.addScriptTag({ type: "module", content });
    await one.getByText("3,undefined,undefined").waitFor();
    assert.deepEqual(errors, []);
  });
});
