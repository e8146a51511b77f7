// Runs the calls of the HTTP API on the process's own servers, so that unit tests need no node.
"use strict";

const { localMembers } = require("../calls/local-members");
const { decode } = require("../link/payload");
const { PushError, URL_FIX } = require("./push-client");

/** @type {Map<any, Map<string, string>>} each listening server without a cluster, and its calls by idempotency key */
const listeningServers = new Map();

/**
 * @param {object} server a Socket.IO server without a cluster
 * @param {import("node:net").Server} httpServer
 */
function followLocalServer(server, httpServer) {
  const add = () => listeningServers.set(server, new Map());
  httpServer.on("listening", add).on("close", () => listeningServers.delete(server));
  if (httpServer.listening) add();
}

/** @param {object} server */
const isListeningLocally = (server) => listeningServers.has(server);

/**
 * @param {any} namespace
 * @param {string} name of the call
 * @param {any} fields its body
 * @returns {number} how many sockets the call has selected
 */
function runInNamespace(namespace, name, fields) {
  const { rooms, except = [], session } = fields.to;
  if (rooms?.length === 0) return 0;
  // The cluster takes the number 7 and the string "7" for the same room, but Socket.IO's adapter does not.
  /** @param {string[]} names */
  const withNumbers = (names) => names.flatMap((room) => (String(Number(room)) === room ? [room, Number(room)] : room));
  let target = namespace.to(withNumbers(rooms ?? [])).except(withNumbers(except));
  if (session) target = target.session(session);
  /** @type {import("socket.io").Socket[]} */
  const sockets = [];
  const selection = { rooms: target.rooms, except: target.exceptRooms, flags: target.flags };
  namespace.adapter.apply(selection, (/** @type {any} */ socket) => sockets.push(socket));

  if (name === "emit") {
    const attachments = (fields.attachments ?? []).map((/** @type {string} */ text) => Buffer.from(text, "base64"));
    (fields.volatile ? target.volatile : target).emit(fields.event, ...decode(fields.args, attachments));
  } else if (name === "join") target.socketsJoin(fields.rooms);
  else if (name === "leave") target.socketsLeave(withNumbers(fields.rooms));
  else if (name === "disconnect") target.disconnectSockets(fields.close);
  else for (const socket of sockets) socket.conn.close();
  return sockets.length;
}

/**
 * Throws if no server listens, because the process is then a job that lacks its URL.
 * @param {string} name
 * @param {string} body
 * @param {string} [key] the caller's idempotency key
 * @returns {import("./push-client").Answer}
 */
function runLocally(name, body, key) {
  if (listeningServers.size === 0)
    throw new Error(`An Emitter has no URL, and no server of @flotilla/socket.io listens in this process. ${URL_FIX}`);
  if (name === "revoke")
    throw new PushError(`Only a cluster checks and revokes tokens. ${URL_FIX}`, { code: "NoCluster", happened: "no" });
  if (key !== undefined) {
    const earlier = listeningServers.values().find((calls) => calls.has(key));
    if (earlier?.get(key) === name + body) return { repeated: true };
    if (earlier)
      throw new PushError("The idempotency key was used for another call", { code: "KeyReused", happened: "no" });
    for (const calls of listeningServers.values()) calls.set(key, name + body);
  }
  const { to } = JSON.parse(body);
  const namespaces = [...listeningServers.keys()].flatMap((server) => server._nsps.get(to.namespace) ?? []);
  if (name === "members") return { members: localMembers(namespaces, to.rooms) };
  let recipients = 0;
  for (const namespace of namespaces) recipients += runInNamespace(namespace, name, JSON.parse(body));
  return { recipients };
}

module.exports = { followLocalServer, isListeningLocally, runLocally };
