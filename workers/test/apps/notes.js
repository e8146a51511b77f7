// Loads its notes from the file NOTES at its start. Saves all of them at each change, and in its shutdown code.
// Only the shutdown code saves the drafts. With NEVER_LISTENS, the start does not end.
"use strict";

const { existsSync, readFileSync, renameSync, writeFileSync } = require("node:fs");
const { createServer } = require("node:http");
const { Server } = require("@flotilla/socket.io");

const { NOTES } = process.env;
const notes = JSON.parse(readFileSync(NOTES, "utf8"));
const DRAFTS = `${NOTES}.drafts`;
const drafts = existsSync(DRAFTS) ? JSON.parse(readFileSync(DRAFTS, "utf8")) : [];
// Longer than a restart of a standby.
let shutdownMs = 1500;

function write(file, values) {
  writeFileSync(`${file}.${process.pid}`, JSON.stringify(values));
  renameSync(`${file}.${process.pid}`, file);
}

function save(...added) {
  if (readFileSync(NOTES, "utf8") !== JSON.stringify(notes)) console.log("overwrites newer notes");
  notes.push(...added);
  write(NOTES, notes);
  return process.pid;
}

const http = createServer(({ url }, response) => response.end(String(save(url.slice(1)))));
const io = new Server(http);
io.on("connection", (socket) => {
  socket.on("add", (note, ack) => ack(save(note)));
  socket.on("draft", (draft, ms, ack) => {
    drafts.push(draft);
    shutdownMs = ms;
    ack(drafts);
  });
});

process.once("SIGTERM", async () => {
  await io.close();
  await new Promise((resolve) => setTimeout(resolve, shutdownMs));
  write(DRAFTS, drafts);
  save(`end of ${process.pid}`);
  console.log("shutdown code");
  process.exit();
});
console.log("loaded");
if (process.env.NEVER_LISTENS) setInterval(() => {}, 1000);
else http.listen(0, "127.0.0.1", () => console.log(`port ${http.address().port}`));
