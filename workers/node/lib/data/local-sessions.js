// Sessions for a server without a cluster. They live in this process. Its sockets also accept the flag `direct`.
"use strict";

const { DIRECT_OF_SOCKET } = require("../calls/direct");
const { filterOwnSockets, replaceSessionProperty, unlessEmpty } = require("./session-api");
const { applyChanges, matchesFilter, readChanges } = require("./session-values");

/** @import { Values } from "./session-values" */

const EMPTY = Object.freeze({});

/** @type {WeakMap<object, Values>} by `socket.client`: the sockets of a connection share one session */
const sessions = new WeakMap();

/** @type {WeakMap<object, Values>} by the arguments of a packet, which Socket.IO keeps for a recovery */
const filters = new WeakMap();

/** @type {WeakMap<object, Values>} by the `data` of a socket that is being recovered */
const restoredSessions = new WeakMap();

/** @param {{ client: object }} socket */
const sessionOf = (socket) => sessions.get(socket.client) ?? EMPTY;

/** @type {PropertyDescriptorMap & ThisType<any>} */
const SOCKET_PROPERTIES = {
  direct: DIRECT_OF_SOCKET,
  session: {
    configurable: true,
    get() {
      return unlessEmpty(sessionOf(this));
    },
    set(value) {
      replaceSessionProperty(this, value);
    },
  },
  setSession: {
    configurable: true,
    writable: true,
    /** @param {unknown} values */
    value(values) {
      sessions.set(this.client, applyChanges(sessionOf(this), readChanges(values)));
    },
  },
};

/**
 * A recovered socket gets its session back, and none of the packets whose filter that does not match.
 * @param {any} adapter
 */
function hookAdapter(adapter) {
  filterOwnSockets(adapter, sessionOf);
  const { broadcast, persistSession, restoreSession } = adapter;
  /** @type {(packet: any, options: any) => void} */
  adapter.broadcast = (packet, options) => {
    if (options.flags?.session) filters.set(packet.data, options.flags.session);
    return broadcast.call(adapter, packet, options);
  };
  /** @param {any} state */
  adapter.persistSession = (state) =>
    persistSession.call(adapter, { ...state, values: sessionOf(adapter.nsp.sockets.get(state.sid)) });
  /** @param {unknown[]} args */
  adapter.restoreSession = async (...args) => {
    const state = await restoreSession.apply(adapter, args);
    if (!state?.values) return state;
    if (state.data instanceof Object) restoredSessions.set(state.data, state.values);
    const isMeant = (/** @type {object} */ packet) => matchesFilter(state.values, filters.get(packet) ?? EMPTY);
    return { ...state, missedPackets: state.missedPackets.filter(isMeant) };
  };
}

/** @param {any} namespace */
function hookNamespace(namespace) {
  hookAdapter(namespace.adapter);
  const { _createSocket, _initAdapter } = namespace;
  namespace._initAdapter = () => {
    _initAdapter.call(namespace);
    hookAdapter(namespace.adapter);
  };
  /** @param {unknown[]} args */
  namespace._createSocket = async (...args) => {
    const socket = await _createSocket.apply(namespace, args);
    const restored = restoredSessions.get(socket.data);
    if (restored) sessions.set(socket.client, Object.freeze({ ...restored, ...sessionOf(socket) }));
    return Object.defineProperties(socket, SOCKET_PROPERTIES);
  };
}

/** @param {{ _nsps: Map<string, unknown> }} server */
function addLocalSessions({ _nsps: namespaces }) {
  namespaces.forEach(hookNamespace);
  // The application could remove a listener for `new_namespace`.
  namespaces.set = (name, namespace) => {
    hookNamespace(namespace);
    return Map.prototype.set.call(namespaces, name, namespace);
  };
}

module.exports = { addLocalSessions };
