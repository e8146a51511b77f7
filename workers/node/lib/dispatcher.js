// The connections and sockets of one link: passes the node's frames to them, and hands them over at the end.
"use strict";

const { setTimeout: delay } = require("node:timers/promises");
const { Connection, createRequest } = require("./engine");
const { SocketHandle, Stage } = require("./handle");
const { Link } = require("./link");
const { warn } = require("./options");

/** The sweep takes at most `SWEEP_MS` of each interval: under one percent of the time. */
const SWEEP_INTERVAL_MS = 250;
const SWEEP_MS = 2;

/** How long clients wait at a handover for running handlers, so that the next worker gets their `socket.data`. */
const RELEASE_WAIT_MS = 500;
/** How long a node may take to answer `drain` and `release`. */
const NODE_WAIT_MS = 10_000;

/** @type {Record<string, (handle: SocketHandle, frame: any[]) => void>} */
const SOCKET_FRAMES = {
  event: (handle, frame) => handle.receive(frame[2], frame[4]),
  connected: (handle) => handle.proceed(),
  disconnected: (handle, [, , reason]) => handle.end(reason),
  error: ({ socket }, [, , text]) => socket?._onerror(new Error(text.charAt(0).toUpperCase() + text.slice(1))),
  room: ({ socket, id }, [, , room, isMember]) => socket?.adapter.mirrorRoom(id, room, isMember),
  rooms: ({ socket, id }, [, , rooms]) => socket?.adapter.mirrorRooms(id, rooms),
};

class Dispatcher {
  /** @type {Map<number, SocketHandle>} */
  handles = new Map();
  /** @type {Set<SocketHandle>} the sockets whose `data` may have changed since the last message */
  touched = new Set();
  runningHandlers = 0;
  /** @type {"dialling" | "serving" | "drained" | "released"} */
  state = "dialling";
  /** @type {Map<number, Connection>} */
  #connections = new Map();
  /** @type {Promise<void> | undefined} */
  #handover;
  /** @type {Iterator<SocketHandle> | undefined} where the last `#sweep` has stopped */
  #unswept;
  /** @type {NodeJS.Timeout | undefined} */
  #sweeps;
  #worker;

  /**
   * @param {import("./worker").Worker} worker
   * @param {URL} url
   */
  constructor(worker, url) {
    this.#worker = worker;
    this.url = url;
    this.questions = worker.questions;
    const hello = { version: 1, name: worker.options.name, allow_request: Boolean(worker.engine.opts.allowRequest) };
    /** @type {Link} */
    this.link = new Link(url, worker.options, hello, this);
  }

  /** @param {any[]} frame */
  receive(frame) {
    const forSocket = SOCKET_FRAMES[frame[0]];
    if (!forSocket) return this.#otherFrames[frame[0]]?.(frame);
    const handle = this.handles.get(frame[1]);
    if (handle) forSocket(handle, frame);
  }

