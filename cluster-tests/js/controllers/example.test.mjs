// LoopBack's example on three nodes (node/examples/controllers.rs): channels, messages, and the page.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { connectAll, unique } from "../lib/client.mjs";
import { three } from "../lib/nodes.mjs";
import { twoPages } from "../../../workers/test/lib/pages.mjs";

async function clients(t) {
  const all = await connectAll(t, three);
  for (const client of all) {
    client.heard = [];
    client.socket.onAny((event, ...args) => client.heard.push(JSON.stringify([event, ...args])));
  }
  return all;
}

function heard(client, ...event) {
  return client.until(JSON.stringify(event), () => client.heard.includes(JSON.stringify(event)));
}

describe("LoopBack's example", () => {
  test("a general message reaches its channels and sockets on every node", async (t) => {
    const [ann, bob, cid] = await clients(t);
    const channel = unique("channel");
    assert.deepEqual(await ann.ask("subscribe-to-channel", [channel]), [{ result: [channel] }]);
    const receiver = { to: [{ id: channel }, { id: bob.id }] };
    const message = { subject: "s", body: { text: "b" }, receiver, options: { o: 1 } };
    assert.deepEqual(await cid.ask("general-message", JSON.stringify(message)), [{ result: 2 }]);
    const sent = { subject: "s", body: { text: "b" }, options: { o: 1 } };
    await Promise.all([heard(ann, "message", sent), heard(bob, "message", sent)]);
    assert.ok(!cid.heard.includes(JSON.stringify(["message", sent])));
  });

  test("a forwarded message reaches everyone as it came", async (t) => {
    const all = await clients(t);
    const tag = unique("tag");
    assert.deepEqual(await all[0].ask("general-message-forward", { tag }, 2), [{}]);
    for (const client of all) await heard(client, "general-message-forward", { tag }, 2);
  });

  test("what is no list of channels, or no message, is an error to its sender", async (t) => {
    const [ann] = await clients(t);
    const [{ error: list }] = await ann.ask("subscribe-to-channel", "no list");
    assert.equal(list.code, "INVALID_ARGUMENT");
    const [{ error: name }] = await ann.ask("subscribe-to-channel", [""]);
    assert.deepEqual(name, { message: "a channel has a name", code: "E_CHANNEL" });
    const [{ error: message }] = await ann.ask("general-message", "{");
    assert.match(message.message, /EOF while parsing/);
    const [{ error: unknown }] = await ann.ask("only the log sees it");
    assert.equal(unknown.code, "UNKNOWN_EVENT");
  });
});

describe("the page", () => {
  const open = twoPages();

  test("pages on two nodes hear each other", async (t) => {
    const { one, two, errors } = await open(t);
    await Promise.all([one.goto(three[0].url), two.goto(three[1].url)]);
    const line = (page, text) => page.locator("li", { hasText: text }).first().waitFor();
    for (const page of [one, two]) await page.locator("#state", { hasText: "connected" }).waitFor();
    const press = (page, name) => page.getByRole("button", { name, exact: true }).click();

    await one.getByRole("link", { name: new URL(three[1].url).host, exact: true }).waitFor();

    await press(two, "Follow");
    await line(two, "You follow news.");
    await press(one, "Send to the channel");
    await line(one, "Sent to news.");
    await line(two, "newshello");
    await press(one, "Send to everyone");
    await line(one, "Sent to everyone.");
    await line(two, "to everyonehello");
    assert.equal(await one.locator("li", { hasText: "newshello" }).count(), 0, "it does not follow the channel");
    assert.deepEqual(errors, []);
  });
});
