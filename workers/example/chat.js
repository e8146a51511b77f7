// An ordinary Socket.IO chat. Only the import and the handover concern Flotilla.
"use strict";

const { createServer } = require("node:http");
const { Server } = require("@flotilla/socket.io");

const httpServer = createServer();
// All state of a socket is in its rooms and in socket.data, so clients can stay connected when a process stops.
const io = new Server(httpServer, { flotilla: { handover: "seamless" } });

io.use((socket, next) => {
  const { name } = socket.handshake.auth;
  if (typeof name !== "string" || name.trim() === "") return next(new Error("Enter a name."));
  socket.data.name = name.trim().slice(0, 30);
  next();
});

io.on("connection", (socket) => {
  const { name } = socket.data;
  if (!socket.recovered) {
    socket.data.messages = 0;
    socket.join("lobby");
    io.to("lobby").emit("notice", `${name} joined`);
  }

  socket.on("say", (text) => {
    if (typeof text !== "string") return;
    socket.data.messages += 1;
    io.to("lobby").emit("said", { name, text, number: socket.data.messages, pid: process.pid });
  });

  socket.on("disconnect", () => io.to("lobby").emit("notice", `${name} left`));
});

httpServer.listen(0, "127.0.0.1");
