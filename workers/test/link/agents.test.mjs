// The node's side of workers that are slow, that lose their link, or whose changes wait for a quorum.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { ask, connect } from "../lib/clients.mjs";
import { startCluster, until, untilWorkers } from "../lib/cluster.mjs";
import { newAsk, rawWorker } from "../lib/raw-worker.mjs";
import { isStopped } from "../lib/usage.mjs";

const isEvent = ([kind]) => kind === "event";
const ackOf = ([, socket, , , ack]) => ["ack", socket, ["ok"], 0, ack];
const rarely = (what, probe, state) => until(what, async () => (await probe()) || delay(250), state);

async function clientOf(t, worker, node, namespace = "/") {
  const client = await connect(t, node.url + namespace);
  client.number = worker.sockets.get(client.id);
  await worker.take("connected", client.number);
  return client;
}

/** A worker at the first of two nodes, and a client at each node. */
async function twoNodes(t, settings) {
  const cluster = await startCluster(t, 1, settings);
  const nodes = [await cluster.addNode(settings), cluster.nodes[0]];
  await rarely("a ready node", async () => (await fetch(`http://${nodes[0].addresses.admin}/readyz`)).ok);
  const worker = await rawWorker(t, cluster, nodes[0], { name: "slow" });
  await untilWorkers(nodes, 1);
  const clients = await Promise.all(nodes.map((node) => clientOf(t, worker, node)));
  return { cluster, nodes, worker, clients };
}

/** What a package has in `socket.rooms` after these frames. */
function roomsAfter(frames, { number }, before) {
  let rooms = new Set(before);
  for (const [kind, socket, value, isMember] of frames) {
    if (socket !== number) continue;
    if (kind === "rooms") rooms = new Set(value);
    if (kind === "room") rooms[isMember ? "add" : "delete"](value);
  }
  return [...rooms].sort().join();
}

async function confirm(worker) {
  const number = newAsk();
  worker.send(["sockets_join", "/", [], [], [], number]);
  return (await worker.answered(number)).complete;
}

