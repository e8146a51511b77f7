// An ordinary Socket.IO chat. The import is its only line about Flotilla.
"use strict";

const { createServer } = require("node:http");
const { Server } = require("@flotilla/socket.io");

const httpServer = createServer();
const io = new Server(httpServer);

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
