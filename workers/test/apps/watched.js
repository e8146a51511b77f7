// A worker whose client chooses the order of joins, leaves and emits, and whose handlers can fail.
"use strict";

const { Server } = require("@flotilla/socket.io");

const io = new Server();
process.on("uncaughtException", () => {});

io.on("connection", (socket) => {
  const steps = {
    join: (room) => socket.join(room),
    leave: (room) => socket.leave(room),
    emit: (room) => io.to(room).emit("news", room),
  };
  socket.on("play", (room, names, ack) => {
    for (const name of names) steps[name](room);
    ack();
  });
  socket.on("fail", () => {
    throw new Error("the database is down");
  });
  socket.on("get_token", (ack) => ack("private"));
  socket.on("echo", (value, ack) => ack(value));
});

io.start().then(() => console.log("ready"));
