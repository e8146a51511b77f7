// Prints when each user comes and goes. With REDIS, it is an official server with the adapter for Redis Streams.
"use strict";

const { writeSync } = require("node:fs");
const { createServer } = require("node:http");
const { Server } = require("socket.io");

const { REDIS, FIRST_LOGIN_MS } = process.env;
const http = createServer();
const io = new Server(http, { connectionStateRecovery: { skipMiddlewares: false } });
if (REDIS) io.adapter(require("@socket.io/redis-streams-adapter").createAdapter(new (require("ioredis"))(REDIS)));

let pool;
if (FIRST_LOGIN_MS)
  io.use((_, next) => (pool ??= new Promise((resolve) => setTimeout(resolve, FIRST_LOGIN_MS))).then(next));

io.on("connection", (socket) => {
  const note = (kind) => writeSync(1, `${kind} ${socket.handshake.auth.user} ${process.hrtime.bigint()}\n`);
  note("in");
  socket.emit("hello");
  socket.on("disconnect", () => note("out"));
});

http.listen(0, "127.0.0.1", () => console.log("port", http.address().port));
