// The loads of wide.py, with official clients. Answers each line of its input with one line.

import { spawn } from "node:child_process";
import { randomBytes, randomUUID } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { io } from "socket.io-client";

/** @typedef {import("socket.io-client").Socket} Socket */
/**
 * @typedef {object} Options
 * @property {string[]} urls
 * @property {string | null} certificate
 * @property {string} [transport]
 * @property {keyof typeof PAYLOADS} payload
 * @property {string} call
 * @property {number} sockets
 * @property {string[]} job the command of a process that emits
 * @property {Record<string, string>} env
 * @property {number} emits
 */
/** @typedef {(turn: number) => Promise<unknown>} Operation it may resolve to its own latency in ms */

const PATIENCE_MS = 120_000;
/** @type {<T>(length: number, make: (index: number) => T) => T[]} */
const list = (length, make) => Array.from({ length }, (_, index) => make(index));
/** @param {number} number */
const order = (number) => ({
  number,
  item: `article ${number * 31}`,
  price: number / 4,
  paid: number % 2 > 0,
  notes: null,
});
/** @type {(depth: number) => object} */
const folder = (depth) => ({ name: `level ${depth}`, entries: depth > 0 ? list(3, () => folder(depth - 1)) : [] });
const PAYLOADS = {
  small: order(17),
  medium: list(100, order),
  large: list(5000, order),
  numbers: list(8000, (index) => Math.round(Math.sqrt(index) * 1e4) / 100),
  nested: folder(6),
  unicode: 'Добрый день 🚢 "港"\n\\'.repeat(1500),
  "file-small": randomBytes(2000),
  "file-large": randomBytes(400_000),
  attachments: list(8, () => randomBytes(300)),
};

/** @type {(() => unknown)[]} */
const cleanups = [];
/** @type {number[]} */
const jobPids = [];

/** @type {(options: Options, index: number, namespace?: string, auth?: object) => Promise<Socket>} */
function connect({ urls, certificate, transport = "websocket" }, index, namespace = "", auth = {}) {
  const ca = certificate ? readFileSync(certificate, "utf8") : undefined;
  const socket = io(urls[index % urls.length] + namespace, { transports: [transport], forceNew: true, ca, auth });
  cleanups.push(() => socket.close());
  return new Promise((resolve, reject) => socket.once("connect", () => resolve(socket)).once("connect_error", reject));
}

/** @type {(options: Options, count: number, room: string) => Promise<Socket[]>} */
async function members(options, count, room) {
  const sockets = await Promise.all(list(count, (index) => connect(options, index)));
  await Promise.all(sockets.map((socket) => socket.emitWithAck("join", room)));
  return sockets;
}

/** @type {(socket: Socket) => Promise<unknown>} */
const message = (socket) => new Promise((resolve) => socket.once("msg", () => resolve(undefined)));

/** @type {Record<string, (options: Options) => Promise<Operation>>} */
const LOADS = {
  async ack(options) {
    const sockets = await members(options, 3, randomUUID());
    return (turn) => sockets[turn % 3].emitWithAck("echo", PAYLOADS[options.payload]);
  },
  async one(options) {
    const sockets = await members(options, 3, randomUUID());
    return (turn) => {
      const recipient = sockets[(turn + 1) % 3];
      sockets[turn % 3].emit("dm", recipient.id, PAYLOADS[options.payload]);
      return message(recipient);
    };
  },
  async own(options) {
    const sockets = await members(options, 3, randomUUID());
    return (turn) => {
      const socket = sockets[turn % 3];
      socket.emit("dm", socket.id, PAYLOADS[options.payload]);
      return message(socket);
    };
  },
  async room(options) {
    const room = randomUUID();
    const sockets = await members(options, 10, room);
    return (turn) => {
      sockets[turn % 3].emit("room", room, PAYLOADS[options.payload]);
      return Promise.all(sockets.map(message));
    };
  },
  async join(options) {
    const sockets = await members(options, 3, randomUUID());
    return (turn) => sockets[turn % 3].emitWithAck(turn % 6 < 3 ? "join" : "leave", "deck");
  },
  async connect(options) {
    return async (turn) => (await connect(options, turn)).close();
  },
  /** The latency is that of an ack, while the handler of another client of the same server waits. */
  async "beside-wait"(options) {
    const [slow, quick] = await Promise.all(list(2, () => connect(options, 0)));
    return async () => {
      const done = slow.emitWithAck("wait");
      const began = performance.now();
      await quick.emitWithAck("echo", PAYLOADS[options.payload]);
      const latency = performance.now() - began;
      await done;
      return latency;
    };
  },
  /** Ten of the sockets are in the caller's team. */
  async call(options) {
    const crowd = randomUUID();
    /** @type {Socket[]} */
    const sockets = [];
    while (sockets.length < options.sockets) {
      const join = () => connect(options, next++, "/calls", { crowd, team: `${crowd} ${Math.ceil(next / 10)}` });
      let next = sockets.length;
      sockets.push(...(await Promise.all(list(10, join))));
    }
    for (const socket of sockets) socket.on("question", (ack) => ack(1));
    const receivers = { filter: 10, "ignore-queue": 1 }[options.call] ?? 0;
    return (turn) => {
      const caller = sockets[turn % 3];
      const arrivals = (receivers === 1 ? [caller] : sockets.slice(0, receivers)).map(message);
      return Promise.all([caller.emitWithAck(options.call), ...arrivals]);
    };
  },
  /** The last emit of a loop is an ordinary one, and the only one with a recipient. */
  async job(options) {
    const room = randomUUID();
    const [socket] = await members(options, 1, room);
    const job = spawn(options.job[0], options.job.slice(1), { env: options.env, stdio: ["pipe", "pipe", "inherit"] });
    jobPids.push(Number(job.pid));
    cleanups.push(() => job.kill());
    const lines = createInterface(job.stdout);
    job.stdin.write(`${JSON.stringify({ room, emits: options.emits, payload: PAYLOADS[options.payload] })}\n`);
    return () => {
      job.stdin.write("\n");
      return Promise.all([once(lines, "line"), message(socket)]);
    };
  },
};

/** @type {(operation: Operation, seconds: number) => Promise<number[]>} */
async function run(operation, seconds) {
  const latencies = [];
  // Each server, and both a join and a leave, get their turn.
  const end = performance.now() + seconds * 1000;
  const isSlow = () => performance.now() > end + 3000 * seconds;
  while ((performance.now() < end || latencies.length % 6 > 0) && !isSlow()) {
    const began = performance.now();
    const own = await operation(latencies.length);
    latencies.push(typeof own === "number" ? own : performance.now() - began);
  }
  return latencies;
}

/** @type {Operation[]} */
const operations = [];
for await (const line of createInterface(process.stdin)) {
  const request = JSON.parse(line);
  const timer = setTimeout(() => {
    throw new Error(`no end of ${request.load ?? "a round"}`);
  }, PATIENCE_MS);
  let answer = null;
  if (request.load) {
    operations[request.prepare] = await LOADS[request.load](request.options);
    answer = jobPids.splice(0);
  } else if (request.close) cleanups.splice(0).forEach((cleanup) => cleanup());
  else answer = await run(operations[request.run], request.seconds);
  clearTimeout(timer);
  console.log(JSON.stringify(answer));
}
