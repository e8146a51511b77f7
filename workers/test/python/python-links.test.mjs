// A Python worker moves its link, leaves a silent node, and reports what it drops. The node is scripted.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { join } from "node:path";
import { describe, test } from "node:test";
import { Cluster, path, until, within } from "../lib/cluster.mjs";
import { scriptedNode } from "../lib/scripted.mjs";

const WELCOME = { max_message_bytes: 2 ** 24 };
const EPOCH = 7;
const CONNECTION = { url: "/", headers: {}, address: "127.0.0.1", port: 0, secure: false, protocol: 4, epoch: EPOCH };
const [, VERSION] = /^version = "(.*)"$/m.exec(readFileSync(path("python/pyproject.toml"), "utf8"));

function connect(number, { remote = true, namespace = "/" } = {}) {
  return [
    "connect",
    number,
    number,
    `s${number}`,
    namespace,
    1,
    {},
    { ...CONNECTION, id: `c${number}`, remote },
    [],
    {},
  ];
}
const event = (socket, ack, ...args) => ["event", socket, args, 0, ack];
const framesOf = (link, kind) => link.frames.filter(([first]) => first === kind);
const doneOf = (link) => framesOf(link, "done").reduce((sum, [, count]) => sum + count, 0);
const framesIn = (message) => [JSON.parse(message)].flat().slice(1);

/** The node has one address, as behind a balancer. It treats the next dials as `dials` says, and takes all others. */
async function start(t, env) {
  const dials = [];
  const verifyClient = (_request, decide) => (dials.shift() ?? (() => decide(true)))(decide);
  const [cluster, node] = [new Cluster(), await scriptedNode(t, { verifyClient })];
  t.after(() => cluster.stop());
  const worker = cluster.spawn(path("test/apps/links.py"), [node], env);
  const says = (pattern) =>
    until(
      `${pattern}`,
      () => pattern.test(worker.output),
      () => worker.output.split("\n"),
    );
  async function link(welcome, ...connects) {
    const link = await node.link({ ...WELCOME, ...welcome }, ...connects);
    for (const frame of connects) if (frame[0] === "connect") await link.take("accept");
    return link;
  }
  return { worker, dials, says, link, directory: cluster.directory };
}

/** Asks for a move, also after the worker has given up because the machine stood still. */
function askToMove(link) {
  const repeat = (message) =>
    framesIn(message).some(([kind, token]) => kind === "moved" && token === null) && link.send(["move", "ticket"]);
  link.ws.on("message", repeat);
  link.send(["move", "ticket"]);
}

