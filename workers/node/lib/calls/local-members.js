// Lists the members of rooms on a server that runs without a cluster. Every room has presence, with no grace period.
"use strict";

const { existsSync, readFileSync } = require("node:fs");

/** @import { RoomMember } from "../../index" */

const SETTINGS_FILE = "flotilla/settings.toml";
/** Node.js has no TOML parser. This finds the list in the section `[presence]`, or as a dotted key. */
const PRESENCE_KEYS = /^(?:\[presence\].*\n(?:(?!\[).*\n)*?\s*|presence\.)keys\s*=\s*\[([^\]]*)\]/m;

/** The session keys that other users may see. The rest of a session can be secret. */
function presenceKeys() {
  const settings = existsSync(SETTINGS_FILE) ? readFileSync(SETTINGS_FILE, "utf8") : "";
  const list = PRESENCE_KEYS.exec(settings.replace(/#.*|\r/g, ""))?.[1] ?? "";
  return Array.from(list.matchAll(/(["'])(.*?)\1/g), (match) => match[2]);
}

/**
 * @param {import("socket.io").Namespace[]} namespaces of the same name, one per server
 * @param {string[]} rooms
 * @returns {RoomMember[]} sorted by room and user
 */
function localMembers(namespaces, rooms) {
  const keys = presenceKeys();
  const sockets = namespaces.flatMap((namespace) => [...namespace.sockets.values()]);
  return [...new Set(rooms)].sort().flatMap((room) => {
    /** @type {Map<string, RoomMember>} */
    const members = new Map();
    for (const socket of sockets) {
      /** @type {Record<string, any>} */
      const session = socket.session ?? {};
      const hasUser = (typeof session.user === "string" && session.user !== "") || Number.isInteger(session.user);
      if (!hasUser || !socket.rooms.values().some((name) => String(name) === room)) continue;
      const user = String(session.user);
      const info = Object.fromEntries(keys.filter((key) => key in session).map((key) => [key, session[key]]));
      const since = members.get(user)?.since ?? new Date(socket.handshake.issued).toISOString();
      members.set(user, { room, user, info, since });
    }
    return [...members.values()].sort((a, b) => (a.user < b.user ? -1 : 1));
  });
}

module.exports = { localMembers };
