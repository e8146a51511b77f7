// Official clients that send goals all the time: clients.mjs PORT URL...
// A request to the port waits until each client has further acks. It returns all acknowledged goals, the number of
// each client's connects, and the longest time without an ack since the last request.

import { createServer } from "node:http";
import { setTimeout as delay } from "node:timers/promises";
import { io } from "socket.io-client";

const [PORT, ...URLS] = process.argv.slice(2);
const acknowledged = [];
let lastGoal = 0;
let waits = [];

const clients = [["polling", "websocket"], ["websocket"], ["polling"]].flatMap((transports) =>
  URLS.map((url) => {
    const socket = io(url, { transports, forceNew: true, rejectUnauthorized: false });
    const client = { url, socket, acks: 0, connects: 0, lastAckAt: undefined };
    socket.on("connect", () => (client.connects += 1));
    return client;
  }),
);

setInterval(() => {
  for (const [index, client] of clients.entries()) {
    if (!client.socket.connected) continue;
    const goal = (lastGoal += 1);
    client.socket.emit("goal", goal, () => {
      const now = performance.now();
      waits[index] = Math.max(waits[index] ?? 0, Math.round(now - (client.lastAckAt ?? now)));
      client.lastAckAt = now;
      client.acks += 1;
      acknowledged.push(goal);
    });
  }
}, 200);

/** Like a phone that goes to sleep, this client never learns that its server stops. */
async function addSleepingClient() {
  const address = `${URLS[0]}/socket.io/?EIO=4&transport=polling`;
  const { sid } = JSON.parse((await (await fetch(address)).text()).slice(1));
  await fetch(`${address}&sid=${sid}`, { method: "POST", body: "40" });
}

createServer(async (_request, response) => {
  const before = clients.map(({ acks }) => acks);
  while (clients.some(({ acks }, index) => acks < before[index] + 3)) await delay(50);
  await addSleepingClient().catch(() => {});
  const ids = clients.map(({ socket }) => socket.id);
  response.end(JSON.stringify({ acknowledged, waits, ids, connects: clients.map(({ connects }) => connects) }));
  waits = [];
}).listen(PORT, "127.0.0.1");
