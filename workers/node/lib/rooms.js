// The names of rooms in the cluster, and the limits of a join.
"use strict";

const { randomUUID } = require("node:crypto");
const { warnOnce } = require("./warnings");

const MAX_ROOMS = 4096;
const MAX_NAME_BYTES = 4096;

/** @type {WeakMap<object, string>} */
const objectNames = new WeakMap();

/**
 * Socket.IO compares objects by identity. As `[object Object]`, all of them would be one room.
 * @param {object} room
 */
function objectName(room) {
  warnOnce(
    "object",
    "An object is used as a room. Only this very object names that room. Use a string, such as its id",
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
 * Applies the limits of the cluster, which refuses a join as a whole.
 * @param {string} id
 * @param {Set<string>} names without the id
 * @param {Set<unknown>} present the rooms that the socket has
 * @returns {string | undefined} the limit that the join exceeds
 */
function exceededLimit(id, names, present) {
  let count = present.size - (present.has(id) ? 1 : 0);
  for (const name of names) {
    if (present.has(name)) continue;
    if (++count > MAX_ROOMS) return `a socket can be in at most ${MAX_ROOMS} rooms`;
    if (Buffer.byteLength(name) > MAX_NAME_BYTES) return `a name can have at most ${MAX_NAME_BYTES} bytes`;
  }
  return undefined;
}

module.exports = { exceededLimit, roomName, roomNames };
