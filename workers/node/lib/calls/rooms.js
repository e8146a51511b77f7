// The names of rooms in the cluster.
"use strict";

const { randomUUID } = require("node:crypto");
const { warnOnce } = require("../warnings");

const MAX_FRAME_CHARS = 1 << 19;

/** @type {WeakMap<object, string>} */
const objectNames = new WeakMap();

/**
 * Socket.IO compares objects by identity. As `[object Object]`, all of them would be one room.
 * @param {object} room
 */
function objectName(room) {
  warnOnce(
    "object",
    "An object is used as a room. Another object with equal contents is a different room. Use a string, such as its id",
  );
  const name = objectNames.get(room) ?? `object:${randomUUID()}`;
  objectNames.set(room, name);
  return name;
}

/**
 * Applications also use numbers and database ids as rooms, and values from clients. The cluster takes only valid Unicode.
 * @param {any} room
 */
function roomName(room) {
  if (room === null || typeof room !== "object") return String(room).toWellFormed();
  try {
    const text = String(room);
    if (!text.includes("[object ")) return text.toWellFormed();
  } catch {
    // A client can send `{"toString": 1}`.
  }
  return objectName(room);
}

/** @param {Iterable<unknown>} rooms */
function roomNames(rooms = []) {
  const names = [];
  for (const room of rooms) names.push(roomName(room));
  return names;
}

/**
 * Splits a long list of names, so that each part fits into a frame. The node must learn of a join that exceeds its
 * limits, because it then disconnects the socket.
 * @param {string[]} names
 */
function splitNames(names) {
  const parts = [];
  let start = 0;
  let chars = 0;
  for (let at = 0; at < names.length - 1; at++) {
    chars += names[at].length + 1;
    if (chars < MAX_FRAME_CHARS) continue;
    parts.push(names.slice(start, at + 1));
    start = at + 1;
    chars = 0;
  }
  parts.push(start === 0 ? names : names.slice(start));
  return parts;
}

module.exports = { roomName, roomNames, splitNames };
