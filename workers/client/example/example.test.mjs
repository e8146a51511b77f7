// `make example-react` in Chromium. SCREENSHOTS names a folder for pictures, and FAULTS=all adds the slow faults.

import assert from "node:assert/strict";
import { join } from "node:path";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";
import { launch } from "../../test/lib/pages.mjs";
import { FLOTILLA, Process, path, until } from "../../test/lib/cluster.mjs";

const WIDE = { width: 1180, height: 760 };
const PHONE = { width: 360, height: 700 };
const NODES = ["n1", "n2", "n3"];
/** Longer than a client needs to notice a silent node by its heartbeat. */
const PATIENCE = 90_000;

test("the glue has at most 15 lines", () => {
  const lines = readFileSync(path("client/example/page/realtime.ts"), "utf8").split("\n");
  assert.ok(lines.filter((line) => line && !line.startsWith("//")).length <= 15);
});

/** Resolves to `fallback` while the server is down. */
async function getJson(url, headers, fallback) {
  try {
    const response = await fetch(url, { headers });
    return response.ok ? await response.json() : fallback;
  } catch {
    return fallback;
  }
}

/** Waits until `read` returns `expected`. */
async function untilEqual(what, read, expected) {
  let last;
  const probe = async () => isDeepStrictEqual((last = await read()), expected) || delay(100);
  await until(what, probe, () => ({ last, expected }), PATIENCE);
}

