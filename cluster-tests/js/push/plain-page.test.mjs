// The manual's code for the plain official client.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { untilConnected } from "../../../workers/test/lib/connect.mjs";
import { until } from "../lib/until.mjs";
import { Backend, WEBHOOK_SECRET, tokenOf, untilList } from "../presence/site.mjs";
import { RETRY_OPTIONS, openPage } from "./plain-page.mjs";
import { ok, start } from "./push.mjs";

const ends = [];
const stored = [];
let node;

before(async () => {
  const hooks = { after: (end) => ends.push(end) };
  const backend = await new Backend().start(hooks);
  backend.onEvent = ({ session, args }, response) => {
    stored.push(`${session.user}: ${args[0]}`);
    response.end();
  };
  const webhook = { "webhook.url": backend.url, "webhook.secrets": WEBHOOK_SECRET, "webhook.events": "say" };
  [node] = await start(hooks, 1, { "presence.rooms": "doc:*", ...webhook });
});
after(() => Promise.all(ends.map((end) => end())));

const respond = (sub, claims) => new Response(tokenOf(sub, claims));

test("the retries outlast a silent node, and an attempt outlasts the node's wait", () => {
  assert.ok(RETRY_OPTIONS.retries * RETRY_OPTIONS.ackTimeout > 25_000 + 20_000);
  assert.ok(RETRY_OPTIONS.ackTimeout > 10_000);
});

test("an offline page does not send its events as the next user", async (t) => {
  let user = "ann";
  const page = openPage(t, node.url, () => respond(user), RETRY_OPTIONS);
  await page.socket.emitWithAck("say", "first");
  user = "bob";
  page.socket.once("disconnect", () => page.socket.emit("say", "written by Ann"));
  page.socket.io.engine.close();
  await until("the page to stop", () => page.sentTo);
  assert.equal(page.socket.active, false);
  assert.deepEqual(new Set(stored), new Set(["ann: first"]));
});

test("a connected page stops when its refresh finds another user, or none", async (t) => {
  for (const later of [respond("bob"), new Response("", { status: 401 })]) {
    const responses = [respond("ann"), later];
    const page = openPage(t, node.url, () => responses.shift());
    await untilConnected(page.socket);
    await page.renew();
    assert.deepEqual([page.sentTo, page.socket.active], ["/login", false]);
  }
});

test("a page backs off while its token route fails, and then needs one token", async (t) => {
  let requests = 0;
  const route = () =>
    (requests += 1) <= 8 ? new Response("", { status: 503 }) : respond("cat", { exp: Date.now() / 1000 + 86_400 });
  const page = openPage(t, node.url, route, { speed: 50 });
  await until("the timer of the refresh", () => page.delays.length === 9);
  assert.equal(requests, 9);
  const longest = [1000, 2000, 4000, 8000, 10_000, 10_000, 10_000, 10_000];
  for (const [at, most] of longest.entries()) assert.ok(page.delays[at] >= most / 2 && page.delays[at] <= most);
  assert.ok(new Set(page.delays.slice(4, 8)).size > 1, "the delays have jitter");
  assert.ok(page.delays[8] > 40_000_000, "the refresh is due after half a day");
});

test("a page joins before it loads, keeps its lists apart, and does both again with a new socket", async (t) => {
  const page = openPage(t, node.url, () => respond("dan", { may_join: ["doc:*", "presence:doc:*"] }));
  const loads = [];
  const members = async () => (await ok(node, "sockets", { to: { rooms: ["doc:1"] } })).sockets.map(({ id }) => id);
  page.enter("doc:1", () => loads.push(page.socket.id));
  for (const room of ["presence:doc:1", "presence:doc:2", "admins"]) page.enter(room);
  const watcher = {
    get lists() {
      return Object.fromEntries(page.lists);
    },
  };
  for (const count of [1, 2]) {
    await until("the load", () => loads.length === count);
    assert.ok((await members()).includes(loads.at(-1)));
    await untilList(watcher, "doc:1", ["dan"]);
    await untilList(watcher, "doc:2", []);
    await until("the refusal", () => page.warnings.filter(([text]) => text === "admins was refused").length === count);
    page.lists.clear();
    page.socket.io.engine.close();
  }
});
