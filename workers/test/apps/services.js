// Emits at a request for /emit. It has a login and a handler with HAS_HANDLERS, or after a request for /add-handlers.
// With CHANNEL, it uses that channel of the server REDIS.
"use strict";

const { createServer } = require("node:http");
const { Server } = require("@flotilla/socket.io");

function addHandlers() {
  io.use(({ handshake }, next) => next(handshake.auth.password === "secret" ? undefined : new Error("denied")));
  io.on("connection", (socket) => socket.on("who", (ack) => ack(process.env.FLOTILLA_PROGRAM)));
}

const http = createServer(({ url }, response) => {
  if (url === "/emit") io.emit("news");
  else addHandlers();
  response.end();
});
const io = new Server(http);
if (process.env.CHANNEL) {
  const redis = new (require("ioredis"))(process.env.REDIS, { maxRetriesPerRequest: null });
  io.adapter(require("@socket.io/redis-adapter").createAdapter(redis, redis.duplicate(), { key: process.env.CHANNEL }));
}
if (process.env.HAS_HANDLERS) addHandlers();
http.listen(0, "127.0.0.1");
