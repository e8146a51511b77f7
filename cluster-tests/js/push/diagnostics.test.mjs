// docs/operations/troubleshooting.md#my-message-does-not-arrive: the commands `explain` and `watch`, the call `rooms`, `count`, and the log of `dev`.

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { followAdvice } from "../../../workers/test/lib/advice.mjs";
import { Cluster, FLOTILLA, Process } from "../../../workers/test/lib/cluster.mjs";
import { NEWEST_RELEASE, releasedProgram } from "../../../workers/test/lib/releases.mjs";
import { serve } from "../../../workers/test/lib/servers.mjs";
import { KEY, call, connect, heardBy, note, ok, open, start, tokenFor } from "./push.mjs";

/** @typedef {{ addresses: { admin: string } }} Node */

const TOKEN = "the-token-of-the-operator";
const USER = { session: { user: "7" } };

/** @type {(node: Node, args: string[], env?: object) => Process} */
const run = (node, args, env = { FLOTILLA_ADMIN__TOKEN: TOKEN }) => new Process(FLOTILLA, [...args, "--admin", node.addresses.admin], env);

/** @type {(running: Process, pattern: RegExp) => Promise<unknown>} */
const prints = (running, pattern) => running.until(String(pattern), () => pattern.test(running.output));

/** @type {(t: import("node:test").TestContext, node: Node, covered: number, ...args: string[]) => Promise<Process>} */
async function watch(t, node, covered, ...args) {
  const watching = run(node, ["watch", ...args]);
  t.after(() => watching.stop("SIGKILL"));
  await watching.until("all nodes", () => watching.output.split("watching").length > covered);
  return watching;
}

