// Logs unhandled rejections and goes on, as Sentry does. With CALLS_START, it handles the result of `start` itself.
"use strict";

const { Server } = require("@flotilla/socket.io");

process.on("unhandledRejection", (error) => console.error(`reported: ${error}`));
const http = require("node:http").createServer();
const io = new Server(http);
http.listen(0, "127.0.0.1", () => {
  if (!process.env.CALLS_START) return;
  io.start().catch((error) => {
    console.error(`caught: ${error}`);
    http.close();
  });
});
