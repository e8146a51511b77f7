// An application for npm's socket.io, to be run with `register`. With INTERNAL, it has a second server.
"use strict";

const { createServer } = require("node:http");
const { Server } = require("socket.io");

for (const role of process.env.INTERNAL ? ["public", "internal"] : ["public"]) {
  const http = createServer();
  const io = new Server(http);
  io.on("connection", (socket) => socket.on("role", (ack) => ack(role)));
  http.listen(0, "127.0.0.1", () => console.log(`${role} at http://127.0.0.1:${http.address().port}`));
}