test("on three nodes with push", async (t) => {
  const nodes = await start(t, 3, { "admin.token": TOKEN });
  const [first, second, third] = nodes;
  const client = await connect(t, third, { sub: "7", session: { floor: "7" }, rooms: ["news", "order:1", "order:2"] });
  // After this write, the first node knows the client.
  await heardBy(first, [client]);

  await t.test("explain and watch name each mistake in a target", async (t) => {
    const watching = await watch(t, second, 3, "--user", "7", "--event", "note");
    for (const [to, cause] of [
      [{ rooms: ["nwes"] }, /not in the room \["nwes"\]/],
      [{ namespace: "/kept", ...USER }, /in another namespace/],
      [{ rooms: ["news"], session: { floor: 7 } }, /the string "7" for "floor", not the number 7/],
      [{ rooms: ["news"], session: { team: 3 } }, /lacks the key "team"/],
      [{ rooms: ["news"], except: ["order:1"] }, /excluded by except: "order:1"/],
    ]) {
      await explains(to, "7", cause);
      assert.equal((await ok(first, "emit", { ...note(to, "private"), count: true })).recipients, 0);
      await prints(watching, cause);
    }
    await explains({ rooms: ["nwes"] }, "8", /0 sockets.*did you mean "news".*"8" is offline/s);
    await explains(note(USER, 1), "7", /1 socket.*would reach the user/s);
    assert.equal((await ok(first, "emit", { ...note(USER, "private"), count: true })).recipients, 1);
    await prints(watching, /n3 deliver/);
    assert.doesNotMatch(watching.output, /private/);
    assert.deepEqual(await heardBy(first, [client]), [["private"]]);
  });

  /** @type {(to: object, user: string, pattern: RegExp) => Promise<void>} */
  async function explains(to, user, pattern) {
    const command = run(first, ["explain", JSON.stringify(to), "--user", user]);
    assert.equal(await command.ended, 0, command.output);
    assert.match(command.output, pattern);
  }

  await t.test("explain says why push would refuse a body, and takes as many rooms as push", async () => {
    await explains({ ...note(USER, 1), except: ["news"] }, "7", /the HTTP API rejects this body: except: unknown field/);
    const rooms = Array.from({ length: 100_000 }, (_, at) => `room:${at}`);
    const body = JSON.stringify({ to: JSON.stringify({ rooms: [...rooms.slice(1), "news"] }) });
    const headers = { authorization: `Bearer ${TOKEN}` };
    const response = await fetch(`http://${first.addresses.admin}/explain`, { method: "POST", headers, body });
    assert.equal((await response.json()).recipients, 1);
  });

  await t.test("a batch gets the verdict of each position, and a volatile emit to another node gets none", async (t) => {
    const watching = await watch(t, second, 3, "--user", "7", "--event", "step");
    const [change, emit] = [{ to: USER, rooms: ["game"] }, { to: { rooms: ["game"] }, event: "step" }];
    await ok(first, "batch", { calls: [{ emit }, { join: change }, { emit }, { leave: change }, { emit }] });
    await call(first, "emit", { ...emit, to: USER, volatile: true });
    await prints(watching, /no verdict/);
    assert.deepEqual(watching.output.match(/reached=\w+/g), ["reached=false", "reached=true", "reached=false"]);
  });

  await t.test("the command push escapes the names of rooms", async () => {
    await ok(first, "join", { to: USER, rooms: ["odd\u009b\u202e"] });
    const args = ["push", "rooms", '{"prefix": "odd"}', "--url", first.addresses.push];
    const command = new Process(FLOTILLA, args, { FLOTILLA_PUSH_KEY: KEY });
    assert.equal(await command.ended, 0, command.output);
    assert.ok(command.output.includes('"odd\\u009b\\u202e"'), command.output);
  });

  await t.test("rooms come in pages", async () => {
    const page = await ok(first, "rooms", { prefix: "order:", limit: 1 });
    assert.deepEqual(page.rooms, [{ room: "order:1", sockets: 1, offline: 0 }]);
    const rest = await ok(first, "rooms", { prefix: "order:", after: page.next });
    assert.deepEqual(rest, { rooms: [{ room: "order:2", sockets: 1, offline: 0 }], next: null });
    assert.equal((await call(first, "batch", { calls: [{ emit: { ...note(USER, 1), count: true } }] })).status, 400);
  });

  await t.test("both commands need the token of the operator", async () => {
    for (const args of [["watch", "--user", "7"], ["explain", "{}"]]) {
      const command = run(first, args, {});
      assert.equal(await command.ended, 1);
      assert.match(command.output, /admin\.token/);
    }
  });

  await t.test("watch follows a recovery, and prints neither tokens nor control characters", async (t) => {
    const watching = await watch(t, first, 3, "--user", "9", "--payloads", "--json");
    const page = await connect(t, second, { sub: "9" }, "/kept");
    const [to, token] = [{ namespace: "/kept", rooms: ["user:9"] }, await tokenFor(first, { sub: "9" })];
    await page.emitWithAck("flotilla:token", token);
    await ok(first, "emit", note(to, { text: `\u001b\u009b ${token}`, password: "private" }));
    await heardBy(first, [page]);
    page.io.reconnection(false).engine.close();
    await prints(watching, /"disconnect".*"why"/);
    await first.until("the offline socket", async () => (await ok(first, "rooms", { namespace: "/kept" })).rooms.some(({ offline }) => offline));
    await explains(note(to, 1), "9", /gets the emit if it recovers/);
    await explains({ ...note(to, 1), volatile: true }, "9", /recovery does not replay volatile/);
    await call(first, "emit", { ...note(to, "volatile"), volatile: true });
    await prints(watching, /"kind":"emit".*recovery does not replay volatile/);
    await ok(first, "emit", note(to, "missed"));
    page.connect();
    for (const kind of ["connect", "event", "ack", "emit", "deliver", "recover", "replay"]) await prints(watching, RegExp(`"kind":"${kind}"`));
    assert.ok(watching.output.includes("\\u001b\\u009b (hidden)"));
    assert.doesNotMatch(watching.output, /private|eyJ[\w-]{20}/);
  });

  await t.test("a watch that is not read delays no client, and says that it has skipped", async (t) => {
    const watching = await watch(t, first, 3, "--room", "news");
    watching.child.kill("SIGSTOP");
    await ok(first, "batch", { calls: Array(250).fill({ emit: note({ rooms: ["news"] }, 1) }) });
    assert.equal((await heardBy(first, [client]))[0].length, 250);
    watching.child.kill("SIGCONT");
    await prints(watching, /n1 skipped/);
  });
});

