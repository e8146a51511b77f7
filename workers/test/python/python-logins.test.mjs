// The checks of a Python application decide who gets in, and with which session. The node is scripted.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Process, path, until } from "../lib/cluster.mjs";
import { connectFrame } from "../lib/scripted-server.mjs";
import { scriptedNode } from "../lib/scripted.mjs";

const RECOVERY = { pid: "m0VCZLIMCaTJ2Eknq_N3".repeat(2), offset: "9f3a61c07be2-1a-0" };
let lastNumber = 0;

async function start(t, [app, ...args], variables) {
  const node = await scriptedNode(t);
  const env = { FLOTILLA_URL: node.workersUrl, PYTHONPATH: path("python"), ...variables };
  const worker = new Process(path(".venv/bin/python"), [path(`test/apps/${app}`), ...args], env, { stdio: "pipe" });
  t.after(() => worker.stop("SIGKILL"));
  return { node, worker, says: (pattern) => worker.until(`${pattern}`, () => pattern.test(worker.output)) };
}

/** Resolves to the worker's frames for a new socket, when one of them has a kind of `last`. */
async function enter(link, { headers = {}, session = {}, tag, ...options }, last = ["accept", "refuse"]) {
  const s = ++lastNumber;
  const frame = connectFrame(s, { stage: 0, ...options });
  // The URL has no transport, because the headers decide whether the request is for a WebSocket.
  Object.assign(frame[7], { url: "/", headers });
  frame[10] = session;
  if (tag) frame[11] = { session: tag };
  link.send(frame);
  const own = () => link.frames.filter(([kind, number]) => kind !== "done" && number === s);
  await until("a verdict", () => own().some(([kind]) => last.includes(kind)), own);
  return { s, own, verdict: own().find(([kind]) => last.includes(kind))[0] };
}

async function checksRecoveries(t, link) {
  for (const [does, expected] of [
    ["admit", "send 32, admit, accept"],
    ["wait", "send 32"],
    ["refuse", "send 32, refuse"],
    ["disconnect", "send 32, refuse"],
    ["fail", "send 32, dropped, close, accept"],
  ]) {
    await t.test(`a check of a recovery that does "${does}" sends ${expected}`, async () => {
      const options = { stage: 2, check: "optional", auth: { ...RECOVERY, does } };
      const { own } = await enter(link, options, does === "wait" ? ["send"] : undefined);
      const kinds = own().flatMap(
        ([kind, , , , flags]) => ({ send: `send ${flags}`, data: [], join: [] })[kind] ?? kind,
      );
      assert.equal(kinds.join(", "), expected);
    });
  }
}

async function savesDataFirst(t, link) {
  await t.test("the data of a check precedes its admit", async () => {
    const { own } = await enter(link, { stage: 2, check: "required", auth: { ...RECOVERY, does: "note" } });
    const kinds = own().map(([kind]) => kind);
    assert.deepEqual(kinds.slice(0, 3), ["send", "data", "admit"]);
  });
}

async function showsRecovered(t, link) {
  await t.test("a check and the later handlers see recovered as true", async () => {
    for (const check of ["required", "optional"]) {
      const { s } = await enter(link, { stage: 2, check, data: { clicks: 3 }, auth: { ...RECOVERY, does: "note" } });
      link.send(["event", s, ["recovered"], 0, 1]);
      // The handler replaces `data`.
      assert.deepEqual((await link.take("ack"))[2], [{ was_recovered: true }, true]);
    }
  });
}

async function hidesAuthKeys(t, link) {
  await t.test("connect does not see the keys that Flotilla adds to auth", async () => {
    const own = { pid: "a1".repeat(20), offset: "20", flotilla: "yes" };
    const added = { ...RECOVERY, flotilla: 1, user: "ann" };
    for (const auth of [own, added]) {
      const socket = await enter(link, { auth });
      link.send(["connected", socket.s]);
      const greeting = await until("a greeting", () => socket.own().find(([kind]) => kind === "send"));
      assert.deepEqual(greeting[2][1], auth === added ? { user: "ann" } : auth);
    }
  });
}

