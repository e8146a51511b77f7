// An application for placement. It notes in the file JOURNAL when it loads and saves, and its port says who answers.
"use strict";

const { appendFileSync } = require("node:fs");
const { createServer } = require("node:http");
const { buffer } = require("node:stream/consumers");
const { setTimeout: delay } = require("node:timers/promises");
const { Server } = require("@flotilla/socket.io");
const { WebSocketServer } = require("ws");

const note = (...words) => appendFileSync(process.env.JOURNAL, `${words.join(" ")}\n`);
const http = createServer();
const io = new Server(http, { path: "/live/socket.io" });

io.on("connection", (socket) => {
  note("loaded", process.pid, socket.epoch);
  socket.on("who", (ack) => ack([process.pid, socket.epoch]));
  socket.on("pause", () => process.kill(process.pid, "SIGSTOP"));
  socket.on("large", (bytes, ack) => ack("x".repeat(bytes)));
  socket.conn.on("close", async () => {
    await delay(100);
    note("saved", process.pid, socket.epoch);
  });
});

http.on("request", async (request, response) => {
  if (request.url.startsWith("/live/")) return;
  const body = await buffer(request);
  response.writeHead(201, { "set-cookie": ["a=1", "b=2"] }).write(`${process.pid} ${request.url.split("?")[1]} `);
  response.end(body);
});

const own = new WebSocketServer({ noServer: true });
http.on("upgrade", (request, socket, head) => {
  if (request.url === "/own") own.handleUpgrade(request, socket, head, (ws) => ws.send(String(process.pid)));
});

http.listen(0, "127.0.0.1", () => console.log(`port ${http.address().port}`));
