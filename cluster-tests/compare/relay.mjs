// Flotilla's relay application on the official server; with REDIS_URL, on its Redis adapter. The argument is the port.
// With REDIS_STREAMS_URL, it has the Redis Streams adapter and connection state recovery.
// With FLOTILLA_URL, the same application is a worker of a node, with the package in the folder WORKERS.

import { randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { createServer as createSecureServer } from "node:https";
import { createAdapter } from "@socket.io/redis-adapter";
import { createAdapter as createStreamsAdapter } from "@socket.io/redis-streams-adapter";
import { createClient } from "redis";

const { FLOTILLA_URL, REDIS_URL: url, REDIS_STREAMS_URL, WORKERS = "../../workers" } = process.env;
const { Server } = await import(FLOTILLA_URL ? `${WORKERS}/node/index.mjs` : "socket.io");
const { TLS_CERTIFICATE, TLS_KEY = "" } = process.env;
const tls = TLS_CERTIFICATE && { cert: readFileSync(TLS_CERTIFICATE), key: readFileSync(TLS_KEY) };
const http = tls ? createSecureServer(tls) : createServer();
const options = { pingInterval: Number(process.env.PING_INTERVAL_MS ?? 25_000) };
if (url !== undefined) {
  const publisher = createClient({ url, commandOptions: { timeout: 0 } });
  const subscriber = publisher.duplicate();
  await Promise.all([publisher.connect(), subscriber.connect()]);
  options.adapter = createAdapter(publisher, subscriber);
} else if (REDIS_STREAMS_URL !== undefined) {
  // README.md gives the reasons for these settings.
  const client = await createClient({ url: REDIS_STREAMS_URL, commandOptions: { timeout: 0 } }).connect();
  options.adapter = createStreamsAdapter(client, { onlyPlaintext: true, readCount: 1000 });
  options.connectionStateRecovery = { maxDisconnectionDuration: 120_000, skipMiddlewares: false };
}
const io = new Server(http, options);

/** Takes 0.6 ms of CPU time on any machine, whatever its cap and its clocks. */
function compute() {
  const start = process.cpuUsage();
  for (let used = process.cpuUsage(start); used.user + used.system < 600;) used = process.cpuUsage(start);
}

io.on("connection", (socket) => {
  socket.on("echo", (...args) => args.pop()(...args));
  socket.on("join", (room, ack) => {
    socket.join(room);
    ack();
  });
  socket.on("leave", (room, ack) => {
    socket.leave(room);
    ack();
  });
  socket.on("bcast", (data) => io.emit("msg", data));
  socket.on("room", (room, data) => io.to(room).emit("msg", data));
  socket.on("busy-echo", (data, ack) => {
    compute();
    ack(data);
  });
  socket.on("busy-room", (room, data) => {
    compute();
    io.to(room).emit("msg", data);
  });
  // `socket.emit` uses Redis only with recovery.
  socket.on("dm", (id, data) => (id === socket.id ? socket : io.to(id)).emit("msg", data));
});

io.of("/login")
  .use((socket, next) => {
    socket.data.user = socket.id;
    next();
  })
  .on("connection", async (socket) => {
    for (const room of [`user:${socket.data.user}`, "team", "lobby"]) await socket.join(room);
    socket.emit("welcome");
    // In the mix of loop_crowd.py, the team is a room of the main namespace.
    const { team } = socket.handshake.auth;
    (team ? io.to(team) : socket.to("team")).emit("online", socket.data.user);
  });

// The calls of the wide table.
const calls = io.of("/calls").on("question", (ack) => ack(1));
/** @type {string[] | undefined} */
let strangers;
calls.on("connection", (socket) => {
  const { crowd, team } = socket.handshake.auth;
  socket.join([crowd, team]);
  socket.setSession?.({ team });
  const all = calls.in(crowd);
  /** The ack of `serverSideEmit` follows the work of the other servers. @param {typeof all} selected */
  const joinAndLeave = (selected) => {
    selected.socketsJoin("game");
    selected.socketsLeave("game");
    return calls.serverSideEmitWithAck("question");
  };
  const handlers = {
    fetch: () => all.fetchSockets(),
    "join-all": () => joinAndLeave(all),
    "long-except"() {
      strangers ??= Array.from({ length: 20_000 }, () => randomBytes(15).toString("base64url"));
      return joinAndLeave(all.except(strangers));
    },
    ask: () => all.timeout(20_000).emitWithAck("question"),
    filter: () => (FLOTILLA_URL ? calls.session({ team }) : calls.to(team)).emit("msg", team),
    "server-side": () => calls.serverSideEmitWithAck("question"),
  };
  for (const [name, handler] of Object.entries(handlers)) socket.on(name, async (ack) => ack(Boolean(await handler())));
});

http.listen(Number(process.argv[2]), "127.0.0.1");
