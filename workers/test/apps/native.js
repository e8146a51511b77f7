// An application whose middleware holds each client with `held` in its query, until another client says "admit".
"use strict";

const { createServer } = require("node:http");
const { Server } = require("socket.io");

const http = createServer();
const io = new Server(http, { allowEIO3: true });
/** @type {Map<unknown, (error?: Error) => void>} */
const held = new Map();

for (const namespace of [io.of("/"), io.of("/jobs")]) {
  namespace.use(({ handshake: { query } }, next) => {
    if (!query.held || query.at !== namespace.name) return next();
    held.set(query.held, next);
    console.log(`holds ${query.held}.`);
  });
  namespace.on("connection", (socket) => {
    socket.on("admit", (name, isWelcome) => held.get(name)?.(isWelcome ? undefined : new Error("no")));
    socket.on("job", (name) => {
      console.log(`job ${name}.`);
      socket.on("disconnect", (reason) => console.log(`${name} left: ${reason}.`));
    });
    socket.on("hex", (bytes, ack) => ack(bytes.toString("hex")));
    socket.on("kick", () => socket.disconnect(true));
    socket.on("move", () => {
      socket.emit("last");
      socket.conn.close();
    });
  });
}
http.listen(0, "127.0.0.1", () => console.log(`at http://127.0.0.1:${http.address().port}\nready`));
