// A Python worker's joins and leaves return at once, and a confirmation waits for the node. The node is scripted.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { Cluster, path, until } from "../lib/cluster.mjs";
import { scriptedNode } from "../lib/scripted.mjs";

const connection = (id) => ({
  id,
  url: "/",
  headers: {},
  address: "127.0.0.1",
  port: 0,
  secure: false,
  remote: false,
  protocol: 4,
});
const connect = (s, auth = {}, stage = 0) => ["connect", s, s, `s${s}`, "/", stage, auth, connection(`c${s}`), [], {}];
const run = (s, ack, ...steps) => ["event", s, ["run", ...steps], 0, ack];
const JOIN = ["enter_room", ["s1", "a"]];
const CONFIRM = ["confirm_rooms", []];
/** Resolves to the `ask` of the next call of `confirm_rooms`. */
const barrierOf = async (link) => (await link.take("sockets_join")).at(-1);

async function start(t, app, env) {
  const [cluster, node] = [new Cluster(), await scriptedNode(t)];
  t.after(() => cluster.stop());
  const worker = cluster.spawn(path(`test/apps/${app}`), [node], env);
  let link;
  /** Ends the last link. Resolves to the next one, with the connected sockets 1 and 2. */
  async function relink() {
    link?.ws.terminate();
    link = await node.link({}, connect(1), connect(2));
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
      let link = await relink();

      await t.test(
        "a client's next event waits for all confirmations of a handler, and other clients do not",
        async () => {
          const first = run(1, 1, JOIN, CONFIRM, ["leave_room", ["s1", "a"]], CONFIRM, ["note", ["first"]]);
          link.send(first, run(1, 2, ["note", ["second"]]));
          for (const kind of ["join", "leave"]) {
            await link.take(kind);
            const barrier = await link.take("sockets_join");
            assert.deepEqual(barrier.slice(1, -1), ["/", [], [], []]);
            assert.deepEqual(await notesOf(link), []);
            link.send(["answered", barrier.at(-1), true]);
          }
          assert.deepEqual([(await link.take("ack"))[4], (await link.take("ack"))[4]], [1, 2]);
          assert.deepEqual(await notesOf(link), ["first", "second"]);
        },
      );

      await t.test("after the confirmation, the handler can wait for its client's next event", async () => {
        link.send(run(1, 3, JOIN, CONFIRM, ["call", ["question"], { to: "s1" }]), run(1, 4));
        link.send(["answered", await barrierOf(link), true]);
        await until("the second ack", () => link.frames.some((frame) => frame[0] === "ack" && frame[4] === 4));
        const question = await until("the question", () => link.frames.find(([kind]) => kind === "send"));
        link.send(["answer", question[5], ["yes"], 0]);
        await link.take("ack");
        assert.deepEqual((await link.take("ack"))[2], [[null, null, "yes"]]);
      });

      await t.test("calls for other workers' sockets, for filters and close_room do not wait", async () => {
        const filtered = ["leave_room", [null, "a"], { session: { team: 7 } }];
        link.send(run(1, 5, ["enter_room", ["far", "a"]], filtered, ["close_room", ["a"]]));
        for (const kind of ["sockets_join", "where", "sockets_leave"]) await link.take(kind);
        assert.equal((await link.take("ack"))[4], 5);
      });

      await t.test("an outage raises nothing and cancels the ack, but a limit does not cancel it", async () => {
        for (const [ack, code] of [
          [6, "NoQuorum"],
          [7, "TooManyRooms"],
        ]) {
          link.send(run(1, ack, JOIN, CONFIRM, ["note", [code]]));
          const ask = await barrierOf(link);
          link.send(["warning", "failed", code, ask, 0], ["answered", ask, false]);
        }
        assert.equal((await link.take("ack"))[4], 7);
        assert.deepEqual((await notesOf(link)).slice(2), ["NoQuorum", "TooManyRooms"]);
        await worker.until("a warning", () => /may not have taken effect: NoQuorum/.test(worker.output));
      });

      await t.test("connect waits neither for close_room nor for the rooms of its new socket", async () => {
        const steps = [
          ["enter_room", ["s3", "a"]],
          ["close_room", ["b"]],
        ];
        link.send(connect(3, { steps }));
        assert.deepEqual(await link.take("join"), ["join", 3, ["a"]]);
        await link.take("sockets_leave");
        await link.take("accept");
      });

      await t.test("beyond 1,024 waiting events, the oldest starts", async () => {
        link.send(run(1, 0, JOIN, CONFIRM));
        const ask = await barrierOf(link);
        link.send(run(1, 10), ...Array.from({ length: 1023 }, () => run(1, 0)));
        await notesOf(link);
        link.send(run(1, 11));
        assert.equal((await link.take("ack"))[4], 10);
        link.send(["answered", ask, true]);
        assert.equal((await link.take("ack"))[4], 11);
      });

      await t.test("a background task's confirmation delays no event", async () => {
        link.send(run(1, 0, ["background", CONFIRM]));
        const ask = await barrierOf(link);
        link.send(run(1, 12));
        assert.equal((await link.take("ack"))[4], 12);
        link.send(["answered", ask, true]);
      });

      if (MODE === "gevent") {
        await t.test(
          "a greenlet that blocks the process during a confirmation is logged with both places",
          async () => {
            const file = join(directory, "lock");
            link.send(run(1, 13, JOIN, CONFIRM), run(2, 0, ["block", [file]]));
            await worker.until("the report", () => /monkey patching.*in confirm_rooms.*in block/s.test(worker.output));
            writeFileSync(file, "");
            link.send(["answered", await barrierOf(link), true]);
            await link.take("ack");
          },
        );
      }

      await t.test("a lost link ends the wait, and the waiting event runs before disconnect", async () => {
        link.send(run(1, 8, JOIN, CONFIRM), run(1, 9, ["note", ["late"]]));
        await barrierOf(link);
        await notesOf(link);
        link.ws.terminate();
        await worker.until("the disconnect handler", () => /left after .*'late'/.test(worker.output));
        // A late handler of the three sockets would wait for the next link, and hold up the same socket there.
        await worker.until("all disconnect handlers", () => worker.output.match(/left after/g).length === 3);
      });

      await t.test("a change leaves at its call, with the earlier effects and their done", async () => {
        link = await relink();
        await notesOf(link);
        const file = join(directory, "job");
        const messages = [];
        link.ws.on("message", (message) => messages.push(JSON.parse(message).filter(Array.isArray)));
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

      await t.test("a handover releases the sockets only after the events that wait behind confirmations", async () => {
        link = await relink();
        const acks = [1, 2, 3, 4];
        link.send(...acks.map((ack) => run(1, ack, JOIN, CONFIRM)), ["stopping"]);
        for (const ack of acks) {
          const ask = await barrierOf(link);
          // Together, the commits take longer than a handover waits for other handlers.
          await delay(200);
          assert.equal(link.isReleased, false, `before the join of event ${ack}`);
          link.send(["answered", ask, true]);
        }
        await until("the release", () => link.isReleased);
      });
    });
  }

  test("flotilla_worker returns an awaitable, which raises for a failure", async (t) => {
    const link = await (await start(t, "awaited_rooms.py")).relink();
    for (const name of ["join", "leave", "sockets_join", "sockets_leave"]) {
      for (const outcome of ["done", "NoQuorum"]) {
        link.send(["event", 1, ["await", name], 0, 1]);
        const ask = (await link.take(name)).at(-1);
        if (outcome !== "done") link.send(["warning", "failed", outcome, ask, 0]);
        link.send(["answered", ask, outcome === "done"]);
        assert.deepEqual((await link.take("ack"))[2], [outcome]);
      }
    }
  });
});
