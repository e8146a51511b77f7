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
  if (process.env.MARKS_SOCKETS) socket.data.worker = process.pid;
  socket.on("store", (value, room, ack) => {
    if (room) socket.join(room);
    socket.data.value = value ?? undefined;
    ack();
  });
  socket.on("move", (from, to) => {
    if (from) socket.leave(from);
    if (from) socket.join(to);
    socket.data.value = to;
  });
  socket.on("rooms", (ack) => ack([...socket.rooms].filter((room) => room !== socket.id)));
  socket.on("touch", (ack) => {
    socket.data.touches = `${socket.data.touches ?? ""}.`;
    socket.emit("touched");
    ack();
  });
  socket.on("disconnecting", () => {
    for (const room of socket.rooms) socket.leave(room);
    socket.data.value = "ended";
  });
  socket.on("load", (ack) => ack(socket.data.value ?? "nothing"));
});
io.start().then(() => console.log("ready"));
