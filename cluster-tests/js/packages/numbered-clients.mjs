// Official clients of the guides' chat, which get numbered emits from the HTTP API and from the application.
// A request to port 9000 waits until all clients have received further emits, and returns their gaps and connects.
// A gap `isInOneSocket` if the client's present socket was in the room before a missing number was first sent.
//
// Usage: numbered-clients.mjs PAUSE_MS OPTIONS_AS_JSON. The defaults are for the machines of computer.mjs.

import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { setTimeout as delay } from "node:timers/promises";
import { io } from "socket.io-client";

const {
  // Without a balancer, clients and calls try these in turn.
  urls = ["https://chat.example.com"],
  pushUrls = ["https://chat.example.com:8443"],
  pushKey,
  port = 9000,
  // The nodes run the built-in `relay` in place of the chat.
  isRelay = false,
} = JSON.parse(process.argv[3]);
const EVENT = isRelay ? "msg" : "said";
const TRANSPORTS = [["polling", "websocket"], ["websocket"], ["websocket"], ["polling"]];
const PAUSE_MS = Number(process.argv[2]);
// The cluster still knows the idempotency keys of an earlier run.
const RUN = randomUUID();
const sent = { api: 0, app: 0 };
const gaps = [];
let connects = 0;
let recoveries = 0;
let calls = 0;

const clients = [...TRANSPORTS, ...TRANSPORTS].map((transports, index) => {
  let attempts = index;
  const nextUrl = () => urls[attempts++ % urls.length];
  const socket = io(nextUrl(), { transports, forceNew: true, query: { flotilla_close: "client" } });
  socket.io.on("reconnect_attempt", () => (socket.io.uri = nextUrl()));
  const last = { api: -1, app: -1 };
  let joined = {};
  socket.on("connect", () => {
    connects += 1;
    if (socket.recovered) recoveries += 1;
    else if (isRelay) socket.emit("join", "lobby");
  });
  socket.on(EVENT, ({ source, number }) => {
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
const say = (socket, message) => (isRelay ? socket.emit("room", "lobby", message) : socket.emit("say", message));

// Read for each call, because a test rotates it.
const keyInFolder = () => /^FLOTILLA_PUSH_KEY=(.*)/m.exec(readFileSync("flotilla/app.env", "utf8"))?.[1];

async function emitByApi(number, key) {
  const body = JSON.stringify({ to: { rooms: ["lobby"] }, event: EVENT, args: [{ source: "api", number }] });
  const headers = { Authorization: `Bearer ${pushKey ?? keyInFolder()}`, "Idempotency-Key": `${RUN}-${key}` };
  const url = `${pushUrls[calls++ % pushUrls.length]}/v1/emit`;
  const request = fetch(url, { method: "POST", headers, body, signal: AbortSignal.timeout(10_000) });
  return request.then(async (response) => (await response.text()) && response.ok).catch(() => false);
}

// A client is in the room once it has received the number 0.
for (let attempt = 0; !haveAll("api", 0) || !haveAll("app", 0); attempt += 1) {
  await emitByApi(0, `start-${attempt}`);
  say(clients[1].socket, { source: "app", number: 0 });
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
    if (socket.connected) say(socket, { source: "app", number: sent.app + 1 });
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
}).listen(port, "127.0.0.1");
