// An application with state in memory: each document is a list in the process that has opened it.
"use strict";

const { createServer } = require("node:http");
const { Server } = require("socket.io");

const http = createServer();
const io = new Server(http);
const documents = new Map();

for (const namespace of [io.of("/"), io.of(/^\/doc-/)]) {
  namespace.on("connection", (socket) => {
    const name = socket.handshake.query.doc ?? socket.nsp.name;
    socket.on("append", (line, ack) => {
      documents.set(name, [...(documents.get(name) ?? []), line]);
      ack({ pid: process.pid, lines: documents.get(name) });
    });
  });
}

http.listen(0, "127.0.0.1", () => console.log("ready"));
