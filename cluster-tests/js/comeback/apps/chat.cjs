// An application for npm's socket.io, with the events of the relay. Like many, it sends a list of users at each join and leave, without a `catch`.
"use strict";

const { appendFileSync, existsSync } = require("node:fs");
const { createServer } = require("node:http");
const { setTimeout: delay } = require("node:timers/promises");
const { Server } = require("socket.io");

const { MAX_AGE, NAMESPACE, PORT, REQUEST_VALUES, FLOTILLA_HANDOVER, FLOTILLA_SESSION_KEYS, FLOTILLA_WORKER_NAME: worker } = process.env;
const http = createServer((_request, response) => response.end(worker));
const io = new Server(http, {
  ...(MAX_AGE && { connectionStateRecovery: { maxDisconnectionDuration: Number(MAX_AGE) } }),
  ...(REQUEST_VALUES && { allowRequest }),
});
const chat = io.of(NAMESPACE);

function allowRequest(request, decide) {
  request.user = request._query.user;
  decide(null, true);
}

/** Whether this is the first run of the middleware for a slow guest, in any worker. */
function isNewGuest({ handshake, id }) {
  if (!handshake.query.slow || existsSync(`guest-${id}`)) return false;
  appendFileSync(`guest-${id}`, "");
  return true;
}

/** A seamless handover may lose the values, and a recovery without a worker skips `allowRequest`. */
function assertChecked(socket) {
  const { handshake, recovered, request } = socket;
  const mayLackValues = recovered || (FLOTILLA_HANDOVER === "seamless" && !isNewGuest(socket));
  if (REQUEST_VALUES && !mayLackValues && request.user !== handshake.query.user)
    throw new Error("a handler runs without the values of allowRequest");
}

const answer = (ack, fields) => ack({ worker, ...fields });

/** Counts the calls of a socket in its data. */
const countCall = ({ data }) => (data.count = countInTypes(data));

const PROFILE = `${Array.from({ length: 200 }, (_, number) => number).join()}\ud83d`;

/** Throws unless the values have returned as they were. The profile makes the data large enough for patches. */
function countInTypes(data) {
  data.timer ??= setTimeout(() => {}, 600_000).unref();
  data.calls ??= { profile: PROFILE, totals: new Map([["all", 0n]]), times: new Set(), last: new Date(), key: Buffer.from("k") };
  const { profile, totals, times, last, key } = data.calls;
  if (profile !== PROFILE || key.toString() !== "k") throw new Error("socket.data has changed");
  times.clear();
  times.add(last.setTime(Date.now()));
  return Number(totals.set("all", totals.get("all") + 1n).get("all"));
}

let streams = 0;

function drained({ conn }) {
  return new Promise((resolve) => {
    const done = () => resolve(conn.off("drain", done).off("close", done));
    conn.on("drain", done).on("close", done);
  });
}

/** Every second stream goes to all tabs of the user. */
async function stream(socket, user) {
  const run = `${worker}:${(streams += 1)}`;
  const room = streams % 2 ? socket.id : `user:${user}`;
  for (const index of [0, 1, 2]) {
    ((room === socket.id && socket.direct) || chat.to(room).direct).emit("part", { run, index, user });
    if (index === 0 && socket.connected && socket.conn.writeBuffer.length > 0) await drained(socket);
  }
  chat.to(room).emit("part", { run, index: 3, user });
}

async function sendUsers() {
  const sockets = await chat.fetchSockets();
  chat.to("busy").emit("users", sockets.map(({ data }) => data.user));
}

/** Writes to the list of users that all workers share. */
const mark = (socket, state, details) => appendFileSync("users.jsonl", `${JSON.stringify({ process: worker, socket: socket.id, state, ...details })}\n`);

const logins = (how) => existsSync(`logins-${how}-${worker}`);

chat.use(async (socket, next) => {
  assertChecked(socket);
  if (logins("hang")) mark(socket, "hanging", { guest: socket.handshake.query.guest });
  while (logins("hang")) await delay(100);
  // After an error for `next`, the client would not retry.
  if (logins("fail")) socket.conn.close();
  next();
});

/** Each socket object gets numbered ticks, which go on for a while after it has ended in this worker. */
const series = new Map();
let seriesCount = 0;

function tickSockets() {
  for (const [socket, own] of series) {
    socket.emit("tick", { process: own.process, number: (own.number += 1) });
    if (!socket.connected && (own.afterEnd += 1) === 12) series.delete(socket);
  }
}

chat.on("connection", async (socket) => {
  mark(socket, "online");
  series.set(socket, { process: `${worker}/${(seriesCount += 1)}`, number: 0, afterEnd: 0 });
  socket.on("disconnect", (reason) => mark(socket, "offline", { reason }));
  const { user, team } = socket.handshake.query;
  socket.data.user = user;
  if (FLOTILLA_SESSION_KEYS) socket.setSession({ user });
  if (!socket.handshake.auth.token) socket.join([team, `user:${user}`]);
  // `@flotilla/client` puts an id before the ack.
  socket.on("echo", (...rest) => answer(rest.at(-1), { count: countCall(socket) }));
  socket.on("stream", (...rest) => stream(socket, user).then(() => answer(rest.at(-1))));
  socket.on("room", (room, message, ...rest) => {
    chat.to(room).emit("msg", { ...message, via: worker });
    answer(rest.at(-1));
  });
  for (const change of ["join", "leave"]) {
    socket.on(change, (room, ack) => {
      const changesRooms = socket.rooms.has(room) === (change === "leave");
      socket[change](room);
      answer(ack, { count: countCall(socket), changesRooms });
    });
  }
  socket.on("disconnect", sendUsers);
  await sendUsers();
});

let ticks = 0;
setInterval(() => existsSync("ticking") && chat.to("busy").emit("tick", { process: worker, number: (ticks += 1) }), 250).unref();
setInterval(() => existsSync("ticking") && tickSockets(), 500).unref();

http.listen(Number(PORT), "127.0.0.1");
