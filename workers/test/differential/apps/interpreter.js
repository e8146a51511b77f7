// A Socket.IO application that makes the calls of a drawn program. The same file is an official server and a worker.
"use strict";

const { once } = require("node:events");
const { createServer } = require("node:http");
const { connect } = require("node:net");
const { createInterface } = require("node:readline");
const { inspect } = require("node:util");
const { Server } = require("socket.io");

const { CONTROL_PORT, REDIS, PLACE, PACKAGES, FLOTILLA_URL } = process.env;
const WITNESSES = ["/witness", "/direct-witness"];
const ACK_TIMEOUT_MS = 20_000;
const ROOM_CHANGES = ["join", "leave", "socketsJoin", "socketsLeave"];
const GO_THROUGH_REDIS = ["socketsJoin", "socketsLeave", "disconnectSockets", "forEachFetched"];

const http = createServer();
const io = new Server(http);
const redis = REDIS && new (require("ioredis"))(REDIS);
const subscriber = redis?.duplicate().setMaxListeners(0);
const { createAdapter } = redis ? require("@socket.io/redis-adapter") : {};
if (redis) io.adapter(createAdapter(redis.setMaxListeners(0), subscriber, { requestsTimeout: ACK_TIMEOUT_MS }));
const emitter = redis
  ? new (require("@socket.io/redis-emitter").Emitter)(redis)
  : new (require(`${PACKAGES}/node/emitter.js`).Emitter)();
const parent = io.of(/^\/team-\d+$/);

/** What calls have returned and handlers have seen, since the last report. */
const log = [];
let runningScripts = 0;
/** The joins and leaves that have not returned. */
let openChanges = 0;
/** By the number in `auth.check`. A worker does not know those of its predecessor, and so does not repeat them. */
const checks = new Map();

const note = (origin, what, value) => log.push(JSON.parse(JSON.stringify({ origin, what, value })));

/** Redis has then carried out this process's subscriptions. */
const subscribed = () => subscriber?.ping();

/** Turns `{ $bytes }` into a Buffer. The scripts of a socket were written before it had an id, so they have its label. */
function decode(value, socket) {
  if (socket && value === socket.handshake.auth.label) return socket.id;
  if (Array.isArray(value)) return value.map((item) => decode(item, socket));
  if (value === null || typeof value !== "object") return value;
  if ("$bytes" in value) return Buffer.from(value.$bytes, "hex");
  return Object.fromEntries(Object.entries(value).map(([key, item]) => [key, decode(item, socket)]));
}

const describe = ({ id, rooms, data, handshake }) => ({ id, rooms: [...rooms], data, label: handshake.auth.label });

/** The Redis adapter sends `data` as JSON. So only a collection can hold a BigInt, or half a surrogate pair. */
const withTypes = (value) => ({
  value,
  at: new Date(0),
  set: new Set([value, 1n, "\ud83d"]),
  map: new Map([[value, Buffer.from("1")]]),
});

/** The calls that are more than one method of Socket.IO, or whose result needs a conversion. */
const METHODS = {
  confirmRooms: () => io.confirmRooms?.(),
  setData: (socket, key, value) => void (socket.data[key] = key === "y" ? withTypes(value) : value),
  deleteData: (socket, key) => void delete socket.data[key],
  replaceData: (socket, data) => void (socket.data = data),
  emitWithAck(target, ...args) {
    const { adapter, flags } = target;
    // With Redis, a local broadcast waits for the other servers although it has not asked them, and always times out.
    if (flags?.local && !FLOTILLA_URL) adapter.serverCount = async () => 1;
    const answers = target.timeout(ACK_TIMEOUT_MS).emitWithAck(...args);
    delete adapter.serverCount;
    return answers;
  },
  emitWithCallback: (socket, ...args) => new Promise((resolve) => socket.emit(...args, (...all) => resolve(all))),
  emitUntilTimeout: (target, ...args) => target.timeout(1).emitWithAck(...args),
  fetchSockets: async (target) => (await target.fetchSockets()).map(describe),
  allSockets: async (target) => [...(await target.allSockets())],
  allRooms: async (namespace) => [...(await namespace.adapter.allRooms())],
  ownRooms: (namespace) => [...namespace.adapter.rooms].map(([room, ids]) => ({ room, ids: [...ids] })),
  async forEachFetched(target, method, ...args) {
    for (const socket of await target.fetchSockets()) socket[method](...args);
  },
};