async function keepsTokensApart(t, link, isFlask) {
  const update = async ({ s }, values = {}) => {
    link.send(["event", s, ["session", values], 0, 1]);
    return (await link.take("ack"))[2][0];
  };
  await t.test("each token has its own session", async () => {
    const common = { c: ++lastNumber, stage: 1, auth: { token: "token" } };
    const open = (namespace, tag, session) => enter(link, { ...common, namespace, session, tag });
    const red = await open("/red", "a", { role: "admin", budget: 7 });
    const blue = await open("/blue", "b", { role: "viewer" });
    const green = await open("/green", "b", { role: "viewer" });
    const theme = isFlask && { theme: "dark" };
    await update(red, { theme: "dark" });
    link.send(["session", red.s, { role: "owner", budget: 7 }]);
    assert.deepEqual(await update(blue), { role: "viewer", ...theme });
    await update(blue, { role: "guest" });
    assert.deepEqual(await update(green), { role: "guest", ...theme });
    assert.deepEqual(await update(red), { role: "owner", budget: 7, theme: "dark" });
  });
}

for (const MODE of ["worker", "threading", "flask"]) {
  test(MODE, async (t) => {
    const { node } = await start(t, ["logins.py"], { MODE, FLOTILLA_SESSION_KEYS: "role" });
    const link = await node.link();
    assert.deepEqual([link.hello.admits, Boolean(link.hello.separate_sessions)], [true, MODE === "threading"]);
    if (MODE !== "worker") await keepsTokensApart(t, link, MODE === "flask");
    if (MODE === "flask") return;
    await checksRecoveries(t, link);
    if (MODE === "worker") await savesDataFirst(t, link);
    if (MODE === "worker") await showsRecovered(t, link);
    await hidesAuthKeys(t, link);

    if (MODE === "worker") return;

    await t.test("connect(sid, environ) admits a recovery and the client package", async () => {
      for (const auth of [RECOVERY, { flotilla: 1 }, { flotilla: 1, token: "token" }])
        assert.equal((await enter(link, { namespace: "/short", auth })).verdict, "accept");
    });

    await t.test(
      "only a connected socket saves its connection, by which the next worker tells a handover",
      async () => {
        const { s, own } = await enter(link, { auth: RECOVERY });
        const hasData = () => own().some(([kind]) => kind === "data");
        await enter(link, {});
        assert.ok(!hasData());
        link.send(["connected", s]);
        await until("the data", hasData);
      },
    );
  });
}

test("the outer login and the origin decide before always_connect, however Socket.IO is mounted", async (t) => {
  const ways = ["aiohttp prefixes", "aiohttp domain", "nested mounts", "opaque middleware", "unknown path"];
  const { node, worker, says } = await start(t, ["mounts.py", ...ways]);
  for (const way of ways) {
    const link = await node.link({ path: "/live/socket.io/" });
    await t.test(way, async () => {
      for (const [login, expected] of [
        [{}, "refuse"],
        [{ cookie: "login=1", origin: "https://foreign.example" }, "refuse"],
        [{ cookie: "login=1" }, "accept"],
        [{}, "refuse"],
      ]) {
        for (const transport of [{ upgrade: "websocket" }, {}]) {
          const { verdict, own } = await enter(link, { headers: { host: "node.example", ...login, ...transport } });
          assert.equal(verdict, expected, worker.output);
          // After the close, the client repeats its handshake, and gets the application's response.
          assert.equal(own()[0][0], expected === "refuse" ? "close" : "accept");
        }
      }
      assert.doesNotMatch(worker.output, /Traceback/);
    });
    worker.child.stdin.write("\n");
  }
  await says(/refused a handshake at \/live\/socket.io\/ with status 403.*engine.path/);
});
