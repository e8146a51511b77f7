// What users and the backend do, before and during the faults.

import { hasLogins, hasPublish, hasSessions, hasWorkers } from "./setups.mjs";
import { BUSY, DOCS } from "./users.mjs";

/** @import { Kind } from "./faults.mjs" */

/** The busy tabs in JavaScript, as places in `users.tabs`. */
const tab = [...BUSY.keys()];
const user = [...new Set(BUSY)];
/** Tokens give `staff`, calls of the backend give `guests`, and tabs join the documents themselves. */
const room = ["busy", "staff", "guests", ...DOCS];

/** An action does not wait for its result. @type {Record<string, Kind>} */
export const ACTIONS = {
  "a user emits": {
    weight: 14,
    values: { tab, room, count: [1, 3] },
    run({ users }, { tab, room, count }) {
      for (let sent = 0; sent < count; sent += 1) users.tabs[tab].say(room);
    },
  },
  "a user joins or leaves": { weight: 8, values: { tab, room: DOCS }, run: ({ users }, { tab, room }) => users.tabs[tab].toggle(room) },
  "all users join or leave": { values: { room: DOCS }, run: ({ users }, { room }) => tab.forEach((at) => users.tabs[at].toggle(room)) },
  "a user publishes": { weight: 4, fits: hasPublish, values: { tab, room: DOCS }, run: ({ users }, { tab, room }) => users.tabs[tab].publish(room) },
  "a user asks for a stream": { weight: 5, fits: hasWorkers, values: { tab }, run: ({ users }, { tab }) => users.tabs[tab].send(["stream"]) },
  "a user loses a device": { weight: 2, fits: hasLogins, values: { tab }, run: ({ users }, { tab }) => users.logOut(users.tabs[tab]) },
  "a user reloads": { values: { tab }, run: ({ users }, { tab }) => users.reload(users.tabs[tab]) },
  "a user loses the connection": { values: { tab }, run: ({ users }, { tab }) => users.tabs[tab].client.io.engine.close() },
  "a visitor comes and goes": { weight: 4, run: ({ users }) => users.visit() },
  "a user loads a page": { weight: 3, fits: ({ placement }) => placement === "single", run: ({ site }) => site.loadPages() },
  "a user renews the token": { fits: ({ tokens }) => tokens === "renewed", values: { tab }, run: ({ users }, { tab }) => users.tabs[tab].renew() },
  "the backend emits to a room": { weight: 14, values: { room }, run: ({ backend }, { room }) => backend.emit(room) },
  "the backend emits to a session": { weight: 4, fits: hasSessions, values: { user }, run: ({ backend }, { user }) => backend.emitToSession(user) },
  "the backend changes rooms": {
    weight: 2,
    values: { user, call: ["join", "leave"] },
    run: ({ backend }, { user, call }) => backend.manage(call, user, "guests"),
  },
  "the backend changes the rooms of everybody": { values: { call: ["join", "leave"] }, run: ({ backend }, { call }) => backend.manageAll(call, user, "guests") },
  "the backend lists all sockets": { values: { limit: [2, 5] }, run: ({ backend }, { limit }) => backend.listSockets(limit) },
  "the backend changes rights": {
    weight: 2,
    fits: ({ tokens }) => tokens,
    values: { user, by: ["the next token", "reconnect", "revoke"] },
    run({ backend, provider }, { user, by }) {
      provider.toggleStaff(user);
      if (by !== "the next token") backend.manage(by, user);
    },
  },
};