function invoke({ on, chain = [], method, args = [] }, namespace, socket) {
  let target = on === "emitter" ? emitter.of(namespace.name) : { io: namespace, job: namespace, socket, parent }[on];
  for (const [name, ...values] of decode(chain, socket)) {
    // Official servers lack this flag.
    if (name === "direct") target = target.direct ?? target;
    else target = values.length > 0 ? target[name](...values) : target[name];
  }
  return METHODS[method] ? METHODS[method](target, ...decode(args, socket)) : target[method](...decode(args, socket));
}

async function resultOf({ method }, result) {
  if (!ROOM_CHANGES.includes(method)) return result;
  openChanges += 1;
  try {
    return await result;
  } finally {
    openChanges -= 1;
  }
}

/** Calls without `awaits` follow each other in one tick. */
async function run(origin, calls, namespace, socket) {
  runningScripts += 1;
  for (const call of calls) {
    try {
      const result = invoke(call, namespace, socket);
      const value = call.awaits ? await resultOf(call, result) : undefined;
      // See "programOrder" in allowed.mjs.
      if (!FLOTILLA_URL && GO_THROUGH_REDIS.includes(call.method)) await redis.ping().then(subscribed);
      if (call.hasResult) note(origin, call.method, value);
    } catch (error) {
      note(origin, call.method, { error: error.message });
    }
  }
  if (calls.some(({ on }) => on === "emitter")) await (redis ? redis.ping() : emitter.flush());
  runningScripts -= 1;
}

/** Makes the calls through a further server, which never starts. */
async function runAsJob(calls, name) {
  const ownSubscriber = redis?.duplicate();
  const job = new Server(redis ? { adapter: createAdapter(redis, ownSubscriber) } : {});
  const namespace = job.of(name);
  await ownSubscriber?.ping();
  await run("step", calls, namespace);
  await (redis ? Promise.all([redis.ping(), ownSubscriber.quit()]) : job.close());
}

/** See "secondRun" in allowed.mjs. */
function runAtConnect(socket, calls) {
  const { label } = socket.handshake.auth;
  const repeated = calls.filter(({ method }) => ROOM_CHANGES.includes(method));
  return run(label, socket.recovered ? repeated : calls, socket.nsp, socket);
}

async function passesCheck(socket) {
  const { label, check: number } = socket.handshake.auth;
  const check = checks.get(number);
  if (!check) return true;
  await run(label, check.calls, socket.nsp, socket);
  check.isWaiting = true;
  await check.finished;
  return !check.ban || (check.ban === "unless recovered" && socket.recovered);
}

async function admit(socket, next) {
  const { label, middleware, isRefused } = socket.handshake.auth;
  await subscribed();
  if (!(await passesCheck(socket))) return next(new Error("banned"));
  await runAtConnect(socket, middleware);
  next(isRefused ? Object.assign(new Error("refused"), { data: { label } }) : undefined);
}

