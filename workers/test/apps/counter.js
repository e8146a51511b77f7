// The application for `lib/load.mjs`. Like real ones, it waits in its middleware and before it adds its listeners.
"use strict";

const { once } = require("node:events");
const { setTimeout: lookUp } = require("node:timers/promises");
const { Server } = require("@flotilla/socket.io");

const io = new Server();

io.use(async (socket, next) => {
  await lookUp(1);
  socket.user = socket.handshake.auth.name?.trim();
  next();
});

io.on("connection", async (socket) => {
  if (socket.recovered) await lookUp(3);
  // A kept reference: its changes must be saved, too.
  const { data } = socket;

  socket.on("enter", (ack) => {
    socket.join("all");
    ack(process.pid);
  });
  socket.on("count", (number, ack) => {
    const room = `${socket.id}/${number}`;
    data.count = (data.count ?? 0) + 1;
    socket.emit("own", number);
    socket.join(room);
    io.to(room).emit("room", number);
    socket.leave(room);
    io.to(room).emit("stray", number);
    io.to("all").emit("all", socket.id, number);
    ack(data.count, process.pid);
  });
  socket.on("echo", (value, ack) => ack(value));
  socket.on("measure", (text, ack) => ack(text.length));
  socket.on("wait for signal", async (ack) => {
    socket.emit("waiting", process.pid);
    await once(process, "SIGUSR2");
    ack(process.pid);
  });
  socket.on("disconnect", (reason) => io.emit("left", reason));
});

io.start().then(() => console.log("ready"));
