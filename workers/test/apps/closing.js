// At SIGTERM, this application waits for the close of its HTTP servers. SHUTDOWN says what it does before.
"use strict";

const { once } = require("node:events");
const { createServer } = require("node:http");
const { Server } = require(process.env.PACKAGE ?? "socket.io");
const { WebSocketServer } = require("ws");

const io = new Server();
const own = new WebSocketServer({ noServer: true });
/** @type {import("node:http").ServerResponse[]} */
const pages = [];

io.on("connection", (socket) => {
  socket.on("who", (ack) => ack(process.pid));
  socket.on("finish pages", () => pages.forEach((page) => page.end("whole")));
});

const servers = [0, 1].map(() => {
  const server = createServer((_request, response) => {
    pages.push(response);
    console.log("page");
  });
  // An idle connection must not end by itself.
  server.keepAliveTimeout = 600_000;
  server.on("upgrade", (request, socket, head) => {
    if (request.url === "/own") own.handleUpgrade(request, socket, head, () => {});
  });
  io.attach(server, { destroyUpgrade: false });
  return server.listen(0, "127.0.0.1", () => console.log(`port ${server.address().port}`));
});

/** @param {import("node:http").Server} server */
const close = (server) => once(server.close(), "close");

process.once("SIGTERM", async () => {
  if (process.env.SHUTDOWN === "no wait") {
    for (const server of servers) server.close();
    return console.log("closing");
  }
  const closed = Promise.all(servers.map(close));
  if (process.env.SHUTDOWN === "disconnect") io.local.disconnectSockets(true);
  console.log("closing");
  await closed;
  console.log("saved");
  await io.close();
});

process.once("SIGUSR2", async () => {
  for (const server of servers) await close(server);
  console.log("saved");
});
