// An ordinary application with the events of the relay. Its middleware waits, as for a database.
"use strict";

const { Server } = require("@flotilla/socket.io");

const io = new Server();

io.use((socket, next) => {
  // Such a client never gets a verdict.
  if (socket.handshake.auth.token !== "stuck") setTimeout(next, 20);
});

io.on("connection", (socket) => {
  socket.on("echo", (ack) => ack());
  socket.on("login", (name, ack) => {
    socket.data.username = name;
    ack();
  });
  socket.on("name", (ack) => ack(socket.data.username));
  socket.on("join", (room, ack) => {
    socket.join(room);
    ack();
  });
  socket.on("dm", (id, data, ack) => {
    io.to(id).emit("msg", data);
    ack();
  });
});

io.listen(0);
