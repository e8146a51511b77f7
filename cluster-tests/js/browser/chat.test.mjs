// The chat of the demo page in Debian's Chromium. `demo/` tests the page while nodes fail.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { connect, unique } from "../lib/client.mjs";
import { message, say, showsOnline, visit } from "../lib/demo-page.mjs";
import { three } from "../lib/nodes.mjs";
import { openBrowser } from "../../../workers/test/lib/pages.mjs";

const DEMO = { namespace: "/relay-demo" };

/** Passes the WebSockets of a context on. `change` gets each message of a node, and returns those for the page. */
async function intercept(context, change) {
  const sockets = [];
  await context.routeWebSocket(/socket\.io/, (socket) => {
    sockets.push(socket);
    socket.connectToServer().onMessage((text) => change(text).forEach((changed) => socket.send(changed)));
  });
  return sockets;
}

describe("demo page", () => {
  const open = openBrowser();
  const enter = async (t, node, name, room) => visit(await open(t), node.url, { name, room });

  test("two pages on two nodes see each other's messages", async (t) => {
    const room = unique("room");
    const ann = await enter(t, three[0], "Ann", room);
    const bob = await enter(t, three[1], "Bob", room);
    await ann.locator(`.tile.own[data-node=${three[0].id}]`).waitFor();
    await bob.locator(`.tile.own[data-node=${three[1].id}]`).waitFor();

    await say(ann, "room", "Ahoy! Which node are you on?");
    await message(bob, `AnnAhoy! Which node are you on?via ${three[0].id}`).waitFor();
    await say(bob, "room", "Another one.");
    await Promise.all([ann, bob].map((page) => message(page, "Another one.").waitFor()));
    assert.equal(await message(bob, "").count(), 2);
    assert.deepEqual([...ann.errors, ...bob.errors], []);
  });

  test("markup in a message or a name is text, and data of other shapes is ignored", async (t) => {
    const room = unique("room");
    const page = await enter(t, three[2], "Cat", room);
    const attack = "<img src=x onerror=\"document.title='owned'\"><script>document.title='owned'</script>";
    const client = await connect(t, three[0], DEMO);
    const whole = { from: attack, text: attack, node: attack, to: attack };
    for (const data of [null, 7, "text", [attack], { ...whole, from: 1 }, { ...whole, to: {} }, { text: attack }, Buffer.from([1])]) {
      await client.done("room", room, data);
    }
    await client.done("room", room, whole);
    await message(page, attack).waitFor();
    assert.equal(await message(page, "").count(), 1);
    assert.equal(await page.locator("#messages img, #messages script").count(), 0);
    assert.equal(await page.title(), "Flotilla demo");
    assert.deepEqual(page.errors, []);
  });

  test("another room is another conversation", async (t) => {
    const [here, there] = [unique("room"), unique("room")];
    const ann = await enter(t, three[0], "Ann", here);
    const bob = await enter(t, three[1], "Bob", there);
    await say(ann, "room", "only for here");
    await message(ann, "only for here").waitFor();
    await bob.fill("#room", here);
    await bob.click("#who button");
    await bob.locator("li.note", { hasText: `You are Bob in ${here}, with 1 other.` }).waitFor();
    await say(ann, "room", "for both of us");
    await message(bob, "for both of us").waitFor();
    assert.equal(await message(bob, "only for here").count(), 0);
  });

  test("an offline page blames no node, then enters only its last room and sends its messages in order", async (t) => {
    const [first, skipped, last] = [unique("room"), unique("room"), unique("room")];
    const context = await open(t);
    const ann = await visit(context, three[0].url, { name: "Ann", room: first });
    const bob = await enter(t, three[1], "Bob", last);
    await ann.locator(".tile", { hasText: "tick" }).nth(2).waitFor();
    await context.setOffline(true);
    await ann.locator("#outage", { hasText: "This browser cannot reach any node" }).waitFor();
    for (const room of [skipped, last]) {
      await ann.fill("#room", room);
      await ann.click("#who button");
    }
    const texts = ["one", "two", "three", "four"].map((text) => `message ${text}`);
    for (const text of texts) await say(ann, "room", text);
    await context.setOffline(false);

    await message(bob, texts.at(-1)).waitFor();
    assert.deepEqual((await message(bob, "").allTextContents()).join().match(/message (one|two|three|four)/g), texts);
    assert.doesNotMatch(await ann.locator("#events").textContent(), /is down|majority/);
    const client = await connect(t, three[2], DEMO);
    for (const room of [first, skipped, last]) await client.done("room", room, { from: "Dan", text: `for ${room}`, node: "elsewhere" });
    await message(ann, `for ${last}`).waitFor();
    assert.equal(await message(ann, "Dan").count(), 1);
    assert.deepEqual(ann.errors, []);
  });

  test("a reserved room and a user who does not exist are rejected", async (t) => {
    const room = unique("room");
    const page = await enter(t, three[0], "Ann", room);
    await page.fill("#room", "demo:online");
    await page.click("#who button");
    await page.locator("li.note", { hasText: "the name demo:online is reserved" }).waitFor();
    await say(page, "user", "Anybody?", unique("user"));
    await page.locator("li.note", { hasText: /Not sent, because .* is not online: Anybody/ }).waitFor();
    await say(page, "user", "A note to myself", "Ann");
    await message(page, "A note to myself").waitFor();
    assert.equal(new URL(page.url()).searchParams.get("room"), room);
  });

  test("only a submitted form counts, a reload keeps the room, and all figures fit on a phone", async (t) => {
    const page = await enter(t, three[0], "Ann", unique("room"));
    const room = unique("room");
    const isIn = (team) => page.locator("li.note", { hasText: RegExp(`You are Ann in ${room},.*team is ${team}`) }).waitFor();
    await page.fill("#room", room);
    await page.click("#who button");
    await isIn("red");
    await page.fill("#room", "  ");
    await page.click("#who button");
    await page.selectOption("#team", "blue");
    await isIn("blue");
    await page.reload();
    await isIn("");
    await page.setViewportSize({ width: 320, height: 640 });
    const overflows = await page.locator("#ticker").evaluate((ticker) => {
      ticker.querySelector("#missed").textContent = "12345";
      return ticker.scrollWidth > ticker.clientWidth;
    });
    assert.equal(overflows, false);
  });

  test("the ticker counts a tick that is missing, and one that comes twice", async (t) => {
    const context = await open(t);
    let ticks = 0;
    await intercept(context, (text) => {
      if (!text.includes('"tick"') || !text.includes(`"${three[0].id}"`)) return [text];
      ticks += 1;
      return { 2: [], 4: [text, text] }[ticks] ?? [text];
    });
    const page = await visit(context, three[0].url, { name: "Ann" });
    await page.locator("#ticker", { hasText: "missed 1, doubled 1" }).waitFor();
  });

  test("on nodes without presence, the page names the setting", async (t) => {
    const page = await enter(t, three[0], "Ann", unique("room"));
    await page.locator("#no-presence", { hasText: "presence.rooms=demo:online" }).waitFor();
  });

  test("of a large room the page shows the count, until the list returns", async (t) => {
    const context = await open(t);
    const sockets = await intercept(context, (text) => [text]);
    const page = await visit(context, three[0].url, { name: "Ann", room: unique("room") });
    const send = (packet) => sockets.at(-1).send(`42/relay-demo,${JSON.stringify(["presence", { room: "demo:online", ...packet }])}`);
    send({ count: 201, members: null });
    send({ count: 201, joined: [{ user: "Bob" }], left: [] });
    await page.locator("#presence", { hasText: "Online 201" }).locator("#counted").waitFor();
    assert.equal(await page.locator("#online li").count(), 0);
    send({ count: 1, members: [{ user: "Cat" }] });
    await showsOnline(page, ["Cat"]);
  });

  test("a page whose socket was ended enters its room again with a new one", async (t) => {
    const [room, context] = [unique("room"), await open(t)];
    let isEnded = false;
    // With a wrong secret, the page cannot recover its first socket.
    const sockets = await intercept(context, (text) => [isEnded ? text : text.replace(/"pid":"[^"]*"/, '"pid":"lost"')]);
    const ann = await visit(context, three[0].url, { name: "Ann", room });
    isEnded = true;
    await sockets[0].close();
    await ann.locator("#events li", { hasText: "with a new socket" }).waitFor();
    await ann.locator("li.note", { hasText: `You are Ann in ${room}` }).nth(1).waitFor();
    const client = await connect(t, three[1], DEMO);
    await client.done("room", room, { from: "Dan", text: "welcome back", node: "elsewhere" });
    await message(ann, "welcome back").waitFor();
  });

  test("where a program serves the page with the relay's events alone, it is a plain chat", async (t) => {
    const [room, context] = [unique("room"), await open(t)];
    await context.routeWebSocket(/socket\.io/, (socket) => {
      const server = socket.connectToServer();
      const refusal = '44/relay-demo,{"message":"Invalid namespace"}';
      socket.onMessage((text) => (text.startsWith("40/relay-demo") ? socket.send(refusal) : server.send(text)));
    });
    const ann = await visit(context, three[0].url, { name: "Ann", room });
    const client = await connect(t, three[1]);
    await client.done("room", room, { from: "Dan", text: "in the main namespace", node: "elsewhere" });
    await message(ann, "in the main namespace").waitFor();
    assert.equal(await ann.locator("#cluster").isVisible(), false);
  });
});
