// Adds `session(filter)` to Socket.IO's namespaces and broadcast operators. The filter reaches the adapter as a flag.
"use strict";

const official = require("../official");
const { prepareForRooms } = require("../calls/room-index");
const { matchesFilter, narrowFilter } = require("./session-values");
const { warnOnce } = require("../warnings");

/** @import { Values } from "./session-values" */

/** @type {WeakSet<object>} Any other adapter would ignore the flag, and emit to everybody. */
const filteringAdapters = new WeakSet();

/** @type {WeakMap<object, Values>} Socket.IO copies only the fields that it knows into a `RemoteSocket`. */
const sessionsByHandshake = new WeakMap();

/**
 * Makes an adapter leave out those of its own sockets that do not match.
 * @param {any} adapter
 * @param {(socket: any) => Values} sessionOf
 */
function filterOwnSockets(adapter, sessionOf) {
  const { apply } = adapter;
  /** @type {(options: any, callback: (socket: unknown) => void) => void} */
  adapter.apply = (options, callback) => {
    const filter = options.flags?.session;
    if (!filter) return apply.call(adapter, options, callback);
    apply.call(adapter, options, (/** @type {unknown} */ socket) => {
      if (matchesFilter(sessionOf(socket), filter)) callback(socket);
    });
  };
  filteringAdapters.add(adapter);
}

/**
 * An application with a `socket.session` of its own may take its presence for a login. So an empty session is not shown.
 * @param {Values | undefined} session
 */
const unlessEmpty = (session) => (session && Object.keys(session).length > 0 ? session : undefined);

/**
 * Applications also keep an object of their own in `socket.session`. That goes on working.
 * @param {object} socket
 * @param {unknown} value
 */
function replaceSessionProperty(socket, value) {
  warnOnce(
    "session",
    "The application assigns to socket.session. That value stays in this worker: setSession() changes the cluster's session",
  );
  Object.defineProperty(socket, "session", { value, writable: true, enumerable: true, configurable: true });
}

// Socket.IO exports only the type of its operator, and each step of a chain creates a new one of that class.
const operator = Object.getPrototypeOf(official.Namespace.prototype.except.call({}, []));
const { allSockets, fetchSockets } = operator;

Object.assign(
  operator,
  /** @type {ThisType<any>} */ ({
    /** @param {unknown} filter */
    session(filter) {
      if (!filteringAdapters.has(this.adapter))
        throw new Error("session() needs a Server of @flotilla/socket.io. This one is from socket.io");
      const flags = { ...this.flags, session: narrowFilter(this.flags.session, filter) };
      return new this.constructor(this.adapter, this.rooms, this.exceptRooms, flags);
    },

    async fetchSockets() {
      const sockets = await fetchSockets.call(this);
      for (const socket of sockets) {
        if (!sessionsByHandshake.has(socket.handshake)) continue;
        socket.session = unlessEmpty(sessionsByHandshake.get(socket.handshake));
        prepareForRooms(socket.rooms, socket.rooms);
      }
      return sockets;
    },

    // Socket.IO passes no flags here.
    allSockets() {
      if (!this.flags.session) return allSockets.call(this);
      return this.fetchSockets().then((/** @type {{ id: string }[]} */ all) => new Set(all.map(({ id }) => id)));
    },
  }),
);

/** @param {unknown} filter */
official.Namespace.prototype.session = function (filter) {
  return this.except([]).session(filter);
};

module.exports = { filterOwnSockets, filteringAdapters, replaceSessionProperty, sessionsByHandshake, unlessEmpty };