test("watch explains the emit of a worker, also beside a node of the last release", async (t) => {
  const released = releasedProgram(t, NEWEST_RELEASE);
  if (!released) return;
  const cluster = new Cluster([released]);
  t.after(() => cluster.stop());
  const [, node, other] = (await cluster.start(3)).nodes;
  const watching = await watch(t, other, 3, "--user", "7", "--event", "note");
  const io = await serve(t, cluster, { node });
  io.on("connection", (socket) => {
    socket.setSession({ user: 7 });
    socket.join("news");
    for (const room of ["nwes", "news"]) io.to(room).emit("note");
  });
  open(t, other.url, {});
  for (const line of [/n3 join/, /n2 emit.*not in the room/, /n2 emit.*reached=true/, /n3 deliver/]) await prints(watching, line);
});

test("events that wait long for the webhook cause a warning", async (t) => {
  let release;
  const released = new Promise((resolve) => (release = resolve));
  const backend = createServer((_request, response) => released.then(() => response.end()));
  await once(backend.listen(0, "127.0.0.1"), "listening");
  t.after(() => backend.close().closeAllConnections());
  const [node] = await start(t, 1, {
    "webhook.url": `http://127.0.0.1:${backend.address().port}`,
    "webhook.secrets": `whsec_${"A".repeat(32)}`,
    "webhook.events": "position",
    "webhook.timeout": "10m",
  });
  const client = await connect(t, node, { sub: "7" });
  client.emit("position", 1).emit("position", 2);
  await node.until("the warning", async () => /waited for \d+ s at n1/.test((await node.status()).warnings));
  assert.ok((await node.metric("flotilla_webhook_queue_age_seconds")) >= 5);
  release();
  await prints(node, /WARN.*wait long for the webhook/);
  assert.deepEqual((await node.status()).warnings, []);
});

test("flotilla dev logs only the emits that reach nobody", async (t) => {
  const cwd = mkdtempSync(join(tmpdir(), "flotilla-diagnostics-"));
  const ports = ["listen", "admin", "push", "gateway"].flatMap((port) => ["--set", `${port}.address=127.0.0.1:0`]);
  const dev = new Process(FLOTILLA, ["dev", "--no-workers", ...ports], {}, { cwd });
  t.after(() => dev.stop("SIGKILL").then(() => rmSync(cwd, { recursive: true })));
  await prints(dev, /ready for development/);
  const addresses = JSON.parse(readFileSync(join(cwd, ".flotilla/addresses.json"), "utf8"));
  const node = { addresses, url: `http://${addresses.listen}` };
  await connect(t, node, { sub: "7", rooms: ["news"] });
  for (const room of ["news", "nwes"]) await ok(node, "emit", note({ rooms: [room] }, 1));
  await prints(dev, /emit reached nobody.*nwes.*did you mean/);
  assert.equal(dev.output.match(/reached nobody/g).length, 1);
});

test("a failing webhook shows in the status, and explain finds the ended socket of a token's user", async (t) => {
  const backend = createServer((_request, response) => response.writeHead(500).end());
  await once(backend.listen(0, "127.0.0.1"), "listening");
  t.after(() => backend.close().closeAllConnections());
  const [node] = await start(t, 1, {
    "webhook.url": `http://127.0.0.1:${backend.address().port}`,
    "webhook.secrets": `whsec_${"A".repeat(32)}`,
    "webhook.events": "order",
  });
  const client = await connect(t, node, { sub: "7" });
  for (let count = 0; count < 5; count++) client.emit("order");
  await node.until("the failures", async () => (await node.metric("flotilla_events_failed_total")) === 5);
  const advised = await followAdvice(t, node, /handlers fail for "order"/);
  client.emit("order");
  await prints(advised, /error .* user="7" event="order" .*500/);
  await ok(node, "disconnect", { to: USER });
  await node.until("the end", async () => (await node.metric("flotilla_connections")) === 0);
  const command = run(node, ["explain", JSON.stringify(USER)]);
  await command.ended;
  assert.match(command.output, /at n1: server namespace disconnect\n.* user "7", /);
});
