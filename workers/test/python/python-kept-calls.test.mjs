// Which calls a Python worker numbers, and what it sends again on its next link. The node is scripted.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { Cluster, path, until } from "../lib/cluster.mjs";
import { connectFrame } from "../lib/scripted-server.mjs";
import { scriptedNode } from "../lib/scripted.mjs";

const LOGIN = { recovery: true, claim: "claim" };
const connect = (s, options) => [...connectFrame(s, { rooms: ["deck"], ...options }), LOGIN];
const event = (name, ack = 0) => ["event", 1, [name], 0, ack];
/** The event of an emit, or else the kind of the frame. */
const nameOf = (frame) => (frame[0] === "emit" ? frame[4][0] : frame[0] === "send" ? frame[2][0] : frame[0]);

async function start(t, env) {
  const [cluster, node] = [new Cluster(), await scriptedNode(t)];
  t.after(() => cluster.stop());
  const worker = cluster.spawn(path("test/python/kept_calls.py"), [node], { FLOTILLA_SESSION_KEYS: "user", ...env });
  /** `calls` of a link has each frame with its number, or with 0. */
  async function nextLink(welcome, ...frames) {
    const link = await node.link(welcome, ...frames);
    const calls = [];
    link.ws.on("message", (text) => {
      const items = JSON.parse(text).slice(1);
      for (const [index, frame] of items.entries()) {
        if (!Array.isArray(frame)) continue;
        calls.push({ frame, number: typeof items[index - 1] === "number" ? items[index - 1] : 0 });
        if (nameOf(frame) === "question") link.send(["answer", frame.at(frame[0] === "emit" ? -2 : -1), [], 0]);
      }
    });
    const find = (name) =>
      until(
        name,
        () => calls.find(({ frame }) => nameOf(frame) === name),
        () => worker.output.split("\n"),
      );
    const numberOf = async (name) => (await find(name)).number;
    return Object.assign(link, { calls, find, numberOf });
  }
  return { worker, nextLink };
}

describe("a Python worker", { concurrency: 2 }, () => {
  for (const MODE of ["worker", "asgi", "threading", "gevent"]) {
    test(`${MODE} with seamless`, { concurrency: 1 }, async (t) => {
      const { worker, nextLink } = await start(t, { MODE, FLOTILLA_HANDOVER: "seamless" });
      let link = await nextLink({ settled: 0 }, connect(1, { stage: 0 }));
      const { process } = link.hello.calls;
      let last;

      await t.test("numbers no immediate effect, but the calls beside a handler and after its wait", async () => {
        assert.deepEqual(link.hello.calls, { process, link: 1, sent: 0 });
        await link.find("accept");
        link.send(["connected", 1]);
        assert.equal(await link.numberOf("greeting"), 0);
        link.send(event("mixed"));
        const numbers = await Promise.all(["immediate", "beside", "late"].map(link.numberOf));
        assert.deepEqual(numbers, [0, 1, 2]);
      });

      await t.test("numbers an immediate removal", async () => {
        link.send(event("remove"));
        assert.equal(await link.numberOf("leave"), 3);
      });

      await t.test("repeats the hello's values at a move, and sends nothing again", async () => {
        const previous = link;
        previous.send(["move", "ticket"]);
        link = await nextLink({ arrival: "token" });
        assert.deepEqual(link.hello.calls, previous.hello.calls);
        await previous.find("moved");
        previous.send(["moved"]);
        link.send(["resumed", []], event("remove"));
        last = await link.numberOf("leave");
        assert.ok(last > 3);
      });

      await t.test("sends the unsettled calls first on its next link", async () => {
        link.ws.terminate();
        link = await nextLink({ settled: 2 });
        assert.deepEqual([link.hello.calls.process, link.hello.calls.link], [process, 2]);
        await link.find("done");
        const expected = Array.from({ length: link.hello.calls.sent - 2 }, (_, index) => index + 3);
        const numbers = link.calls.slice(0, expected.length).map(({ number }) => number);
        assert.deepEqual(numbers, expected);
        assert.deepEqual(link.calls[0].frame.slice(0, 3), ["leave", ["/", "s1", "claim"], ["deck"]]);
      });

      await t.test("sends them again after its node has stopped", async () => {
        link.send(["settled", 3], ["stopping"]);
        link = await nextLink({ settled: 0 });
        assert.equal(await link.numberOf("leave"), last);
      });

      await t.test("does not warn of unsettled calls at a clean stop", async () => {
        await worker.stop("SIGTERM");
        assert.doesNotMatch(worker.output, /be lost|is lost|Traceback/);
      });
    });

    test(`${MODE} warns if it stops after a lost link with unsettled calls`, async (t) => {
      const { worker, nextLink } = await start(t, { MODE });
      const link = await nextLink({ settled: 0 }, connect(1), event("remove"));
      await link.find("leave");
      link.ws.terminate();
      const next = await nextLink({ settled: 0 });
      await next.find("leave");
      next.ws.removeAllListeners("message");
      next.ws.on("message", (text) => text.includes('"drain"') && next.ws.terminate());
      await worker.stop("SIGTERM");
      await until("the warning", () => /emits or changes may be lost, because this worker stops/.test(worker.output));
    });
  }

  for (const MODE of ["asgi", "threading", "gevent"]) {
    test(`${MODE} with reconnect numbers immediate effects and data`, async (t) => {
      const { nextLink } = await start(t, { MODE, FLOTILLA_HANDOVER: "reconnect" });
      const link = await nextLink({ settled: 0 }, connect(1, { stage: 0 }));
      await link.find("accept");
      link.send(["connected", 1], event("mixed"), event("rename"));
      for (const name of ["greeting", "immediate", "set_session", "data"]) assert.ok(await link.numberOf(name), name);
    });

    test(`${MODE} with python-socketio's rooms and sessions`, { concurrency: 1 }, async (t) => {
      const { nextLink } = await start(t, { MODE, FLOTILLA_HANDOVER: "seamless" });
      const link = await nextLink({ settled: 0 }, connect(1));
      await link.find("accept");

      await t.test("a handler's change of a shared key is an immediate effect", async () => {
        link.send(event("rename"));
        assert.equal(await link.numberOf("set_session"), 0);
      });

      await t.test("an emit after a join has a number unless it leaves with the `done`", async () => {
        const messages = [];
        link.ws.on("message", (text) => messages.push(String(text)));
        link.send(event("join"));
        const number = await link.numberOf("joined");
        const message = messages.find((text) => text.includes('"joined"'));
        assert.ok(number || (message.includes('"hall"') && message.includes('"done"')), message);
      });

      await t.test("a closed room stays closed while its removal waits for the quorum", async () => {
        link.send(["fenced"], event("close"));
        await link.find("sockets_leave");
        link.send(["rooms", 1, ["deck", "other"]], event("rooms", 1));
        assert.deepEqual((await link.find("ack")).frame[2], [["other", "s1"]]);
      });
    });
  }
});
