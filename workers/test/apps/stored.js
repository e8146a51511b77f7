// Keeps a value in `socket.data`.
"use strict";

const { Server } = require("@flotilla/socket.io");

const io = new Server();
io.use((socket, next) => {
  const { value, isBanned } = socket.handshake.auth;
  if (value) socket.data.value = value;
  next(isBanned ? new Error("banned") : undefined);
});
io.on("connection", (socket) => {
  socket.on("store", (value, room, ack) => {
    if (room) socket.join(room);
    socket.data.value = value ?? undefined;
    ack();
  });
  socket.on("load", (ack) => ack(socket.data.value ?? "nothing"));
});
io.start().then(() => console.log("ready"));