test("the chat stores and shows each message once, and its lists are exact", async (t) => {
  const env = { PORT: "0", RESTART: "2", FLOTILLA_BIN: FLOTILLA };
  const example = new Process(process.execPath, [path("client/example/run.mjs")], env);
  const last = (pattern) => [...example.output.matchAll(new RegExp(pattern, "g"))].at(-1)?.[1];
  const pidOf = (name) => Number(last(`${name} runs. Try: kill -9 (\\d+)`));
  t.after(() => example.stop("SIGINT"));
  const browser = await launch();
  t.after(() => browser.close());
  const url = await example.until("the page", () => last("Open (\\S+)"), PATIENCE);
  const context = await browser.newContext();
  context.setDefaultTimeout(PATIENCE);
  const errors = [];
  context.on("weberror", (error) => errors.push(error.error().stack));
  // React reports its problems like this. The browser's own lines about failed requests have no arguments.
  context.on("console", (it) => it.type() === "error" && it.args().length > 0 && errors.push(it.text()));

  const statusOf = (name) => getJson(last(`${name} has .* at (http\\S+)`), {}, {});
  const untilReady = (name) => untilEqual(`${name} to be ready`, async () => (await statusOf(name)).ready, true);

  /** Resolves when the example has started the processes again. */
  async function kill(names, signal = "SIGKILL") {
    const pids = names.map(pidOf);
    for (const pid of pids) process.kill(pid, signal);
    await example.until("the restart", () => names.every((name) => !pids.includes(pidOf(name))), PATIENCE);
  }

  async function shoot(page, name) {
    if (process.env.SCREENSHOTS) await page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}.png`) });
  }

  async function logIn(user, device, viewport) {
    const page = await context.newPage();
    await page.setViewportSize(viewport);
    const nodeAt = (address) =>
      NODES.find((name) => address.includes(`//${last(`${name} has the clients at (\\S+),`)}/`));
    page.on("websocket", (socket) => (page.node = nodeAt(socket.url()) ?? page.node));
    page.received = [];
    page.on("websocket", (socket) => socket.on("framereceived", ({ payload }) => page.received.push(payload)));
    await page.goto(url);
    await page.getByLabel("Your name").fill(user);
    await page.getByLabel("This device").fill(device);
    await shoot(page, `login-${viewport.width}`);
    await page.getByRole("button", { name: "Log in" }).click();
    await page.locator("[data-room=joined]").waitFor();
    return page;
  }

  const texts = (page, selector) => () => page.locator(selector).allTextContents();
  const members = (page) => texts(page, "[aria-label=Members] b");
  const devices = (page) => texts(page, "[aria-label=Devices] b");

  const ann = await logIn("Ann", "Laptop", WIDE);
  const bob = await logIn("Bob", "Desktop", WIDE);
  const phone = await logIn("Ann", "Phone", PHONE);
  let pages = [ann, bob, phone];
  let room = "general";
  const sent = { general: [], design: [], random: [], board: [] };

  async function say(page, text = `Message ${sent[room].length + 1}`) {
    sent[room].push(text);
    await page.locator(".composer input").fill(text);
    await page.locator(".composer input").press("Enter");
  }

  async function enter(name) {
    room = name;
    for (const page of pages) await page.getByRole("button", { name: `# ${name}` }).click();
  }

  async function check() {
    const { secret } = JSON.parse(await bob.evaluate(() => globalThis.sessionStorage.login));
    const headers = { authorization: `Bearer ${secret}` };
    const stored = async () =>
      (await getJson(`${url}api/messages?room=chat:${room}`, headers, [])).map((it) => it.text);
    let inOrder;
    await untilEqual("the stored messages", async () => (inOrder = await stored()).toSorted(), sent[room].toSorted());
    for (const page of pages) {
      await untilEqual("the messages", texts(page, ".messages li:not([data-draft]) p"), inOrder);
      await untilEqual("no drafts", texts(page, "[data-draft]"), []);
      await untilEqual("the members", members(page), ["Ann", "Bob"]);
      await untilEqual("the status", texts(page, "[role=status]"), ["Connected"]);
    }
  }

  /** Ann and Bob write before, during and after the fault. */
  function step(name, fault) {
    return t.test(name, async () => {
      const chat = async () => {
        await say(ann);
        await say(bob);
      };
      await chat();
      await fault(chat);
      await chat();
      for (const node of NODES) await untilReady(node);
      await check();
    });
  }

  await t.test("without a fault, and on a phone", async () => {
    for (const [page, text] of [
      [bob, "Morning! Did the release go out?"],
      [ann, "Yes, ten minutes ago. I restarted the nodes one by one, and nobody noticed."],
      [phone, "Writing from the train now."],
      [bob, "Nice."],
      [bob, "The notes are at https://example.com/releases/2026/a-very-long-address-without-any-spaces-in-it"],
    ]) {
      await say(page, text);
      await check();
    }
    await untilEqual("the devices", devices(ann), ["Laptop", "Phone"]);
    const typeAndRead = async () => {
      await bob.locator(".composer input").press("a");
      return texts(ann, ".typing")();
    };
    await untilEqual("the typist", typeAndRead, ["Bob is typing…"]);
    await shoot(ann, "chat-wide");
    await shoot(phone, "chat-narrow");
    const isWiderThanPhone = (element) => element.scrollWidth > element.clientWidth;
    for (const part of ["html", "header", ".scroller"])
      assert.ok(!(await phone.locator(part).evaluate(isWiderThanPhone)));
    await phone.getByRole("button", { name: "People" }).click();
    await phone.getByRole("button", { name: "Log out Laptop" }).waitFor();
    await phone.emulateMedia({ colorScheme: "dark" });
    await shoot(phone, "people-narrow-dark");
  });

  /** The backend responds with 503 while the cluster has no quorum, and the page then asks the user to try again. */
  async function clickUntil(name, read, expected) {
    const button = ann.getByRole("button", { name });
    await button.click();
    const retryAndRead = async () => {
      if (await ann.getByRole("alert").isVisible()) await button.evaluateAll((found) => found[0]?.click());
      return read();
    };
    await untilEqual(`the effect of ${name}`, retryAndRead, expected);
  }

  await t.test("a logout ends one device", async () => {
    await clickUntil("Log out Phone", devices(ann), ["Laptop"]);
    await phone.getByText("This device has been logged out.").waitFor();
    await phone.close();
    pages = [ann, bob];
  });

  await t.test("a user who opens another room leaves the list", async () => {
    await bob.getByRole("button", { name: "# random" }).click();
    await untilEqual("Ann alone", members(ann), ["Ann"]);
    await untilEqual("Bob alone", members(bob), ["Bob"]);
    await enter("general");
    await check();
  });

  /** Bob goes around the page's controls, and the test reads all that his connection receives. */
  async function checkBobIsOutside(text) {
    await enter("board");
    await bob.getByText("# board is private").waitFor();
    bob.received = [];
    await say(ann, text);
    await ann.locator(".messages li:not([data-draft])", { hasText: text }).waitFor();
    const results = await bob.evaluate(async (room) => {
      const { client } = await import("/realtime.ts");
      const { authorization: headers } = await import("/api.ts");
      const rooms = [client.join("chat:*"), client.join(room), client.watch(room)];
      for (const it of rooms) while (it.status === "joining") await new Promise((changed) => it.subscribe(changed));
      const results = rooms.map((it) => it.status);
      for (const it of rooms) it.leave();
      results.push(await client.send("say", room, "Let me in").catch((error) => error.cause.status));
      for (const path of ["messages", "access"])
        results.push((await fetch(`/api/${path}?room=${room}`, { headers })).status);
      const body = JSON.stringify({ room, user: "Bob" });
      return [...results, (await fetch("/api/invite", { method: "POST", headers, body })).status];
    }, "chat:board");
    assert.deepEqual(results, ["refused", "refused", "refused", 403, 403, 403, 403]);
    assert.match(bob.received.join(), /Forbidden/);
    assert.doesNotMatch(bob.received.join(), /"room":"chat:board"/);
    await untilEqual("Ann alone", members(ann), ["Ann"]);
  }

  await t.test("an outsider can neither read a private room, post there, nor see its members", async () => {
    await checkBobIsOutside("The budget for next year is ready.");
    await shoot(bob, "private-outside");
  });

  await t.test("an invited user enters without a reload, and a removed one is outside again", async () => {
    const access = texts(ann, "[aria-label=Access] b");
    await ann.getByLabel("Name to invite").fill("Bob");
    await clickUntil("Invite", access, ["Ann", "Bob"]);
    await say(bob, "Thanks for the invitation. I will read it today.");
    await check();
    await shoot(ann, "private-inside");
    await clickUntil("Remove Bob", access, ["Ann"]);
    await checkBobIsOutside("Bob has left.");
    await enter("general");
  });

  await step("kill -9 of a user's node", (chat) => Promise.all([kill([ann.node]), chat()]));
  await step("kill -9 of the backend", (chat) => Promise.all([kill(["backend"]), chat()]));
  await step("kill -9 of all nodes, while the users open another room", async (chat) => {
    await Promise.all([kill(NODES), enter("design").then(chat)]);
  });

  if (process.env.FAULTS === "all") {
    for (const signal of ["SIGKILL", "SIGTERM"]) {
      for (const node of NODES)
        await step(`${signal} for ${node}`, (chat) => Promise.all([kill([node], signal), chat()]));
    }
    await step("the users open a room as the leader dies", async (chat) => {
      const { members: nodes } = await statusOf("n1");
      await Promise.all([kill([nodes.find(({ role }) => role === "leader").name]), enter("random").then(chat)]);
    });
    await step("the users open a room without a quorum", async (chat) => {
      const others = NODES.filter((node) => node !== ann.node);
      for (const node of others) process.kill(pidOf(node), "SIGSTOP");
      await untilEqual(
        "no quorum",
        async () => (await statusOf(NODES.find((it) => !others.includes(it)))).ready,
        false,
      );
      await enter("general");
      await chat();
      await kill(others);
    });
    await step("a node goes silent", async (chat) => {
      const silent = ann.node;
      process.kill(pidOf(silent), "SIGSTOP");
      await chat();
      await check();
      await kill([silent]);
    });
    await t.test("a logout ends a device that is offline", async () => {
      const tablet = await logIn("Ann", "Tablet", PHONE);
      const session = await context.newCDPSession(tablet);
      const conditions = { latency: 0, downloadThroughput: -1, uploadThroughput: -1 };
      await session.send("Network.enable");
      await session.send("Network.emulateNetworkConditions", { offline: true, ...conditions });
      await tablet.getByText("Connecting…").waitFor();
      await ann.getByRole("button", { name: "Log out Tablet" }).click();
      await untilEqual("the devices", devices(ann), ["Laptop"]);
      await session.send("Network.emulateNetworkConditions", { offline: false, ...conditions });
      await tablet.getByText("This device has been logged out.").waitFor();
    });
  }

  await t.test("the removed user is still outside", () => checkBobIsOutside("All nodes have restarted."));

  await t.test("a reloaded page has the same messages", async () => {
    await bob.reload();
    await enter("general");
    await check();
  });

  assert.deepEqual(errors, []);
  const pids = [...NODES, "backend"].map(pidOf);
  assert.equal(await example.stop("SIGINT"), 0);
  for (const pid of pids) assert.throws(() => process.kill(pid, 0), { code: "ESRCH" });
});
