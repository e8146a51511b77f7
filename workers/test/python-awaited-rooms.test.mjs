// When a Python worker's joins and leaves wait for the node, and when they return at once. The node is scripted.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { Cluster, path, until } from "./lib/cluster.mjs";
import { scriptedNode } from "./lib/scripted.mjs";

const CURRENT = { compatibility: "0.1.5", features: ["sessions", "confirmed_rooms"] };
const RELEASED = { compatibility: "0.1.5", features: ["sessions"] };
const connection = (id) => ({
  id,
  url: "/",
  headers: {},
  address: "127.0.0.1",
  secure: false,
  remote: false,
  protocol: 4,
});
const connect = (s, auth = {}, stage = 0) => ["connect", s, s, `s${s}`, "/", stage, auth, connection(`c${s}`), [], {}];
const run = (s, ack, ...steps) => ["event", s, ["run", ...steps], 0, ack];
const JOIN = ["enter_room", ["s1", "a"]];

async function start(t, app, env) {
  const [cluster, node] = [new Cluster(), await scriptedNode(t)];
  t.after(() => cluster.stop());
  const worker = cluster.spawn(path(`test/apps/${app}`), [node], env);
  let link;
  /** Ends the last link. Resolves to the next one, with the connected sockets 1 and 2. */
  async function relink(welcome) {
    link?.ws.terminate();
    link = await node.link(welcome, connect(1), connect(2));
    await link.take("accept");
    await link.take("accept");
    link.send(["connected", 1], ["connected", 2]);
    return link;
  }
  return { worker, relink, directory: cluster.directory };
}

/** Resolves to the notes of the worker, and shows that no other ack has come before. */
async function notesOf(link) {
  link.send(run(2, 99, ["notes", []]));
  const [, , [[notes]], , ack] = await link.take("ack");
  assert.equal(ack, 99);
  return notes;
}

