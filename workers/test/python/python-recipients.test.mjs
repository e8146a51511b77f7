// A sid names one socket, also if guests are in the room of that sid. A kept manager sees the worker's sockets.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import Redis from "ioredis";
import { ask, connect, next, open } from "../lib/clients.mjs";
import { Cluster, path, startCluster, until } from "../lib/cluster.mjs";
import { startRedis } from "../lib/redis.mjs";
import { scriptedNode } from "../lib/scripted.mjs";
import { PUSH_KEY, runJob, startPushCluster } from "./push.mjs";

const APP = path("test/apps/rooms.py");
const run = (client, ...steps) => ask(client, "run", ...steps);
const say = (text, options) => ["emit", ["said", text], options];
const CONFIRM = ["confirm_rooms", []];

/** Starts two workers. Resolves to a host, and to a guest of the other worker who is in the room of the host's sid. */
async function hostAndGuest(t, cluster, env) {
  const [node] = cluster.nodes;
  const clients = [];
  for (const count of [1, 2]) {
    const worker = cluster.spawn(APP, cluster.nodes, env);
    await worker.until("a link", async () => (await node.metric("flotilla_workers")) === count);
    const client = await until("a client of the new worker", async () => {
      const candidate = await connect(t, node.url);
      return (await run(candidate, ["pid", []]))[0] === worker.pid ? candidate : void candidate.close();
    });
    client.heard = [];
    clients.push(client.on("said", (text) => client.heard.push(text)));
  }
  await run(clients[1], ["enter_room", [clients[1].id, clients[0].id]], CONFIRM);
  return clients;
}

/** Resolves to what each client has heard since the last call. */
async function heard(clients) {
  await Promise.all([...clients.map((client) => next(client, "mark")), run(clients[0], ["emit", ["mark"]])]);
  return clients.map((client) => client.heard.splice(0));
}

