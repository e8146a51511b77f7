// An application for npm's socket.io. Like many, it sends a list of users at each join and leave, without a `catch`.
"use strict";

const { createServer } = require("node:http");
const { Server } = require("socket.io");

const http = createServer();
const { MAX_AGE } = process.env;
const io = new Server(http, MAX_AGE ? { connectionStateRecovery: { maxDisconnectionDuration: Number(MAX_AGE) } } : {});

async function sendUsers() {
  const sockets = await io.fetchSockets();
  io.to("busy").emit("users", sockets.map(({ data }) => data.user));
}

io.on("connection", async (socket) => {
  const { user, team } = socket.handshake.auth;
  socket.data.user = user;
  socket.join([team, `user:${user}`]);
  socket.on("say", (room, note, ack) => {
    io.to(room).emit("note", note);
    ack({ pid: process.pid });
  });
  socket.on("disconnect", sendUsers);
  await sendUsers();
});

http.listen(0, "127.0.0.1");