describe("awaited rooms", { concurrency: 2 }, () => {
  for (const MODE of ["asgi", "threading", "gevent"]) {
    test(`python-socketio with ${MODE}`, { concurrency: 1 }, async (t) => {
      const { worker, relink, directory } = await start(t, "rooms.py", {
        MODE,
        FLOTILLA_WORKER_DRAIN_TIMEOUT: "60000",
      });
      let link = await relink(CURRENT);

      await t.test("a client's next event waits for all joins of a handler, and other clients do not", async () => {
        link.send(run(1, 1, JOIN, ["leave_room", ["s1", "a"]], ["note", ["first"]]), run(1, 2, ["note", ["second"]]));
        for (const kind of ["join", "leave"]) {
          const [, , , ask] = await link.take(kind);
          assert.deepEqual(await notesOf(link), []);
          link.send(["answered", ask, true]);
        }
        assert.deepEqual([(await link.take("ack"))[4], (await link.take("ack"))[4]], [1, 2]);
        assert.deepEqual(await notesOf(link), ["first", "second"]);
      });

      await t.test("after the join, the handler can wait for its client's next event", async () => {
        link.send(run(1, 3, JOIN, ["call", ["question"], { to: "s1" }]), run(1, 4));
        link.send(["answered", (await link.take("join"))[3], true]);
        await until("the second ack", () => link.frames.some((frame) => frame[0] === "ack" && frame[4] === 4));
        const question = await until("the question", () => link.frames.find(([kind]) => kind === "send"));
        link.send(["answer", question[5], ["yes"], 0]);
        await link.take("ack");
        assert.deepEqual((await link.take("ack"))[2], [[null, "yes"]]);
      });

      await t.test("calls for other workers' sockets, for filters and close_room wait too", async () => {
        const filtered = ["leave_room", [null, "a"], { session: { team: 7 } }];
        link.send(run(1, 5, ["enter_room", ["far", "a"]], filtered, ["close_room", ["a"]]));
        for (const kind of ["sockets_join", "where", "sockets_leave"]) {
          const ask = (await link.take(kind)).at(-1);
          await notesOf(link);
          link.send(["answered", ask, true]);
        }
        assert.equal((await link.take("ack"))[4], 5);
      });

      await t.test("an outage raises nothing and cancels the ack, but a limit does not cancel it", async () => {
        for (const [ack, code] of [
          [6, "NoQuorum"],
          [7, "TooManyRooms"],
        ]) {
          link.send(run(1, ack, JOIN, ["note", [code]]));
          const [, , , ask] = await link.take("join");
          link.send(["warning", "failed", code, ask, 0], ["answered", ask, false]);
        }
        assert.equal((await link.take("ack"))[4], 7);
        assert.deepEqual((await notesOf(link)).slice(2), ["NoQuorum", "TooManyRooms"]);
        await worker.until("a warning", () => /may not have taken effect: NoQuorum/.test(worker.output));
      });

      await t.test("connect waits for close_room, but not for the rooms of its new socket", async () => {
        const steps = [
          ["enter_room", ["s3", "a"]],
          ["close_room", ["b"]],
        ];
        link.send(connect(3, { steps }));
        assert.deepEqual(await link.take("join"), ["join", 3, ["a"]]);
        link.send(["answered", (await link.take("sockets_leave")).at(-1), true]);
        await link.take("accept");
      });

      await t.test("beyond 1,024 waiting events, the oldest starts", async () => {
        link.send(run(1, 0, JOIN));
        const [, , , ask] = await link.take("join");
        link.send(run(1, 10), ...Array.from({ length: 1023 }, () => run(1, 0)));
        await notesOf(link);
        link.send(run(1, 11));
        assert.equal((await link.take("ack"))[4], 10);
        link.send(["answered", ask, true]);
        assert.equal((await link.take("ack"))[4], 11);
      });

      await t.test("a background task's join delays no event", async () => {
        link.send(run(1, 0, ["background", JOIN]));
        const [, , , ask] = await link.take("join");
        link.send(run(1, 12));
        assert.equal((await link.take("ack"))[4], 12);
        link.send(["answered", ask, true]);
      });

      if (MODE === "gevent") {
        await t.test("a greenlet that blocks the process during a join is logged with both places", async () => {
          const file = join(directory, "lock");
          link.send(run(1, 13, JOIN), run(2, 0, ["block", [file]]));
          await worker.until("the report", () => /monkey patching.*in enter_room.*in block/s.test(worker.output));
          writeFileSync(file, "");
          link.send(["answered", (await link.take("join"))[3], true]);
          await link.take("ack");
        });
      }

      await t.test("a lost link ends the wait, and the waiting event runs before disconnect", async () => {
        link.send(run(1, 8, JOIN), run(1, 9, ["note", ["late"]]));
        await link.take("join");
        await notesOf(link);
        link.ws.terminate();
        await worker.until("the disconnect handler", () => /left after .*'late'/.test(worker.output));
        // A late handler of the three sockets would wait for the next link, and hold up the same socket there.
        await worker.until("all disconnect handlers", () => worker.output.match(/left after/g).length === 3);
      });

      await t.test("at a released node, a fetch confirms the join", async () => {
        link = await relink(RELEASED);
        link.send(run(1, 1, JOIN));
        assert.deepEqual(await link.take("join"), ["join", 1, ["a"]]);
        const ask = (await link.take("fetch"))[4];
        await notesOf(link);
        link.send(["sockets", ask, [], true]);
        assert.equal((await link.take("ack"))[4], 1);
      });

      await t.test("without the setting, nothing waits", async () => {
        link = await relink({ ...CURRENT, compatibility: null });
        link.send(run(1, 1, JOIN, ["close_room", ["a"]]));
        assert.deepEqual(await link.take("join"), ["join", 1, ["a"]]);
        await link.take("ack");
      });

      await t.test("with 0.1.6, a change leaves at its call, with the earlier effects and their done", async () => {
        link = await relink({ ...CURRENT, compatibility: "0.1.6" });
        await notesOf(link);
        const file = join(directory, "job");
        const messages = [];
        link.ws.on("message", (message) => messages.push(JSON.parse(message).slice(1)));
        const first = run(1, 1, ["emit", ["before"]], JOIN, ["block", [file]], ["note", ["joiner"]]);
        link.send(first, run(2, 2, ["note", ["other"]]), run(1, 3));
        assert.deepEqual(await link.take("join"), ["join", 1, ["a"]]);
        writeFileSync(file, "");
        for (let count = 0; count < 2; count++) await link.take("ack");
        if (MODE === "threading") return;
        await link.take("ack");
        const [[kind], ...rest] = messages.find((frames) => frames.some(([kind]) => kind === "join"));
        assert.deepEqual([kind, ...rest], ["emit", ["join", 1, ["a"]], ["done", 1]]);
        assert.deepEqual((await notesOf(link)).slice(-2), ["joiner", "other"]);
      });

      await t.test("confirm_rooms waits for the earlier changes in every mode", async () => {
        for (const compatibility of [null, "0.1.6"]) {
          link = await relink({ ...CURRENT, compatibility });
          link.send(run(1, 1, JOIN, ["confirm_rooms", []]));
          const barrier = await link.take("sockets_join");
          assert.deepEqual(barrier.slice(1, -1), ["/", [], [], []]);
          await notesOf(link);
          link.send(["answered", barrier.at(-1), true]);
          assert.equal((await link.take("ack"))[4], 1);
        }
      });

      await t.test("an emit to the guests of a sid reaches a socket that has joined them in connect", async () => {
        const steps = [
          ["enter_room", ["s3", "host"]],
          ["emit", ["news"], { to: "host", skip_sid: "host" }],
        ];
        link.send(connect(3, { steps }));
        await link.take("accept");
        link.send(["connected", 3]);
        assert.deepEqual((await link.take("emit")).slice(2, 4), [["flotilla:room:host"], []]);
      });

      await t.test("a handover releases the sockets only after the events that wait behind joins", async () => {
        link = await relink(CURRENT);
        const acks = [1, 2, 3, 4];
        link.send(...acks.map((ack) => run(1, ack, JOIN)), ["stopping"]);
        for (const ack of acks) {
          const [, , , ask] = await link.take("join");
          // Together, the commits take longer than a handover waits for other handlers.
          await delay(200);
          assert.equal(link.isReleased, false, `before the join of event ${ack}`);
          link.send(["answered", ask, true]);
        }
        await until("the release", () => link.isReleased);
      });
    });
  }

  test("flotilla_worker takes a socket out of the guests in the room of its own id", async (t) => {
    const link = await (await start(t, "awaited_rooms.py")).relink(CURRENT);
    link.send(["room", 1, "s1", true]);
    const [, , alone] = await link.take("join");
    assert.deepEqual(await link.take("sockets_leave"), ["sockets_leave", "/", alone, [], ["s1"]]);
    assert.deepEqual(await link.take("leave"), ["leave", 1, alone]);
  });

  test("flotilla_worker returns an awaitable, which raises for a failure", async (t) => {
    const { relink } = await start(t, "awaited_rooms.py");
    let link = await relink(CURRENT);
    for (const name of ["join", "leave", "sockets_join", "sockets_leave"]) {
      for (const outcome of ["done", "NoQuorum"]) {
        link.send(["event", 1, ["await", name], 0, 1]);
        const ask = (await link.take(name)).at(-1);
        if (outcome !== "done") link.send(["warning", "failed", outcome, ask, 0]);
        link.send(["answered", ask, outcome === "done"]);
        assert.deepEqual((await link.take("ack"))[2], [outcome]);
      }
    }
    link = await relink(RELEASED);
    link.send(["event", 1, ["await", "join"], 0, 1]);
    link.send(["warning", "failed", "NoQuorum", 0, 0], ["sockets", (await link.take("fetch"))[4], [], true]);
    assert.deepEqual((await link.take("ack"))[2], ["NoQuorum"]);
    link = await relink({ ...CURRENT, compatibility: null });
    link.send(["event", 1, ["plain"], 0, 1]);
    assert.deepEqual([await link.take("join"), (await link.take("ack"))[2]], [["join", 1, ["a"]], [true]]);
  });
});