describe("recipients", { concurrency: 2 }, () => {
  for (const MODE of ["asgi", "threading"]) {
    test(`guests in the room of a sid, with ${MODE}`, { concurrency: 1 }, async (t) => {
      const cluster = await startPushCluster(t, 1);
      const clients = await hostAndGuest(t, cluster, { MODE });
      const [host, guest] = clients;

      await t.test("an emit to an own sid reaches them", async () => {
        const to = host.id;
        await run(host, say("plain", { to }), say("ack", { to, callback: true }), say("skip", { to, skip_sid: to }));
        await run(host, say("local", { ignore_queue: true }));
        assert.deepEqual(await heard(clients), [
          ["plain", "ack", "local"],
          ["plain", "ack", "skip"],
        ]);
      });

      await t.test("the room of an own sid cannot be closed", async () => {
        const [error] = await run(host, ["fails", ["close_room", [host.id]]], say("still", { to: host.id }));
        assert.deepEqual([error, await heard(clients)], ["cannot close a sid room", [["still"], ["still"]]]);
      });

      await t.test("a room whose name is false is not everybody", async () => {
        await run(host, ["enter_room", [host.id, 0]], say("zero", { room: 0 }), say("empty", { room: "" }));
        assert.deepEqual(await heard(clients), [["zero"], []]);
      });

      await t.test("a local emit to all skips a client whose connect handler runs", async (t) => {
        const steps = [say("early", { ignore_queue: true })];
        const late = open(t, cluster.nodes[0].url, { auth: { steps } });
        late.heard = [];
        await next(
          late.on("said", (text) => late.heard.push(text)),
          "connect",
        );
        // The emit leaves when the worker of `late`, which may not be the host's, knows that the socket is connected.
        await run(late);
        assert.deepEqual((await heard([...clients, late])).map(String).sort(), ["", "", "early"]);
      });

      await t.test("skip_sid does not skip them", async () => {
        await run(guest, say("game", { to: host.id, skip_sid: host.id }), say("all", { skip_sid: host.id }));
        assert.deepEqual(await heard(clients), [[], ["game", "all"]]);
      });

      await t.test("they do not follow their host into a room, or out of the server", async () => {
        await run(host, ["enter_room", [host.id, host.id]]);
        await run(guest, ["enter_room", [host.id, "a"]], say("a", { to: "a" }));
        const code = `from flotilla_worker import Emitter
emitter = Emitter()
emitter.enter_room("${host.id}", "/", "b")
emitter.emit("said", "b", to="b")
emitter.enter_room("${host.id}", "/", "${host.id}")
emitter.emit("said", "guests", to="${host.id}", skip_sid="${host.id}")
emitter.enter_room("a", "/", "${host.id}")`;
        const env = { FLOTILLA_PUSH_URL: cluster.nodes[0].pushUrl, FLOTILLA_PUSH_KEY: PUSH_KEY };
        assert.deepEqual(await runJob(t, code, env), [0, ""]);
        assert.deepEqual(await heard(clients), [["a", "b"], ["guests"]]);
        const end = next(host, "disconnect");
        guest.emit("run", ["disconnect", [host.id]]);
        await end;
        assert.deepEqual(await heard([guest]), [[]]);
      });
    });
  }

  test("the calls of a connect handler keep their order", async (t) => {
    const cluster = await startCluster(t, 1);
    const clients = await hostAndGuest(t, cluster, { MODE: "asgi" });
    for (const client of clients) await run(client, ["enter_room", [client.id, "a"]], CONFIRM);
    const steps = [
      ["enter_room", ["$sid", "a"]],
      say("before", { to: "a" }),
      say("filtered", { to: "a", session: { team: 7 } }),
      ["close_room", ["a"]],
      say("empty", { to: "a" }),
      ["enter_room", [clients[0].id, "a"]],
      ["enter_room", ["$sid", "a"]],
      say("after", { to: "a" }),
      say("bye", { to: clients[1].id }),
      ["disconnect", [clients[1].id]],
    ];
    const late = Object.assign(open(t, cluster.nodes[0].url, { auth: { steps } }), { heard: [] });
    late.on("said", (text) => late.heard.push(text));
    await Promise.all([next(late, "connect"), next(clients[1], "disconnect")]);
    await run(late, say("last", { to: "a" }));
    const all = ["before", "after", "last"];
    assert.deepEqual([...(await heard([late, clients[0]])), clients[1].heard], [all, all, ["before", "bye"]]);
  });

  test("the emits of a connect handler wait for its socket, unless a later call would overtake them", async (t) => {
    const [cluster, node] = [new Cluster(), await scriptedNode(t)];
    t.after(() => cluster.stop());
    cluster.spawn(APP, [node], { MODE: "asgi" });
    const connection = {
      id: "c",
      url: "/",
      headers: {},
      address: "127.0.0.1",
      port: 0,
      secure: false,
      remote: false,
      protocol: 4,
    };
    for (const [change, before, after] of [
      [["leave_room", ["s1", "waiting"]], [], ["emit"]],
      [["leave_room", ["s1", "lobby"]], [], ["emit", "send"]],
      [["enter_room", ["far", "other"]], [], ["emit"]],
      [["enter_room", ["far", "lobby"]], ["emit"], ["send"]],
    ]) {
      const steps = [["enter_room", ["s1", "lobby"]], say("joined", { to: "lobby" }), change];
      const link = await node.link({}, ["connect", 1, 1, "s1", "/", 0, { steps }, connection, [], {}]);
      const packetsBefore = async (last) => {
        await until(last, () => link.frames.some(([kind]) => kind === last));
        const kinds = link.frames.splice(0).map(([kind]) => kind);
        return kinds.filter((kind) => kind === "emit" || kind === "send");
      };
      assert.deepEqual(await packetsBefore("accept"), before, String(change));
      link.send(["connected", 1], ["event", 1, ["run"], 0, 1]);
      assert.deepEqual(await packetsBefore("ack"), after, String(change));
      link.ws.terminate();
    }
  });

  for (const MODE of ["asgi", "threading"]) {
    test(`a kept manager, with ${MODE}`, { concurrency: 1 }, async (t) => {
      const [cluster, redis] = await Promise.all([startCluster(t, 1), startRedis(t)]);
      const env = { MODE, REDIS: redis.url, FLOTILLA_ADAPTER: "keep" };
      const clients = await hostAndGuest(t, cluster, env);
      const [host, guest] = clients;
      const [publisher, subscriber] = [0, 1].map(() => new Redis(redis.url).on("error", () => {}));
      t.after(() => [publisher, subscriber].forEach((connection) => connection.disconnect()));
      await until("both listeners", async () => (await publisher.pubsub("NUMSUB", "socketio"))[1] === 2);
      const publish = (message) => publisher.publish("socketio", JSON.stringify({ namespace: "/", ...message }));
      const oldEmit = (event, room, text) => publish({ method: "emit", event, data: [text], room, host_id: "old" });
      const heardFromOld = async () => {
        await Promise.all([...clients.map((client) => next(client, "mark")), oldEmit("mark", null, "")]);
        return clients.map((client) => client.heard.splice(0));
      };

      await t.test("its subclass knows the rooms, and guests get no private emit", async () => {
        await run(host, ["enter_room", [host.id, "user:1"]], ["manager.enter_room", [host.id, "/", "direct"]]);
        for (const room of ["user:1", "direct", host.id]) await oldEmit("said", room, room);
        assert.deepEqual(await heardFromOld(), [["user:1", "direct", host.id], [host.id]]);
      });

      await t.test("an old emitter's emit does not overtake a confirmed join or leave", async () => {
        const rooms = Array.from({ length: 20 }, (_, index) => `chat:${index}`);
        for (const call of ["enter_room", "leave_room"]) {
          for (const room of rooms) {
            await run(guest, [call, [host.id, room]], CONFIRM);
            await oldEmit("said", room, room);
          }
        }
        assert.deepEqual(await heardFromOld(), [rooms, []]);
      });

      await t.test("a call gets its own first answer, and a callback runs once", async () => {
        const questions = [];
        subscriber.on("message", (_channel, text) => JSON.parse(text).callback && questions.push(JSON.parse(text)));
        await subscriber.subscribe("socketio");
        const oldAnswer = ({ host_id, callback: [sid, , id] }, text) =>
          publish({ method: "callback", host_id, sid, id, args: [text] });
        host.on("confirm", (order, ack) => order !== 2 && ack(`yes to ${order}`));
        const confirm = (order) => ["call", ["confirm", order], { to: "user:1" }];
        const answers = run(host, confirm(1), confirm(2));
        await until("both questions", () => questions.length === 2);
        await oldAnswer(questions[0], "late yes to 1");
        await oldAnswer(questions[1], "no to 2");
        assert.deepEqual(await answers, ["yes to 1", "no to 2"]);

        await run(host, ["emit", ["confirm", 3], { to: "user:1", callback: true }]);
        await until("the callback", async () => (await run(host, ["notes", []]))[0].length > 0 && questions[2]);
        await oldAnswer(questions[2], "late yes to 3");
        await heardFromOld();
        assert.deepEqual(await run(host, ["notes", []]), [["yes to 3"]]);
      });
    });
  }

  test("an old server's broadcast is one frame with its rooms", async (t) => {
    const [cluster, node, redis] = [new Cluster(), await scriptedNode(t), await startRedis(t)];
    t.after(() => cluster.stop());
    const worker = cluster.spawn(APP, [node], { MODE: "asgi", REDIS: redis.url, FLOTILLA_ADAPTER: "keep" });
    const publisher = new Redis(redis.url).on("error", () => {});
    t.after(() => publisher.disconnect());
    const message = { method: "emit", event: "said", data: [1], namespace: "/", room: "hall", skip_sid: "s3" };

    const link = await node.link();
    assert.equal((await until("the hello", () => link.hello)).kept_adapter, true);
    for (const s of [1, 2, 3, 4]) {
      const connection = {
        id: `c${s}`,
        url: "/",
        headers: {},
        address: "127.0.0.1",
        port: 0,
        secure: false,
        remote: false,
        protocol: 4,
      };
      link.send(["connect", s, s, `s${s}`, "/", 0, {}, connection, ["hall"], {}]);
      await link.take("accept");
    }
    link.send(["connected", 1], ["connected", 2], ["connected", 3], ["event", 1, ["run"], 0, 1]);
    await link.take("ack");
    await until("a listener", () => publisher.publish("socketio", JSON.stringify(message)));
    const packets = () => link.frames.filter(([kind]) => kind === "emit" || kind === "send");
    await until("the packets", () => packets().length > 0);
    link.send(["connected", 4]);
    await until("the packet of the new socket", () => packets().some(([, s]) => s === 4));
    const targets = packets().map((frame) => (frame[0] === "send" ? frame[1] : [frame[2], frame[3].sort(), frame[6]]));
    assert.deepEqual(targets, [[["hall"], ["s3", "s4"], 4 + 8], 4]);
    await worker.until("a warning", () => /still sends.*: emit with event 'said', room 'hall'/.test(worker.output));
  });
});
