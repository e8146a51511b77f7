// Makes `socket.rooms` and `adapter.rooms` compare rooms by name, as the cluster does: `7` and `"7"` are one room.
// They stay a plain `Set` and `Map`, and list the values that the application has used.
"use strict";

const { roomName } = require("./rooms");

/**
 * Replaces methods of one collection. Comparisons and `console.log` do not see the replacements.
 * @template {Set<any> | Map<any, unknown>} T
 * @param {T} collection whose keys are names so far
 * @returns {T}
 */
function compareByName(collection) {
  if (Object.hasOwn(collection, "has")) return collection;
  const plain = Object.getPrototypeOf(collection);
  /** @type {Map<string, unknown>} the keys that differ from their names */
  const keys = new Map();
  /** @param {string} name */
  const keyOf = (name) => (keys.has(name) ? keys.get(name) : name);
  /** @param {unknown} room */
  const claimKey = (room) => {
    const name = roomName(room);
    if (room === name || keys.has(name)) return keyOf(name);
    // The cluster reports only names, so the application's value replaces the name.
    plain.delete.call(collection, name);
    keys.set(name, room);
    return room;
  };
  /** @type {Record<string, (room: unknown, value?: unknown) => unknown>} */
  const methods = {
    has: (room) => plain.has.call(collection, keyOf(roomName(room))),
    get: (room) => plain.get.call(collection, keyOf(roomName(room))),
    add: (room) => plain.add.call(collection, claimKey(room)),
    set: (room, value) => plain.set.call(collection, claimKey(room), value),
    delete(room) {
      const name = roomName(room);
      const key = keyOf(name);
      keys.delete(name);
      return plain.delete.call(collection, key);
    },
  };
  for (const [name, value] of Object.entries(methods))
    if (name in plain) Object.defineProperty(collection, name, { value, configurable: true, writable: true });
  return collection;
}

/**
 * Most sockets have no such room, and save the memory for `compareByName`.
 * @param {unknown} room
 */
const hasOtherSpelling = (room) => typeof room !== "string" || String(Number(room)) === room || !room.isWellFormed();

/**
 * Prepares the rooms of one socket for a join.
 * @param {Set<unknown>} present
 * @param {Iterable<unknown>} rooms
 */
function prepareForRooms(present, rooms) {
  for (const room of rooms) if (hasOtherSpelling(room)) return void compareByName(present);
}

module.exports = { compareByName, prepareForRooms };
