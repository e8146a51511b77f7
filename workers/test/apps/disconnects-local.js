// An application that disconnects its local sockets at SIGUSR2. The handler of `cheat` waits for that, and bans its client.
"use strict";

const { createServer } = require("node:http");
const { Server } = require("socket.io");

const io = new Server(createServer().listen(0, "127.0.0.1"));
const shutdown = new Promise((resolve) => process.once("SIGUSR2", resolve)).then(async () => {
  for (const socket of await io.local.fetchSockets()) socket.disconnect();
  io.local.in("hall").disconnectSockets();
});

io.on("connection", (socket) => {
  socket.join("hall");
  socket.on("pid", (ack) => ack(process.pid));
  socket.on("cheat", async (ack) => {
    ack();
    await shutdown;
    socket.disconnect();
    io.emit("news", "last");
  });
});
