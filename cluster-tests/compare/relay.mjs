// Flotilla's relay application on the official server; with REDIS_URL, on its Redis adapter. The argument is the port.
// With REDIS_STREAMS_URL, it has the Redis Streams adapter and connection state recovery.
// With FLOTILLA_URL, the same application is a worker of a node, with the package in the folder WORKERS.

import { createServer } from "node:http";
import { createAdapter } from "@socket.io/redis-adapter";
import { createAdapter as createStreamsAdapter } from "@socket.io/redis-streams-adapter";
import { createClient } from "redis";

const { FLOTILLA_URL, REDIS_URL: url, REDIS_STREAMS_URL, WORKERS = "../../workers" } = process.env;
const { Server } = await import(FLOTILLA_URL ? `${WORKERS}/node/index.mjs` : "socket.io");
const http = createServer();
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
    // In the mix of steady.py, the team is a room of the main namespace.
    const { team } = socket.handshake.auth;
    (team ? io.to(team) : socket.to("team")).emit("online", socket.data.user);
  });

http.listen(Number(process.argv[2]), "127.0.0.1");
