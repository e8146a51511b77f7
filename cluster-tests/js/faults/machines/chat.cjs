// A chat that prints each event, and each emit of its timer. With REDIS, it is an official server: with Redis Streams for RECOVERY, or else with the Redis adapter.
"use strict";

const { writeSync } = require("node:fs");
const { createServer } = require("node:http");
const { Server } = require("socket.io");

const { REDIS, RECOVERY, PORT } = process.env;
const http = createServer((_, response) => response.end());
const io = new Server(http, RECOVERY ? { connectionStateRecovery: { skipMiddlewares: false } } : {});

if (REDIS) {
  const Redis = require("ioredis");
  const dial = () => new Redis(REDIS, { maxRetriesPerRequest: null }).on("error", () => {});
  if (RECOVERY) io.adapter(require("@socket.io/redis-streams-adapter").createAdapter(dial()));
  else io.adapter(require("@socket.io/redis-adapter").createAdapter(dial(), dial()));
}

io.on("connection", (socket) => {
  const { room } = socket.handshake.auth;
  socket.join(room);
  socket.on("say", (id, ack) => {
    writeSync(1, `handled ${id}\n`);
    io.to(room).emit("said", id);
    ack();
  });
});

// Stands for the emits of HTTP routes and jobs.
let ticks = 0;
const timer = setInterval(() => {
  const id = `${process.pid}-${ticks++}`;
  writeSync(1, `ticked ${id} ${Date.now()}\n`);
  io.emit("said", id);
}, 500);

process.on("SIGTERM", () => {
  clearInterval(timer);
  io.close();
  setTimeout(process.exit, 200);
});
http.listen(PORT, () => console.log("listening"));
