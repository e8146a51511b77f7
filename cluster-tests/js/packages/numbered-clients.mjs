// Official clients of the guides' chat, which get numbered emits from the HTTP API and from the application.
// A request to port 9000 waits until all clients have received further emits, and returns their gaps and connects.
// A gap `isInOneSocket` if the client's present socket was in the room before a missing number was first sent.

import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { setTimeout as delay } from "node:timers/promises";
import { io } from "socket.io-client";

const URL = "https://chat.example.com";
const TRANSPORTS = [["polling", "websocket"], ["websocket"], ["websocket"], ["polling"]];
const PAUSE_MS = Number(process.argv[2]);
// The cluster still knows the idempotency keys of an earlier run.
const RUN = randomUUID();
const sent = { api: 0, app: 0 };
const gaps = [];
let connects = 0;
let recoveries = 0;

const clients = [...TRANSPORTS, ...TRANSPORTS].map((transports, index) => {
  const socket = io(URL, { transports, forceNew: true, query: { flotilla_close: "client" } });
  const last = { api: -1, app: -1 };
  let joined = {};
  socket.on("connect", () => {
    connects += 1;
    if (socket.recovered) recoveries += 1;
  });
  socket.on("said", ({ source, number }) => {
    // The application's numbers can be repeated late, so a new socket can begin with an old one.
    if (joined.id !== socket.id) joined = { id: socket.id, sent: { ...sent } };
    const isInOneSocket = number - 1 > joined.sent[source] + 1;
    if (number > last[source] + 1)
      gaps.push({ client: index, source, after: last[source], got: number, isInOneSocket });
    last[source] = Math.max(last[source], number);
  });
  return { socket, last };
});

const haveAll = (source, number) => clients.every(({ last }) => last[source] >= number);

// Read for each call, because a test rotates it.
const pushKey = () => /^FLOTILLA_PUSH_KEY=(.*)/m.exec(readFileSync("flotilla/app.env", "utf8"))?.[1];

async function emitByApi(number, key) {
  const body = JSON.stringify({ to: { rooms: ["lobby"] }, event: "said", args: [{ source: "api", number }] });
  const headers = { Authorization: `Bearer ${pushKey()}`, "Idempotency-Key": `${RUN}-${key}` };
  const request = fetch(`${URL}:8443/v1/emit`, { method: "POST", headers, body, signal: AbortSignal.timeout(10_000) });
  return request.then(async (response) => (await response.text()) && response.ok).catch(() => false);
}

// A client is in the room once it has received the number 0.
for (let attempt = 0; !haveAll("api", 0) || !haveAll("app", 0); attempt += 1) {
  await emitByApi(0, `start-${attempt}`);
  clients[1].socket.emit("say", { source: "app", number: 0 });
  await delay(PAUSE_MS);
}

async function sendByApi() {
  for (; ; await delay(PAUSE_MS)) if (await emitByApi(sent.api + 1, `number-${sent.api + 1}`)) sent.api += 1;
}

/** A crash can lose a client's event, so the sender repeats it until any client has received the emit. */
async function sendByApp() {
  for (let turn = 0; ; turn += 1) {
    sent.app = Math.max(...clients.map(({ last }) => last.app));
    const { socket } = clients[turn % clients.length];
    if (socket.connected) socket.emit("say", { source: "app", number: sent.app + 1 });
    await delay(PAUSE_MS);
  }
}

void sendByApi();
void sendByApp();
createServer(async (_request, response) => {
  const { api, app } = sent;
  while (!haveAll("api", api + 5) || !haveAll("app", app + 5)) await delay(50);
  const recoverable = clients.map(({ socket }) => Boolean(socket._pid));
  response.end(JSON.stringify({ gaps, recoveries, recoverable, connects }));
}).listen(9000, "127.0.0.1");
