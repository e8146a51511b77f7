// A worker gives its keys up when its lease ends, and only then. The node is scripted.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { describe, test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { Cluster, until } from "../lib/cluster.mjs";
import { journal, startKeyed } from "../lib/keyed.mjs";
import { scriptedNode } from "../lib/scripted.mjs";
import { again } from "../lib/until.mjs";

const EPOCH = 2 ** 53 - 1;
const CONNECTION = { id: "c", protocol: 4, transport: "websocket", address: "127.0.0.1", secure: false, issued: 0 };
const DETAILS = {
  ...CONNECTION,
  port: 0,
  url: "/socket.io/?EIO=4&transport=polling",
  headers: {},
  query: {},
  remote: true,
  epoch: EPOCH,
};
const WELCOME = { placement: "query", max_message_bytes: 2 ** 24 };

const lease = (ms) => ["lease", ms, null, null];
const LONG_LEASE = lease(600_000);
const CONNECT = ["connect", 1, 1, "socket", "/", 1, {}, DETAILS, [], {}, {}];
const event = (ack, ...args) => ["event", 1, args, 0, ack];

/** A client of another node has its socket in the worker. */
async function admit(node) {
  const link = await node.link(WELCOME, LONG_LEASE, CONNECT);
  await link.take("accept");
  return link;
}

/** Resolves to whether this process has run `steps` without a pause for which a worker may rightly give up. */
async function runsSteadily(steps) {
  let last = performance.now();
  let isSteady = true;
  const check = () => {
    isSteady &&= performance.now() - last < 500;
    last = performance.now();
  };
  const checks = setInterval(check, 10);
  await steps(() => isSteady).finally(() => clearInterval(checks));
  check();
  return isSteady;
}

describe("leases", { concurrency: 3 }, () => {
  for (const kind of ["node", "none", "aiohttp", "threads", "gevent"]) {
    test(kind, async (t) => {
      const [cluster, node] = [new Cluster(), await scriptedNode(t)];
      t.after(() => cluster.stop());
      const worker = await startKeyed(cluster, kind, [node]);
      let link = await admit(node);
      const keepsItsSocket = async () => {
        link.send(event(7, "who"));
        assert.deepEqual((await link.take("ack"))[2], [[worker.pid, EPOCH]]);
      };

      await t.test("a paused worker reads the renewals that have arrived before it gives up", async () => {
        link.send(lease(1000), event(0, "pause"));
        await until("the pause", () => /\) T /.test(readFileSync(`/proc/${worker.pid}/stat`, "utf8")));
        link.send(LONG_LEASE);
        await delay(1000);
        worker.child.kill("SIGCONT");
        await keepsItsSocket();
      });

      let endedLinks = 0;
      const givesUp = async () => {
        endedLinks += 1;
        const saves = () => journal(cluster).filter((line) => line === `saved ${worker.pid} ${EPOCH}`);
        await worker.until("the last save", () => saves().length === endedLinks);
      };

      await t.test("a renewal may wait behind a large message", async () => {
        // The lease is longer than the pause that a worker allows within a message, and the message takes two leases.
        async function sendSlowly() {
          link.send(lease(1000));
          const endsAt = performance.now() + 2000;
          link.ws.send('[0,["unknown","', { fin: false });
          while (performance.now() < endsAt) {
            link.ws.send("x".repeat(1000), { fin: false });
            await delay(10);
          }
          link.ws.send(`"],${JSON.stringify(LONG_LEASE)}]`);
        }
        await again("a message without a pause", async () => {
          if (await runsSteadily(sendSlowly)) return true;
          link.ws.terminate();
          await givesUp();
          link = await admit(node);
          return false;
        });
        await keepsItsSocket();
      });

      await t.test("a worker follows its lease while it cannot write", async () => {
        link.ws.pause();
        link.send(event(8, "large", 15_000_000));
        await until("the begin of the answer", () => link.ws._socket.readableLength > 1000);
        link.send(lease(100));
        await givesUp();
        link.ws.terminate();
        link = await admit(node);
      });

      await t.test("pings and other frames renew nothing: the worker saves, warns and dials again", async () => {
        const { ws, send } = link;
        const noise = setInterval(() => (ws.ping(), send(["workers", 1])), 50);
        t.after(() => clearInterval(noise));
        send(lease(100));
        await givesUp();
        await worker.until("a warning", () => /has not renewed the lease/.test(worker.output));
      });

      await t.test("a large message is no silence, and the node hears of its progress", async () => {
        // A frame of 65,535 bytes, in parts. The event behind it shows whether the worker has kept its socket.
        const text = `[0,["unknown","${"x".repeat(65_535 - 18)}"]]`;
        async function sendInParts(isSteady) {
          link = await node.link({ ...WELCOME, heartbeat_ms: 250, timeout_ms: 1000 }, LONG_LEASE, CONNECT);
          let pongs = 0;
          link.ws.on("pong", () => (pongs += 1));
          link.ws._socket.write(Buffer.from([0x81, 126, 255, 255]));
          let sent = 0;
          await until("six pongs", () => (link.ws._socket.write(text[sent++]), pongs >= 6 || !isSteady()));
          link.ws._socket.write(text.slice(sent));
          link.send(event(7, "who"));
          const noise = setInterval(() => link.ws.ping(), 50);
          t.after(() => clearInterval(noise));
          await until("the ack", () => link.frames.some(([kind]) => kind === "ack") || !isSteady());
        }
        await again("a message without a pause", async () => (await runsSteadily(sendInParts)) || link.ws.terminate());
        assert.deepEqual((await link.take("ack"))[2], [[worker.pid, EPOCH]]);
      });
    });
  }
});