describe("an agent", { concurrency: 3 }, () => {
  test("status names a worker whose events or acks are late, and is not degraded", async (t) => {
    const { cluster, nodes, worker, clients } = await twoNodes(t);
    await rawWorker(t, cluster, nodes[1], { name: "idle" });
    const named = async () => {
      const { warnings, problems, degraded } = await nodes[0].status();
      const names = warnings.flatMap((line) => /^events wait .* the worker (\w+)/.exec(line)?.[1] ?? []).join();
      return problems.join() === "only n1 votes: if it fails, the quorum is lost" && !degraded && names;
    };
    const isReported = async () =>
      (await named()) === "slow" && (await nodes[1].metric("flotilla_event_wait_seconds")) >= 5;
    worker.stallsAt = isEvent;
    for (let count = 0; count < 500; count++) clients[1].emit("work", () => {});
    await rarely("a warning", isReported, () => nodes[0].status());
    await rarely("the worker's gauge", () => nodes[0].metric("flotilla_workers_overloaded"));
    worker.resume();
    await rarely("no warning for acks that may never come", async () => (await named()) === "");
    await rarely("a warning for late acks", async () => {
      worker.send(ackOf(await worker.take("event")));
      return isReported();
    });
  });

  test("broken links cost no event and no socket, but a worker that does not return does", async (t) => {
    const site = await twoNodes(t, { "gateway.redeliver": true });
    let { worker } = site;
    const relink = async (stallsAt, hello = { replaces: worker.welcome.link }) => {
      worker.ws.terminate();
      await untilWorkers(site.nodes, 0);
      worker = await rawWorker(t, site.cluster, site.nodes[0], hello, { stallsAt });
      await untilWorkers(site.nodes, 1);
    };
    for (const client of site.clients) {
      // The worker has not begun the event; has begun it; has not even adopted the socket.
      for (const stalled of ["event", undefined, "connect"]) {
        const stallsAt = ([kind]) => kind === stalled;
        worker.stallsAt = stallsAt;
        const ack = ask(client, "work");
        await worker.take("event");
        for (let count = 0; count < 3; count++) {
          await relink(stallsAt);
          await worker.take(stalled ?? "event");
        }
        await relink(() => false);
        worker.send(ackOf(await worker.take("event")));
        assert.equal(await ack, "ok");
      }
    }
    const [bystander, sender] = site.clients;
    worker.stallsAt = isEvent;
    sender.emit("crash");
    for (const stallsAt of [isEvent, () => false]) {
      await worker.take("event");
      await relink(stallsAt, {});
    }
    await until("the sender's close", () => !sender.connected);
    assert.ok(bystander.connected && !worker.frames.some(isEvent));
  });

  test("a node that stops waits for a worker that is behind", async (t) => {
    const { nodes, worker, clients } = await twoNodes(t, { drain_timeout: "2m" });
    worker.stallsAt = isEvent;
    const ack = ask(clients[1], "work");
    const event = await worker.take("event");
    const stopped = nodes[0].stop("SIGTERM");
    await worker.take("move");
    await rarely("a long wait", () => nodes[0].metric("flotilla_workers_overloaded"));
    worker.send(ackOf(event));
    worker.resume();
    assert.equal(await ack, "ok");
    await worker.take("stopping");
    await worker.release();
    await untilWorkers([nodes[1]], 0);
    worker.ws.close();
    await stopped;
  });

  test("a list of rooms that crosses a join does not undo it", async (t) => {
    const cluster = await startCluster(t, 1, { "raft.max_queued_bytes": 1 << 20 });
    const worker = await rawWorker(t, cluster, cluster.nodes[0]);
    const { number } = await clientOf(t, worker, cluster.nodes[0]);
    worker.stallsAt = ([kind]) => kind === "rooms";
    const tooLarge = Array.from({ length: 300 }, (_, index) => `room ${index}`.padEnd(4000));
    worker.send(["sockets_join", "/", [], [], tooLarge]);
    await worker.take("rooms");
    worker.send(["join", number, ["deck"]]);
    await until("the right list", () => roomsAfter(worker.frames, { number }, []) === "deck");
    assert.deepEqual([await confirm(worker), await confirm(worker)], [false, true]);
  });

  test("rooms and server-side events follow the log when a quorum is lost and returns", async (t) => {
    const cluster = await startCluster(t, 3, { "cluster.lease": "5s", "namespaces./direct.delivery": "direct" });
    const [node, ...others] = cluster.nodes;
    const worker = await rawWorker(t, cluster, node);
    const client = await clientOf(t, worker, node);
    const direct = await clientOf(t, worker, node, "/direct");
    const listener = await rawWorker(t, cluster, node);
    const emit = (name) => ["server_emit", "/", [name], 0];
    const heard = async () => (await listener.take("server_event"))[2][0];
    const pause = (nodes) => until("the pause", () => nodes.every((it) => it.child.kill("SIGSTOP") && isStopped(it)));

    worker.send(["join", client.number, ["early", "late", "closed"]], ["join", direct.number, ["deck"]]);
    assert.ok(await confirm(worker));
    await pause(others);
    worker.send(emit("after direct"), ["join", client.number, ["new"]], ["leave", client.number, ["early"]]);
    worker.send(emit("after leave"), emit("$flotilla:probe"));
    assert.equal(await heard(), "$flotilla:probe");
    await worker.take("fenced");
    worker.send(["leave", client.number, ["late"]], ["sockets_leave", "/", ["closed"], [], ["closed"]]);
    const waits = ([kind, message, code]) => kind === "warning" && code === "NoQuorum" && /waits? for/.test(message);
    await until("a removal that waits", () => worker.frames.some(waits));
    for (const other of others) other.child.kill("SIGCONT");
    assert.deepEqual([await heard(), await heard()], ["after direct", "after leave"]);
    await rarely("the same rooms in the cluster", async () => {
      worker.send(["fetch", "/", [], [], newAsk()]);
      return (await worker.take("sockets"))[2][0]?.rooms.slice(1).sort().join() === "new";
    });
    await until("the same rooms in the worker", () => roomsAfter(worker.frames, client, ["new"]) === "new");
  });
});
