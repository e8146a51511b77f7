// Sends each packet back, through middleware and listeners that all spread its arguments.
"use strict";

const { Server } = require("@flotilla/socket.io");

const io = new Server();
io.on("connection", (socket) => {
  socket.use((_event, next) => next());
  socket.onAny(() => {});
  socket.onAnyOutgoing(() => {});
  socket.on("echo", (...args) => {
    const ack = args.pop();
    socket.to("nobody").emit("echo", ...args);
    ack(...args);
  });
  socket.on("ask", (ack) => socket.emit("question", (...answer) => ack(answer.length)));
});
io.start();
