// Loads its notes from the file NOTES at its start. Saves all of them at each change, and in its shutdown code.
"use strict";

const { readFileSync, renameSync, writeFileSync } = require("node:fs");
const { createServer } = require("node:http");
const { Server } = require("@flotilla/socket.io");

const { NOTES } = process.env;
const notes = JSON.parse(readFileSync(NOTES, "utf8"));
console.log("loaded");

function save(...added) {
  notes.push(...added);
  writeFileSync(`${NOTES}.${process.pid}`, JSON.stringify(notes));
  renameSync(`${NOTES}.${process.pid}`, NOTES);
  return process.pid;
}

const http = createServer(({ url }, response) => response.end(String(save(url.slice(1)))));
const io = new Server(http);
io.on("connection", (socket) => socket.on("add", (note, ack) => ack(save(note))));

process.once("SIGTERM", async () => {
  await io.close();
  // Longer than a restart of a standby.
  await new Promise((resolve) => setTimeout(resolve, 1500));
  save(`end of ${process.pid}`);
  console.log("shutdown code");
  process.exit();
});
http.listen(0, "127.0.0.1", () => console.log(`port ${http.address().port}`));