describe("a Python worker", { concurrency: 4 }, () => {
  for (const MODE of ["worker", "asgi", "threading", "gevent"]) {
    test(`${MODE}: reports the events of a lost node's own client that have not run`, async (t) => {
      const { worker, says, link: nextLink } = await start(t, { MODE });
      const link = await nextLink({}, connect(1, { remote: false }));
      link.send(...Array(1000).fill(event(1, 0, "note", "ran-1")));
      link.ws.close();
      await says(/disconnect s1/);
      const left = () => Number(/before (\d+) client events/.exec(worker.output)?.[1] ?? 0);
      await until("all events", () => worker.output.split("ran-1").length - 1 + left() === 1000);
    });

    test(MODE, { concurrency: 1 }, async (t) => {
      const { worker, dials, says, link: nextLink } = await start(t, { MODE, FLOTILLA_WORKER_DRAIN_TIMEOUT: "100" });
      const placement = { placement: "query" };
      let link = await nextLink({ ...placement, link: "first" }, connect(1), connect(2, { remote: false }));

      await t.test("names its package, and offers to move", () => {
        assert.deepEqual([link.hello.package, link.hello.moves], [`python ${VERSION}`, true]);
      });

      await t.test("stays if no node takes its link", async () => {
        dials.push(...Array(8).fill((decide) => decide(false, 503)));
        link.send(["move", "ticket"]);
        assert.deepEqual(await link.take("moved"), ["moved", null]);
        dials.length = 0;
        link.send(event(1, 1, "epoch"));
        assert.deepEqual((await link.take("ack"))[2], [EPOCH]);
      });

      await t.test("moves with its sockets, running handlers and open questions", async () => {
        link.send(event(1, 2, "ask"));
        const question = (await link.take("send"))[5];
        const previous = link;
        dials.push((decide) => decide(false, 503));
        askToMove(previous);
        const other = await nextLink({ ...placement, placement: "single", arrival: "another placement" });
        await until("the end of a link with another placement", () => other.ws.readyState === other.ws.CLOSED);
        link = await nextLink({ ...placement, link: "second", arrival: "token" });
        assert.equal(link.hello.ticket, "ticket");
        await until("the switch", () => framesOf(previous, "moved").some(([, token]) => token === "token"));
        const written = previous.frames.length;
        const closed = once(previous.ws, "close");
        previous.send(event(2, 3, "epoch"), ["stopping"], ["moved"]);
        assert.equal((await within("the close", closed))[0], 1000);
        link.send(["resumed", [1]], ["answer", question, ["yes"], 0]);
        await until("both acks, and five frames done", () => framesOf(link, "ack").length === 2 && doneOf(link) === 5);
        const acks = Object.fromEntries(framesOf(link, "ack").map(([, , args, , ack]) => [ack, args]));
        assert.deepEqual(acks, { 2: ["yes"], 3: [EPOCH] });
        assert.deepEqual([previous.frames.length, link.isReleased], [written, false]);
        link.frames.length = 0;
      });

      await t.test("reports each event that no handler completes", async () => {
        for (const [frame, ...expected] of [
          [event(1, 0, "\ud800unknown"), 1, "no_listener", "?unknown", null],
          [event(1, 0, "disconnect"), 1, "no_listener", "disconnect", null],
          [event(1, 0, 7), 1, "no_listener", "7", null],
          [event(1, 0, "fail"), 1, "handler_failed", "fail", "KeyError: 'order'"],
          [event(9, 0, "epoch"), 9, "socket_ended", "epoch", null],
        ]) {
          link.send(frame);
          assert.deepEqual(await link.take("dropped"), ["dropped", ...expected]);
        }
        if (MODE === "worker") return;
        link.send(connect(3, { namespace: "/shop" }));
        await link.take("accept");
        link.send(event(3, 0, "buy"), event(3, 4, "sell"));
        assert.deepEqual(await link.take("dropped"), ["dropped", 3, "no_listener", "sell", null]);
        assert.deepEqual((await link.take("ack"))[2], []);
      });

      await t.test(
        "takes an event of any size, and refuses an ack beyond the node's limit with the cause",
        async () => {
          link.ws.send(JSON.stringify([1, ["event", 1, ["measure", { _placeholder: true, num: 0 }], 1, 5]]));
          link.ws.send(Buffer.alloc(20e6));
          assert.deepEqual((await link.take("ack"))[2], [20e6]);
          link.send(event(1, 6, "large", 2 ** 24));
          // The report can overtake the frame `dropped`.
          await until("both reports", () => ["dropped", "backlog"].every((kind) => framesOf(link, kind).length > 0));
          assert.match(framesOf(link, "dropped")[0][4], /too large.*Send it in parts/);
          assert.equal(framesOf(link, "backlog")[0][3], 1);
          link.frames.length = 0;
        },
      );

      await t.test("warns and reports if its emits pile up", async () => {
        link.ws.pause();
        link.send(event(1, 7, "large", 15e6));
        await says(/emits pile up in this worker: 15\d{6} bytes/);
        link.ws.resume();
        await until("an old backlog", () => framesOf(link, "backlog").some(([, bytes, ms]) => bytes > 15e6 && ms > 0));
        await until("the end of the backlog", () => framesOf(link, "backlog").at(-1)[1] === 0);
      });

      await t.test("after a move, knows which clients end with its node, and names the lost link", async () => {
        link.ws.terminate();
        dials.push(() => {});
        link = await nextLink({ link: "third", silence_ms: 200 });
        assert.equal(link.hello.replaces, "second");
        await says(/^disconnect s1 transport close$/m);
        await says(/^disconnect s2 handover$/m);
        const runs = worker.output.match(/^(dis)?connect .*/gm).sort();
        assert.deepEqual(runs, ["connect s1", "connect s2", "disconnect s1 transport close", "disconnect s2 handover"]);
      });

      await t.test("leaves a silent node when another responds, and says when it was blocked itself", async (t) => {
        link = await nextLink({ heartbeat_ms: 500, timeout_ms: 2000 }, connect(4), event(4, 0, "block", 2));
        assert.equal(link.hello.replaces, "third");
        const { ws } = link;
        const pings = setInterval(() => ws.ping(), 100);
        t.after(() => clearInterval(pings));
        await says(/silent, while another node responds/);
        await says(/this worker was blocked for \d+ s, and the node waits for 2 s/);
        ws.terminate();
      });

      await t.test("warns of a cut handler, and closes its connection", async () => {
        for (const hasSignal of [false, true]) {
          link = await nextLink({}, connect(5), connect(6));
          link.send(event(5, 1, "ask"));
          await link.take("send");
          const closed = once(link.ws, "close");
          if (hasSignal) worker.child.kill("SIGTERM");
          else link.send(["stopping"]);
          await within("the end of the link", closed);
          assert.deepEqual(framesOf(link, "dropped"), [["dropped", 5, "cut", "ask", null]]);
          assert.deepEqual(framesOf(link, "close"), [["close", 5, true]]);
        }
        await within("the end of the worker", worker.ended);
        const warnings = worker.output.match(/running handlers.*FLOTILLA_WORKER_DRAIN_TIMEOUT, which is 100 ms/g);
        assert.equal(warnings.length, 2);
      });
    });

    test(`${MODE} with a backlog`, { concurrency: 1 }, async (t) => {
      const { link: nextLink, directory } = await start(t, { MODE });
      const link = await nextLink({});
      await link.take("done");
      link.send(connect(1), connect(2));
      await until("both sockets", () => doneOf(link) === 2 && framesOf(link, "accept").length === 2);

      for (const name of ["compute", "compute later"]) {
        await t.test(`${name}: reports its progress before the last handler has ended`, async () => {
          link.frames.length = 0;
          const file = join(directory, name);
          link.send(event(1, 1, name, 0.11), event(2, 2, name, 0, file), event(1, 3, name, 0, file));
          await until("the first ack", () => framesOf(link, "ack").length === 1);
          // In a thread, a blocking call counts as a wait.
          if (name === "compute" && MODE !== "threading") assert.equal(doneOf(link), 1);
          writeFileSync(file, "");
          await until("all acks", () => framesOf(link, "ack").length === 3 && doneOf(link) === 3);
        });
      }

      await t.test("begins a handover at once, and releases its sockets after the last event", async () => {
        link.frames.length = 0;
        const kinds = [];
        link.ws.on("message", (message) => kinds.push(...framesIn(message).map(([kind]) => kind)));
        link.send(...Array.from({ length: 500 }, (_, index) => event(1 + (index % 2), index + 1, "epoch")), [
          "stopping",
        ]);
        await until("the release", () => link.isReleased);
        assert.equal(framesOf(link, "ack").length, 500);
        assert.ok(kinds.indexOf("drain") < kinds.lastIndexOf("ack"));
      });
    });
  }

  for (const MODE of ["asgi", "threading"]) {
    test(`${MODE}: passes over a silent address of a host name`, async (t) => {
      const [cluster, node] = [new Cluster(), await scriptedNode(t)];
      t.after(() => cluster.stop());
      const { port } = new URL(node.workersUrl);
      let silentDials = 0;
      const silent = createServer((stream) => {
        silentDials += 1;
        stream.on("error", () => {}).resume();
      });
      t.after(() => silent.close());
      await once(silent.listen(port, "127.0.0.2"), "listening");
      cluster.spawn(path("test/apps/links.py"), [{ workersUrl: `ws://nodes.test:${port}` }], { MODE });
      await (await node.link()).take("done");
      await until("a dial of the first address", () => silentDials > 0);
    });

    test(`${MODE}: with the handover reconnect, handles the events that follow a planned close`, async (t) => {
      const OPTIONS = JSON.stringify({ ping_timeout: 300 });
      const env = { MODE, OPTIONS, FLOTILLA_HANDOVER: "reconnect", FLOTILLA_WORKER_DRAIN_TIMEOUT: "60000" };
      const { worker, link: nextLink } = await start(t, env);
      const link = await nextLink({}, connect(1), connect(2));
      // The client of a lost worker does not wait behind a backlog.
      link.send(...Array(200).fill(event(1, 0, "epoch")), event(1, 9, "epoch"), connect(3).with(5, 2));
      assert.deepEqual(await link.take("close"), ["close", 3]);
      await until("the backlog", () => ["ack", "accept"].every((kind) => framesOf(link, kind).length === 1));
      assert.deepEqual(framesOf(link, "close"), [["close", 3]]);
      link.frames.length = 0;
      // Runs before the scripted node responds to `drain`.
      link.ws.prependListener("message", (message) => {
        if (framesIn(message).some(([kind, number]) => kind === "close" && number === 1))
          link.send(event(1, 1, "epoch"), ["disconnected", 1, "transport close"], event(2, 2, "epoch"));
      });
      const closed = once(link.ws, "close");
      worker.child.kill("SIGTERM");
      await within("the end of the link", closed);
      assert.deepEqual(framesOf(link, "close").sort(), [
        ["close", 1, true],
        ["close", 2, true],
      ]);
      assert.deepEqual([framesOf(link, "ack").length, framesOf(link, "dropped")], [2, []]);
      assert.equal(link.hello.timeout_ms, 325_000);
      await within("the end of the worker", worker.ended);
      const ends = worker.output.match(/^disconnect .*/gm).sort();
      assert.deepEqual(ends, ["disconnect s1 server disconnect", "disconnect s2 server disconnect"]);
    });
  }
});
