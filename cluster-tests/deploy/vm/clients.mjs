// Keeps clients in the example chat until the standard input ends, and prints what they have missed. chat.py starts it.
// Emits come from the HTTP API, and from the workers, which answer the clients' events.

import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";
import { countReordered } from "./order.mjs";

const { io } = createRequire(new URL("../../js/", import.meta.url))("socket.io-client");
const { urls, pushUrl, pushKey, patience } = JSON.parse(process.argv[2]);
// With more traffic, the emulated guest has too little CPU time left to start a pod.
const PAUSE = 1500;
const run = randomUUID();
const counts = { deliveries: 0, lost: 0, doubled: 0, reordered: 0, disconnects: 0, notRecovered: 0 };
const errors = {};
/** The time at which each event of a client was sent, by its text. */
const sentAt = new Map();
const confirmed = [];
/** @type {Map<string, import("./order.mjs").Emit>} by the text */
const emits = new Map();
let longestWait = 0;
let isRunning = true;

const note = (error) => (errors[error] = (errors[error] ?? 0) + 1);

function connect(url, transport) {
  const name = `${transport}-${urls.indexOf(url)}`;
  const socket = io(url, {
    transports: [transport],
    auth: { name },
    forceNew: true,
    withCredentials: true,
    rejectUnauthorized: false,
  });
  const client = { name, socket, sent: 0, received: new Set(), connections: 0 };
  socket.io.on("open", () => client.connections++);
  // An event that waits in the client's buffer leaves with a later connection.
  socket.onAnyOutgoing((_event, text) => {
    emits.set(text, { at: performance.now(), confirmed: Infinity, connection: `${name} ${client.connections}` });
  });
  socket.once("connect", () => socket.on("connect", () => (counts.notRecovered += socket.recovered ? 0 : 1)));
  socket.on("disconnect", (reason, details) => {
    counts.disconnects++;
    note(`${name}: ${reason} ${details?.context?.status ?? ""}`.trim());
  });
  socket.on("connect_error", (error) => note(`connect: ${error.message}`));
  socket.on("said", ({ text }) => {
    if (!text.startsWith(run)) return;
    counts.deliveries++;
    if (client.received.has(text)) counts.doubled++;
    client.received.add(text);
    if (sentAt.has(text)) longestWait = Math.max(longestWait, Date.now() - sentAt.get(text));
  });
  return client;
}

async function until(what, check) {
  for (const end = Date.now() + patience * 1000; !check(); await sleep(100)) {
    if (Date.now() > end) throw new Error(`waited for ${what}: ${JSON.stringify({ ...counts, errors })}`);
  }
}

function say(client) {
  const text = `${run} ${client.name} ${client.sent++}`;
  sentAt.set(text, Date.now());
  client.socket.emit("say", text);
  return text;
}

/** Retries with the same idempotency key until a node confirms the emit. */
async function push() {
  const text = `${run} api ${confirmed.length}`;
  const at = performance.now();
  for (; ; await sleep(PAUSE)) {
    try {
      const response = await fetch(`${pushUrl}/v1/emit`, {
        method: "POST",
        headers: { authorization: `Bearer ${pushKey}`, "idempotency-key": `${run}-${confirmed.length}` },
        body: JSON.stringify({ to: { rooms: ["lobby"] }, event: "said", args: [{ text }] }),
        signal: AbortSignal.timeout(10_000),
      });
      await response.text();
      if (response.ok) break;
      note(`push: ${response.status}`);
    } catch (error) {
      note(`push: ${error.cause?.code ?? error.name}`);
    }
  }
  confirmed.push(text);
  emits.set(text, { at, confirmed: performance.now() });
}

async function repeat(action) {
  for (let turn = 0; isRunning; turn++) await Promise.all([action(turn), sleep(PAUSE)]);
}

/** Each client speaks once, and all hear it. That also shows that their earlier events have been handled. */
async function roundTrip() {
  await until("all connections", () => clients.every(({ socket }) => socket.connected));
  const texts = clients.map(say);
  await until("the workers' answers", () => clients.every(hasAll(texts)));
}

const hasAll = (texts) => (client) => texts.every((text) => client.received.has(text));
const clients = urls.flatMap((url) => ["websocket", "polling"].map((transport) => connect(url, transport)));

// A client is in the room when it hears of its own arrival.
for (const client of clients) {
  client.socket.on("notice", (text) => (client.hasJoined ||= text === `${client.name} joined`));
}
await until("all clients to join", () => clients.every((client) => client.hasJoined));
await roundTrip();
const traffic = Promise.all([repeat(push), repeat((turn) => say(clients[turn % clients.length]))]);
await until("the HTTP API", () => confirmed.length > 0);
console.log("chatting");

await once(process.stdin.resume(), "end");
isRunning = false;
await traffic;
await push();
await until("the last emit", () => clients.every(hasAll(confirmed.slice(-1))));
await roundTrip();

const emitted = new Set([...confirmed, ...clients.flatMap((client) => [...client.received])]);
for (const client of clients) counts.lost += emitted.size - client.received.size;
counts.reordered = countReordered(clients.map(({ received }) => [...received].map((text) => emits.get(text))));
const unanswered = [...sentAt.keys()].filter((text) => !emitted.has(text)).length;
console.log(JSON.stringify({ ...counts, events: sentAt.size, unanswered, longestWait, errors }));
for (const { socket } of clients) socket.disconnect();
