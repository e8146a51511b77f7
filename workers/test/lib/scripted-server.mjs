// A Node.js server inside the test's process, on a link to a scripted node.

import { Server } from "@flotilla/socket.io";
import { until } from "./cluster.mjs";
import { scriptedNode } from "./scripted.mjs";

const CONNECTION = {
  url: "/socket.io/?EIO=4&transport=websocket",
  headers: { connection: "Upgrade", upgrade: "websocket" },
  secure: false,
  address: "127.0.0.1",
  port: 0,
  protocol: 4,
  transport: "websocket",
  issued: 0,
};

/** The frame for a socket. By default, the socket is connected, and has a connection of its own at another node. */
export function connectFrame(s, options = {}) {
  const {
    c = s,
    id = `s${s}`,
    namespace = "/",
    stage = 1,
    auth = {},
    remote = true,
    rooms = [],
    data = {},
    check,
    login = check && { check },
  } = options;
  const connection = { ...CONNECTION, id: `c${c}`, remote };
  return ["connect", s, c, id, namespace, stage, auth, connection, rooms, data, {}, ...(login ? [login] : [])];
}

/** `relink` accepts the next link of the server. */
export async function scriptedServer(t, welcome, { flotilla, ...options } = {}) {
  const node = await scriptedNode(t);
  const own = { url: node.workersUrl, drainTimeout: 0, handover: "seamless", ...flotilla };
  const io = new Server({ ...options, flotilla: own });
  t.after(() => io.close());
  const relink = (more) => node.link({ max_data_bytes: 1000, ...welcome, ...more });
  const [link] = await Promise.all([relink(), io.start()]);
  return { io, link, relink };
}

/** The frame for a WebSocket handshake. `details` replace its fields. */
export function requestFrame(q, details) {
  return ["request", q, { ...CONNECTION, id: `r${q}`, method: "GET", origin_allowed: false, ...details }];
}

/** Asks the worker about a handshake, as a node does. */
export async function verdictOf(link, details) {
  link.send(requestFrame(1, details));
  return (await link.take("verdict"))[2];
}

/** Resolves to the application's socket, once the worker has accepted it. */
export async function admit(io, link, s, options) {
  io.of(options?.namespace ?? "/").once("connection", (socket) => socket.on("anything", () => {}));
  link.send(connectFrame(s, options));
  await link.take("accept");
  return io.of(options?.namespace ?? "/").sockets.get(`s${s}`);
}

/** Resolves to the worker's frames so far, once it has handled all frames of the node. */
export async function sync(link) {
  const frames = [];
  // The first answer can be ahead of the frames that end its message.
  for (let round = 0; round < 2; round++) {
    link.send(["server_event", "/", ["$flotilla:probe"], 1]);
    await until("the probe's answer", () => link.frames.some(([kind]) => kind === "server_answer"));
    frames.push(...link.frames.splice(0));
  }
  return frames.filter(([kind]) => kind !== "server_answer" && kind !== "done");
}