  /** @type {Record<string, (frame: any[]) => void>} */
  #otherFrames = {
    welcome: ([, welcome]) => {
      this.state = "serving";
      this.#sweeps ??= setInterval(() => this.#sweep(), SWEEP_INTERVAL_MS).unref();
      this.link.configure(welcome);
      this.#worker.linked(this.url, welcome);
    },
    workers: ([, count]) => (this.#worker.workerCount = Math.max(count, 1)),
    request: ([, q, details]) => {
      this.#worker.engine.opts.allowRequest?.(createRequest(details), (message, isAllowed) => {
        this.link.send("verdict", q, isAllowed ? null : String(message ?? "Forbidden"));
      });
    },
    namespace: ([, q, name, auth]) => {
      const { server } = this.#worker;
      const answer = (/** @type {unknown} */ exists) =>
        this.link.send("verdict", q, exists ? null : "Invalid namespace");
      if (server._nsps.has(name)) answer(true);
      else server._checkNamespace(name, auth ?? {}, answer);
    },
    connect: (frame) => this.#connect(frame),
    upgraded: ([, c, transport]) => this.#connections.get(c)?.upgrade(transport),
    closed: ([, c, reason]) => this.#endConnection(c, reason),
    answer: ([, ask, args]) => this.questions.answer(ask, args),
    answered: ([, ask, isComplete]) => this.questions.end(ask, isComplete),
    sockets: ([, ask, sockets, isComplete]) => {
      if (isComplete) this.questions.answer(ask, sockets);
      this.questions.end(ask, isComplete);
    },
    server_event: (frame) => this.#serverEvent(frame),
    warning: ([, message]) => warn(`The node at ${this.url.host} reports: ${message}`),
    stopping: () => this.handOver(),
    drained: () => (this.state = "drained"),
    released: () => (this.state = "released"),
  };

  /** @param {any[]} frame */
  #connect([, number, c, id, namespace, stage, auth, details, rooms, data]) {
    const { engine, options } = this.#worker;
    const connection = this.#connections.get(c) ?? new Connection(engine, this.link, c, details);
    this.#connections.set(c, connection);
    // A client that presents a `pid` has just connected again. Closing its connection would never end.
    if (options.handover === "reconnect" && stage === Stage.RECOVERED && !auth?.pid) {
      connection.close();
      return this.link.send("accept", number);
    }
    connection.connect(new SocketHandle(this, connection, { number, id, namespace, stage, rooms, data }), { ...auth });
  }

  /** @param {any[]} frame */
  #serverEvent([, name, args, q]) {
    let isAnswered = false;
    /** @param {unknown} value */
    const answer = (value) => {
      if (!isAnswered) this.link.send("server_answer", q, [value]);
      isAnswered = true;
    };
    this.#worker.server._nsps.get(name)?._onServerSideEmit(q === 0 ? args : [...args, answer]);
  }

  /**
   * @param {number} c
   * @param {string} reason
   */
  #endConnection(c, reason) {
    const connection = this.#connections.get(c);
    this.#connections.delete(c);
    connection?.end(reason);
  }

  saveData() {
    for (const handle of this.touched) handle.saveData();
    this.touched.clear();
  }

  /** Saves changes of `data` that were made through a kept reference, and so have touched no socket. */
  #sweep() {
    const deadline = performance.now() + SWEEP_MS;
    this.#unswept ??= this.handles.values();
    while (this.#unswept && performance.now() < deadline) {
      const { done, value } = this.#unswept.next();
      if (done) this.#unswept = undefined;
      else if (value.isDataUsed) value.saveData();
    }
  }

  /** Closes the connections of new sockets in the middleware. Their clients connect again by themselves. */
  dropUndecided() {
    for (const handle of this.handles.values()) {
      if (handle.stage !== Stage.NEW || handle.hasVerdict) continue;
      handle.connection.close();
      handle.end("transport close");
    }
  }

  /** Gives the clients to other workers, and closes the link. */
  handOver() {
    return (this.#handover ??= this.#release().then(() => this.link.close()));
  }

  async #release() {
    if (this.state === "dialling") return;
    const { handover, drainTimeout } = this.#worker.options;
    const isIdle = () =>
      this.runningHandlers === 0 &&
      ![...this.handles.values()].some((handle) => handle.isBusy(Date.now() - drainTimeout));
    this.link.send("drain");
    await this.#until(() => this.state === "drained", NODE_WAIT_MS);
    await this.#until(isIdle, Math.min(RELEASE_WAIT_MS, drainTimeout));
    for (const handle of this.handles.values()) handle.saveData();
    if (handover === "reconnect") this.#closeConnections();
    this.link.flush();
    this.link.send("release");
    await this.#until(() => this.state === "released", NODE_WAIT_MS);
    await this.#until(isIdle, drainTimeout - RELEASE_WAIT_MS);
  }

  #closeConnections() {
    for (const [c, connection] of this.#connections) {
      connection.close();
      this.#endConnection(c, "server shutting down");
    }
  }

  /**
   * @param {() => boolean} condition
   * @param {number} timeoutMs
   */
  async #until(condition, timeoutMs) {
    const deadline = performance.now() + timeoutMs;
    while (this.link.isOpen && !condition() && performance.now() < deadline) await delay(2);
  }

  /** Cleans up after the link has closed. If the link broke, the clients of its node count as disconnected. */
  end() {
    clearInterval(this.#sweeps);
    this.questions.abandonAll();
    const isSeamless = this.#worker.options.handover === "seamless";
    for (const [c, connection] of this.#connections) {
      const livesOn = isSeamless && (this.state === "released" || connection.details.remote);
      if (livesOn) for (const handle of connection.handles) handle.forget();
      this.#endConnection(c, livesOn ? "handover" : "transport close");
    }
  }
}

module.exports = { Dispatcher };
