// An application for npm's socket.io, to be run with `register`. It counts the events of each socket in its memory.
"use strict";

const { writeSync } = require("node:fs");
const { createServer } = require("node:http");
const { Server } = require("socket.io");

const http = createServer();
const io = new Server(http);

io.on("connection", (socket) => {
  let count = 0;
  socket.on("up", (number, ack) => {
    count += 1;
    io.to(socket.id).emit("down", number);
    ack({ count, pid: process.pid, epoch: socket.epoch ?? null });
  });
  socket.on("upload", (bytes, ack) => ack(bytes.length));
  socket.on("block", () => {
    writeSync(1, "blocks\n");
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0);
  });
  socket.on("allocate", () => {
    writeSync(1, "allocates\n");
    for (const rows = []; ;) rows.push(new Array(100_000).fill(0));
  });
});

http.listen(0, "127.0.0.1");
