// An application with a Redis adapter that knows nothing of Flotilla. KIND chooses the adapter. Without REDIS it has none.
// With a namespace in JOB, the process only emits there.
"use strict";

const { createServer } = require("node:http");
const { Server } = require("socket.io");

const { KIND, REDIS, JOB, IMPATIENT } = process.env;
const ADAPTERS = {
  classic: (redis) => require("@socket.io/redis-adapter").createAdapter(redis, redis.duplicate()),
  sharded: (redis) => require("@socket.io/redis-adapter").createShardedAdapter(redis, redis.duplicate()),
  streams: (redis) => require("@socket.io/redis-streams-adapter").createAdapter(redis),
};
const http = createServer();
const io = new Server(http);
// With IMPATIENT, commands fail at the first attempt to connect.
const patience = IMPATIENT ? { maxRetriesPerRequest: 0 } : {};
// ioredis crashes if a new namespace subscribes just before the ready check.
const redis = REDIS && new (require("ioredis"))(REDIS, { enableReadyCheck: false, ...patience });
if (redis) io.adapter(ADAPTERS[KIND](redis));

const CALLS = {
  say: (nsp, room, ...args) => nsp.to(room).emit("said", ...args),
  others: (nsp, id, text) => nsp.except(id).emit("said", text),
  join: (nsp, id, room) => nsp.in(id).socketsJoin(room),
  leave: (nsp, id, room) => nsp.in(id).socketsLeave(room),
  empty: (nsp, room) => nsp.in(room).socketsLeave(room),
  // An emitter that the application uses until step 4.
  changeAndEmit(nsp, change, id, room) {
    nsp.in(id)[change](room);
    new (require("@socket.io/redis-emitter").Emitter)(redis).to(room).emit("said", `${change} ${room}`);
  },
  ban: (nsp, id) => nsp.in(id).disconnectSockets(),
  poll: (nsp, room) => nsp.to(room).timeout(30_000).emitWithAck("poll"),
  pollHere: (nsp) => nsp.local.timeout(30_000).emitWithAck("poll"),
  filter: (nsp) => nsp.session({ team: 7 }).emit("said", "for team 7"),
  sockets: async (nsp) => (await nsp.fetchSockets()).map(({ id }) => id),
  allRooms: async (nsp) => [...(await nsp.adapter.allRooms())],
  pid: () => process.pid,
  servers: () => io.serverSideEmitWithAck("pid"),
  announce: (_nsp, text) => io.serverSideEmit("announce", text),
  serverCount: (nsp) => nsp.adapter.serverCount(),
};

function serve(socket) {
  socket.join("hall");
  socket.on("rooms", (ack) => ack([...socket.rooms].map(String)));
  for (const [name, call] of Object.entries(CALLS))
    socket.on(name, async (...args) => args.pop()(await call(socket.nsp, ...args)));
}

io.on("pid", (answer) => answer(process.pid)).on("connection", serve);
io.on("announce", (text) => io.local.emit("said", text));
io.of(/^\/team-\d$/).on("connection", serve);
if (JOB) io.of(JOB).to("hall").emit("said", "job");
else http.listen(0, "127.0.0.1", () => console.log("port", http.address().port));