function serve(socket) {
  const { label, onConnect, onDisconnecting, onDisconnect, watchesEvents } = socket.handshake.auth;
  let willRecover = false;
  if (watchesEvents) {
    socket.onAny((event) => event === "echo" && note(label, "onAny", event));
    socket.use(([event], next) => {
      if (event === "echo") note(label, "use", event);
      next();
    });
  }
  socket.on("run", async (calls, ack) => {
    if (openChanges > 0) note("step", "overlap", "a handler has started inside a join or a leave");
    await run("step", calls, socket.nsp, socket);
    if (ack) ack("done");
    else note(label, "run", "done");
  });
  socket.on("echo", (...args) => args.pop()(...args));
  socket.on("state", (ack) => ack({ ...describe(socket), types: inspect(socket.data, { depth: null, sorted: true }) }));
  socket.on("going offline", (ack) => {
    willRecover = true;
    ack();
  });
  for (const [event, calls] of Object.entries({ disconnecting: onDisconnecting, disconnect: onDisconnect })) {
    socket.on(event, (reason) => {
      if (willRecover) return;
      note(label, event, { reason, ...describe(socket) });
      run(label, calls, socket.nsp, socket);
    });
  }
  return runAtConnect(socket, onConnect);
}

function listenToServers(namespace) {
  namespace.on("note", (...args) => note("step", "note", { at: PLACE, args }));
  namespace.on("question", (...args) => args.pop()({ at: PLACE, args }));
}

function report(ack) {
  const namespaces = [...io._nsps.values()].filter(({ name }) => !WITNESSES.includes(name));
  const sockets = namespaces.flatMap((namespace) => [...namespace.sockets.keys()]);
  ack({ log: log.splice(0), isBusy: runningScripts > 0, sockets });
}

for (const namespace of [io.of("/"), io.of("/direct"), parent]) namespace.use(admit).on("connection", serve);
for (const name of ["/", "/direct"]) listenToServers(io.of(name));
for (const name of WITNESSES) io.of(name).on("connection", (socket) => socket.on("report", report));
io.of("/witness").on("connection", (socket) => {
  const headers = Object.entries(socket.handshake.headers).filter(([name]) => /forwarded|flotilla/.test(name));
  socket.on("proxy headers", (ack) => ack(Object.fromEntries(headers)));
});
io.on("new_namespace", listenToServers);

const COMMANDS = {
  async start() {
    return FLOTILLA_URL ? io.start() : COMMANDS.listen();
  },
  async listen() {
    await Promise.all([subscribed(), once(http.listen(0, "127.0.0.1"), "listening")]);
    return `http://127.0.0.1:${http.address().port}`;
  },
  serverCount: () => io.of("/").adapter.serverCount(),
  namespaces: () => [...io._nsps.keys()],
  async run({ calls, namespace: name, id }) {
    if (calls[0]?.on === "job") return runAsJob(calls, name);
    const namespace = io.of(name);
    await subscribed();
    await run("step", calls, namespace, namespace.sockets.get(id));
  },
  prepareCheck(check) {
    check.finished = new Promise((resolve) => (check.finish = resolve));
    checks.set(check.number, check);
  },
  isCheckWaiting: ({ number }) => checks.get(number).isWaiting,
  finishCheck: ({ number }) => checks.get(number).finish(),
  /** The application gets the signal after the handover. No mark follows these calls, so a confirmation does. */
  async runAfterSignal(script) {
    const signal = once(process, "SIGTERM");
    process.kill(process.pid, "SIGTERM");
    await signal;
    await COMMANDS.run(script);
    await METHODS.confirmRooms();
    return log;
  },
  /** Returns the namespaces that have got the mark. A mark must not create a dynamic namespace. */
  async mark({ mark, namespaces, byEmitter }) {
    const names = namespaces.filter((name) => byEmitter || io._nsps.has(name));
    for (const name of names) (byEmitter ? emitter : io).of(name).emit("mark", mark);
    return names;
  },
};

const control = connect({ host: "127.0.0.1", port: Number(CONTROL_PORT), noDelay: true });
createInterface({ input: control })
  .on("line", async (line) => {
    const { number, command, details } = JSON.parse(line);
    control.write(`${JSON.stringify({ number, result: await COMMANDS[command](details) })}\n`);
  })
  .on("close", () => process.exit(1));
