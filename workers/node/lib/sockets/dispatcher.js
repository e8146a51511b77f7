// The connections and sockets of one link: passes the node's frames to them, and hands them over at the end.
"use strict";

const { inspect } = require("node:util");
const { version } = require("../../package.json");
const { Adoptions } = require("./adoptions");
const { Connect } = require("../link/connect-frame");
const { CutHandlers } = require("./cut-handlers");
const { reportDropped } = require("./dropped-events");
const { Connection, PacketType } = require("./engine");
const { SocketHandle } = require("./handle");
const { answerDataQuestion } = require("../calls/large-data");
const { Cause, Origin, Phase, end } = require("./life-cycle");
const { Link } = require("../link/link");
const { findArrival } = require("../link/move");
const { hasRecovery, wantedTimeout } = require("../process/node-settings");
const { parserLimits } = require("../process/parsers");
const { isInTests } = require("../process/test-node");
const { PAST_ADAPTER_EVENT, PROBE_EVENT } = require("../calls/server-events");
const { SharedCollections } = require("../data/shared-collections");
const { isDeclaredDead } = require("../link/death-check");
const { untilNodeAnswers } = require("../link/silent-node");
const { ACTIVE_EVENT } = require("../standby/standby");
const { clearInterval, delay, nextTick, performance, setImmediate, setInterval, setTimeout } = require("../timers");
const { warn, warnNow } = require("../warnings");

/** @import { FrameOf, NodeFrame, SocketFrame } from "../link/frames" */

/** The sweep takes at most `SWEEP_MS` of each interval: under one percent of the time. */
const SWEEP_INTERVAL_MS = 250;
const SWEEP_MS = 2;

/** How long clients wait at a handover for running handlers, so that the next worker gets their `socket.data`. */
const RELEASE_WAIT_MS = 500;
/** A handler that shows its end neither by a promise nor by an ack gets this long. It fits into the 1.6 s of pm2. */
const QUIET_MS = 1000;
/** How long a dynamic namespace waits for the socket for which a node has asked. That may go to another worker. */
const NAMESPACE_WAIT_MS = 1000;
/** How long a node may take to answer `drain` and `release`, unless a large message or a backlog is ahead. */
const NODE_WAIT_MS = 10_000;
/** How long a stopping worker stays for the HTTP requests that it passes on to the active one. */
const PASS_ON_WAIT_MS = 2000;
const MAX_NAMED_NAMESPACES = 32;
const CUT_OBSERVABLE =
  "A handover has interrupted a NestJS Observable, whose remaining values are lost. " +
  "Emit the values in an async handler, and set FLOTILLA_WORKER_DRAIN_TIMEOUT above that handler's duration";

/** @type {{ [K in SocketFrame[0]]: (handle: SocketHandle, frame: FrameOf<K>) => void }} */
const SOCKET_FRAMES = {
  event: (handle, frame) => handle.receive(frame[2], frame[4]),
  connected: (handle) => handle.open(),
  disconnected: (handle, [, , reason]) => {
    // The socket's last event can be in the same message, and the client may recover.
    if (handle.dispatcher.touched.has(handle) || handle.hasCachedData) handle.saveData();
    end(handle, Cause.DISCONNECTED, { reason: handle.connection.closeReason ?? reason });
  },
  error: ({ socket }, [, , text]) => socket?._onerror(new Error(text.charAt(0).toUpperCase() + text.slice(1))),
  room: ({ socket, id }, [, , room, isMember]) => socket?.adapter.mirrorRoom(id, room, isMember),
  rooms: ({ socket, id }, [, , rooms]) => socket?.adapter.mirrorRooms(id, rooms),
  session: ({ session }, [, , values]) => session.report(values),
  // A report for a closing connection is followed by the end of the socket.
  outbox: (handle, [, , mark, packets, bytes, isOpen]) =>
    isOpen && handle.connection.backpressure?.report(handle, mark, { packets, bytes }),
};

/** @param {NodeFrame} frame @returns {frame is SocketFrame} */
const isForSocket = (frame) => frame[0] in SOCKET_FRAMES;

/** These never wait: the code after an `await` must see the result of its change. */
const STATE_FRAMES = new Set(["room", "rooms", "session", "outbox"]);

/** These begin the handlers that the next worker would run again. */
const REPEATED_FRAMES = new Set(["connect", "connected", "event", "disconnected"]);

/**
 * A node does not say why a frame is invalid. These are the causes that an application can have.
 * @param {string} warning
 */
function explained(warning) {
  if (!/^unknown or invalid frame: \["(where|emit|send|ack|data|server_emit|server_answer)"/.test(warning))
    return warning;
  return `${warning}… It was dropped. Values can be nested at most 127 levels deep, and the name of an event must be a string or a number`;
}

/**
 * The namespaces that clients can enter, or "*" for any. Nodes check the keys of push against them.
 * @param {any} server
 * @returns {string[]}
 */
const namespacesOf = ({ parentNsps, _nsps }) =>
  parentNsps.size > 0 || _nsps.size > MAX_NAMED_NAMESPACES ? ["*"] : [..._nsps.keys()];

/**
 * An exception of a handler must neither skip other handlers, nor end the loop that opens the next link.
 * @param {boolean} rethrows whether the exception reaches the process, as on npm's server
 * @returns {(run: () => void) => void}
 */
const guarded = (rethrows) => (run) => {
  try {
    run();
  } catch (error) {
    if (!rethrows) return warn(`A handler has failed while the connection to the node was closing: ${inspect(error)}`);
    nextTick(() => {
      throw error;
    });
  }
};

class Dispatcher {
  /** @type {Map<number, SocketHandle>} */
  handles = new Map();
  /** @type {Set<SocketHandle>} the sockets whose `data` may have changed since the last message */
  touched = new Set();
  /** @type {Set<SocketHandle>} the sockets whose `data` the application has ever used */
  dataUsers = new Set();
  /** @type {Set<SocketHandle>} the sockets whose saved `data` may have an old state of a shared collection */
  lagging = new Set();
  sharedCollections = new SharedCollections((number) => this.handles.has(number));
  /** @type {Set<import("./backpressure").Backpressure>} those that send a mark at the end of this message */
  dueMarks = new Set();
  runningHandlers = 0;
  /** The Observables of NestJS that have not ended. */
  observables = 0;
  /** Times by `performance.now()`: of the last event without an ack, and of the begin of the handover, or 0. */
  lastUnackedAt = -Infinity;
  stoppedAt = 0;
  maxDataBytes = Infinity;
  hasRecovery = false;
  recoveryWindowMs = 0;
  /** @type {"dialling" | "serving" | "drained" | "released"} */
  state = "dialling";
  /** Whether the frame `release` was sent. From then on, other workers can have the sockets. */
  hasReleased = false;
  /** @type {string | undefined} how the cluster knows this link */
  linkId;
  /** @type {string | undefined} why the worker does not accept the node's settings */
  refusal;
  /** @type {string | null} */
  placement = null;
  /** Whether the sockets of this link have ended in this worker. */
  hasLetGo = false;
  /** @type {boolean | undefined} whether the node gives this worker clients. A node of 0.2.0 does not say */
  takesClients;
  #maxMessageBytes = 0;
  #isSeamless;
  #isNodeStopping = false;
  /** @type {Map<number, Connection>} */
  #connections = new Map();
  /** @type {Map<number, Connection>} by socket: the frames `connect` that a connection holds back */
  #heldSockets = new Map();
  /** @type {Connection | undefined} see `runningConnection` */
  #running;
  #runningStep = -1;
  /** The step of the link in which the last held frame ran. */
  #heldStep = -1;
  /** @type {Promise<void> | undefined} */
  #handover;
  /** @type {Iterator<SocketHandle> | undefined} where the last `#sweep` has stopped */
  #unswept;
  /** @type {NodeJS.Timeout | undefined} */
  #sweeps;
  /** @type {string[]} what the node was told last */
  #namespaces;
  #hello;
  /** @type {AbortController | undefined} ends the search for the next node, after `move` */
  #move;
  /** @type {AbortController | undefined} ends the search for a node that answers, while the link is silent */
  #inquiry;
  /** @type {string | null | undefined} of the link's node */
  #incarnation;
  #checksDeath = false;
  /** The events of the node's own clients that have not run, because the link had ended. */
  #skippedEvents = 0;

  /**
   * @param {import("../worker").Worker} worker
   * @param {import("../link/dialer").Attempt} attempt that has opened its WebSocket
   * @param {string} [replaces] the `linkId` of a lost link
   */
  constructor(worker, { url, ws }, replaces) {
    this.worker = worker;
    this.url = url;
    this.questions = worker.questions;
    this.adoptions = new Adoptions(worker);
    const { name, application, program, keepsAdapter, handover } = worker.options;
    this.#isSeamless = handover === "seamless";
    const namespaces = (this.#namespaces = namespacesOf(worker.server));
    this.lacksHandlers = !worker.hasHandlers;
    const abilities = {
      // Only nodes of 0.2.0 read the six constants.
      admits: true,
      last_changes: true,
      lease: true,
      presence: true,
      sockets_parts: true,
      moves: true,
      kept_adapter: keepsAdapter,
      reconnects: handover === "reconnect",
    };
    this.#hello = {
      version: 1,
      package: `node ${version}`,
      name,
      application,
      program,
      channel: worker.channel,
      ignores_channel: worker.options.ignoresChannel || undefined,
      lacks_handlers: this.lacksHandlers,
      allow_request: true,
      answers_requests: true,
      ...abilities,
      namespaces,
      parser_limits: parserLimits(worker.givenOptions.parser),
      timeout_ms: wantedTimeout(worker.givenOptions),
      calls: worker.outbound.nextHello(),
      age_ms: worker.takeover.age,
    };
    const checks = worker.settingsCheck.isDue && { checks_settings: true };
    /** @type {Link} */
    this.link = new Link(ws, { ...this.#hello, ...checks, replaces, preferred: worker.prefers(url) }, this);
  }

  /** @param {import("../process/settings-check").Offer} offer */
  receiveSettings(offer) {
    const { block, refusal } = this.worker.settingsCheck.answer(this.url, offer);
    this.refusal = refusal;
    if (refusal) this.link.close();
    else this.link.send("options", block);
  }

  /** @returns {import("../handshakes/request").LocalEnd} */
  get localEnd() {
    return { server: this.worker.server.httpServer, address: this.link.localAddress };
  }

  /** The connection whose handler is running, unless that handler has waited for something else than rooms. */
  get runningConnection() {
    return this.#runningStep === this.link.step ? this.#running : undefined;
  }

  /** @param {Connection | undefined} connection */
  noteRunning(connection) {
    this.#running = connection;
    this.#runningStep = this.link.step;
  }

  /** @param {NodeFrame} frame */
  receive(frame) {
    if (!this.link.isOpen && this.#skipsAfterClose(frame)) return;
    const { step } = this.link;
    if (this.#isSeamless && REPEATED_FRAMES.has(frame[0])) this.link.immediateStep = step;
    if (frame[0] === "connect") this.#receiveConnect(new Connect(frame));
    else this.#receiveOther(frame);
    // The promises of a held frame in the previous tick have not run yet, and no worker would repeat their calls.
    if (this.#heldStep === step - 1) this.link.immediateStep = -1;
  }

  /** @param {NodeFrame} frame */
  #receiveOther(frame) {
    const connection = this.#connectionOf(frame);
    if (frame[0] === "event") this.adoptions.holdFrames(this.handles.get(frame[1]));
    if (!connection?.heldFrames?.isHolding) return this.#handle(frame, connection);
    // The node forgets the socket's number at the `done` of this frame, although earlier handlers still wait.
    const ended = frame[0] === "disconnected" && this.handles.get(frame[1]);
    if (ended) ended.isStale = true;
    connection.heldFrames.add(() => {
      if (!this.link.hasLease && (frame[0] === "event" || frame[0] === "connected")) return;
      this.#heldStep = ++this.link.step;
      this.#handle(frame, connection);
    });
  }

  /**
   * Frames can arrive in one read with the close of their link. The next worker gets them again, and the broadcasts
   * of their handlers would also wait for this worker's next link.
   * @param {NodeFrame} frame
   */
  #skipsAfterClose(frame) {
    if (!this.#isSeamless) return false;
    const connection = this.#connectionOf(frame);
    if (connection?.details.remote) return true;
    if (connection && frame[0] === "event") this.#skippedEvents += 1;
    return REPEATED_FRAMES.has(frame[0]);
  }

  /** @param {Connect} connect */
  #receiveConnect(connect) {
    const connection = this.#connections.get(connect.connectionNumber);
    if (!connection?.heldFrames?.isHolding) return this.#connect(connect);
    this.#heldSockets.set(connect.number, connection);
    connection.heldFrames.add(() => {
      this.#heldSockets.delete(connect.number);
      if (!this.link.hasLease) return;
      this.#heldStep = ++this.link.step;
      this.#connect(connect);
      if (connection.heldFrames?.size) this.adoptions.holdFrames(this.handles.get(connect.number));
    });
  }

  /**
   * Whether a frame overtakes a backlog: it runs no handler, and a node, a standby or a client must not wait for long.
   * @param {NodeFrame} frame
   */
  isUrgent(frame) {
    const [kind, , args] = frame;
    if (kind === "connect") return this.#mustReconnect(new Connect(frame));
    return kind === "move" || kind === "stopping" || (kind === "server_event" && args[0] === ACTIVE_EVENT);
  }

  /**
   * Drops the frames that still wait when the link has failed. Each client's node gives its events to the next worker.
   * But the node of this link may be dead, and then the events of its own clients are lost.
   * @param {NodeFrame[]} backlog
   */
  dropBacklog(backlog) {
    for (const frame of backlog) if (frame[0] === "resumed") this.receive(frame);
    for (const [kind, s] of backlog)
      if (kind === "event" && this.handles.get(s)?.connection.details.remote === false) this.#skippedEvents += 1;
  }

  /** @param {number} count of a `workers` frame that was read, and may never be handled */
  noteWorkers(count) {
    this.worker.takeover.lastTenure.noteWorkers(count);
  }

  /**
   * @param {NodeFrame} frame
   * @returns {Connection | undefined} the connection in whose order the frame must be handled
   */
  #connectionOf(frame) {
    if (frame[0] === "closed" || frame[0] === "upgraded") return this.#connections.get(frame[1]);
    if (!isForSocket(frame)) return undefined;
    const handle = this.handles.get(frame[1]);
    if (!handle) return this.#heldSockets.get(frame[1]);
    return STATE_FRAMES.has(frame[0]) ? undefined : handle.connection;
  }

  /**
   * @param {NodeFrame} frame
   * @param {Connection | undefined} connection
   */
  #handle(frame, connection) {
    this.noteRunning(connection);
    if (!isForSocket(frame)) return this.#otherFrames[frame[0]]?.(/** @type {never} */ (frame));
    const handle = this.handles.get(frame[1]);
    if (handle) SOCKET_FRAMES[frame[0]](handle, /** @type {never} */ (frame));
    else if (frame[0] === "event") reportDropped(this, frame[1], "socket_ended", frame[2][0]);
  }

  noteDropped() {
    this.worker.outbound.dropped += 1;
  }

  /** @param {import("../link/frames").Welcome} welcome of the first node, or of the node to which the link has moved */
  #configure(welcome) {
    this.linkId = welcome.link;
    this.takesClients = welcome.takes_clients;
    this.#incarnation = welcome.incarnation;
    this.maxDataBytes = welcome.max_data_bytes;
    this.#maxMessageBytes = welcome.max_message_bytes;
    this.hasRecovery = hasRecovery(welcome.settings);
    this.recoveryWindowMs = welcome.recovery_window_ms ?? 0;
    this.worker.outbound.takesNames = welcome.socket_names ?? false;
    this.placement = welcome.placement ?? null;
    this.worker.engine.nodeAllowsEio3 = Boolean(welcome.settings["engine.allow_eio3"]);
    this.worker.verdicts.connectTimeoutMs = welcome.settings["socketio.connect_timeout"];
    this.link.configure(welcome);
  }

  /**
   * Continues at another node, with all sockets, open questions and the lease.
   * @param {string} ticket
   * @param {boolean} isReturn whether only the preferred node may take the link
   */
  async #moveLink(ticket, isReturn) {
    if (this.#move || this.stoppedAt !== 0) return;
    const move = (this.#move = new AbortController());
    const hello = { ...this.#hello, namespaces: this.#namespaces, lacks_handlers: this.lacksHandlers, ticket };
    const present = { url: this.url, placement: this.placement };
    const arrival = await findArrival(this.worker, present, hello, isReturn, move.signal);
    const isWanted = !move.signal.aborted && this.link.isOpen;
    this.#move = undefined;
    if (!isWanted) return arrival?.ws.abandon();
    if (!arrival) return this.link.send("moved", null);
    this.link.move(arrival.ws, arrival.welcome.arrival);
    this.url = arrival.url;
    this.#namespaces = hello.namespaces;
    this.#configure(arrival.welcome);
    this.worker.adoptNode(arrival.url, arrival.welcome);
  }

  /** Gives the link up once another node reports that its node is dead. */
  async #checkDeath() {
    const incarnation = this.#incarnation;
    const isNeeded = () => this.link.mayBeDead && this.#incarnation === incarnation;
    if (!incarnation || this.#checksDeath || !isNeeded()) return;
    this.#checksDeath = true;
    const isDead = await isDeclaredDead(this.worker.options, this.url, incarnation, isNeeded);
    this.#checksDeath = false;
    if (isDead && isNeeded()) this.link.fail({ reason: "the cluster has declared it dead" });
  }

  /** Gives a silent link up before its timeout, if a node answers. */
  async checkSilence() {
    this.#checkDeath();
    if (!this.link.isOverdue) {
      this.#inquiry?.abort();
      this.#inquiry = undefined;
    } else if (!this.#inquiry) {
      const inquiry = (this.#inquiry = new AbortController());
      await untilNodeAnswers(this.worker.options, this.url, inquiry.signal);
      const isLost = !inquiry.signal.aborted && this.link.isOverdue;
      inquiry.abort();
      if (isLost) this.link.fail({ reason: "it is silent, although a node answers new connections" });
    }
  }

  /** @type {{ [K in NodeFrame[0]]?: (frame: FrameOf<K>) => void }} */
  #otherFrames = {
    welcome: ([, welcome]) => {
      this.state = "serving";
      this.#sweeps ??= setInterval(() => this.#sweep(), SWEEP_INTERVAL_MS).unref();
      this.#configure(welcome);
      this.worker.linked(this.url, welcome, this.link);
    },
    lease: (frame) => {
      if (!this.hasReleased) this.worker.outbound.changeRole(frame[2] ? "activate" : "stand by");
      this.worker.takeover.lastTenure.noteLease(frame);
      this.worker.standby.leased();
    },
    settled: ([, number]) => this.worker.outbound.acknowledge(number),
    fenced: ([, passesDone]) => {
      this.worker.outbound.fence(passesDone);
      this.link.noteFenced();
      this.#checkDeath();
    },
    workers: ([, count]) => {
      this.worker.workerCount = Math.max(count, 1);
      this.worker.standby.workersChanged();
    },
    request: async ([, q, question]) => {
      this.link.send("verdict", q, await this.worker.verdicts.answer(question, this.localEnd));
    },
    namespace: (frame) => this.#checkNamespace(frame),
    upgraded: ([, c, transport]) => this.#connections.get(c)?.upgrade(transport),
    closed: ([, c, reason]) => this.#endConnection(c, reason),
    answer: ([, ask, args]) => this.questions.answer(ask, args),
    answered: ([, ask, isComplete]) => this.questions.end(ask, isComplete),
    sockets_part: ([, ask, sockets]) => this.questions.answer(ask, sockets),
    sockets: ([, ask, sockets, isComplete]) => {
      if (isComplete) this.questions.answer(ask, sockets);
      this.questions.end(ask, isComplete);
    },
    server_event: (frame) => this.#serverEvent(frame),
    presence: ([, q, events]) => this.worker.presence.receive({ dispatcher: this, q, events }),
    warning: ([, message, code, ask, s]) => {
      warn(`The node at ${this.url.host} reports: ${explained(message)}`, code);
      this.questions.end(ask, false, code, message);
      this.handles.get(s)?.session.refused();
    },
    move: ([, ticket, target]) => this.#moveLink(ticket, target === "preferred"),
    resumed: ([, local]) => {
      const numbers = new Set(local);
      for (const [c, { details }] of this.#connections) details.remote = !numbers.has(c);
    },
    stopping: () => {
      this.#isNodeStopping = true;
      if (!this.link.isLingering) this.handOver();
      else if (!this.worker.takeover.isAwaited) this.link.close();
    },
    drained: () => (this.state = "drained"),
    released: () => (this.state = "released"),
  };

  /** @param {FrameOf<"namespace">} frame */
  #checkNamespace([, q, name, auth]) {
    const { server } = this.worker;
    if (server._nsps.has(name)) return this.link.send("verdict", q, null);
    server._checkNamespace(name, this.worker.revive(PacketType.CONNECT, auth) ?? {}, (/** @type {any} */ namespace) => {
      this.link.send("verdict", q, namespace ? null : "Invalid namespace");
      if (!namespace || !server._opts.cleanupEmptyChildNamespaces) return;
      // Socket.IO has created the namespace, and removes an empty one only when a socket leaves.
      setTimeout(() => {
        if (server._nsps.get(name) === namespace && namespace.adapter.handles.size === 0) namespace._remove({});
      }, NAMESPACE_WAIT_MS).unref();
    });
  }

  /**
   * With a kept adapter, a connected socket has missed the packets of old servers while it had no worker.
   * @param {Connect} connect
   */
  #mustReconnect({ origin, recovered }) {
    const { handover, keepsAdapter } = this.worker.options;
    if (handover !== "reconnect" || origin === Origin.NEW) return false;
    return recovered ? origin !== Origin.RECOVERED : keepsAdapter;
  }

  /** @param {Connect} connect */
  #connect(connect) {
    const { connectionNumber: c, connection: details, origin, auth } = connect;
    this.noteRunning(this.#connections.get(c));
    const mustReconnect = this.#mustReconnect(connect);
    const { engine, options } = this.worker;
    const reconnects = options.handover === "reconnect";
    // Without a verdict, a new connection waits for the release, and then goes to the next worker.
    if (reconnects && this.stoppedAt !== 0 && !this.#connections.has(c)) return;
    const isNew = origin === Origin.NEW || origin === Origin.RECOVERED;
    const connection = this.#connections.get(c) ?? new Connection(engine, this, c, details, isNew);
    this.#connections.set(c, connection);
    this.noteRunning(connection);
    // A connection can come before the lease that makes this worker active.
    if (!this.hasReleased) this.worker.outbound.changeRole("activate");
    const handle = new SocketHandle(this, connection, connect);
    if (!isNew) this.adoptions.begin(handle);
    if (mustReconnect || (connection.readyState !== "open" && origin !== Origin.NEW)) handle.reconnect();
    else connection.connect(handle, { ...this.worker.revive(PacketType.CONNECT, auth) });
  }

  /** @param {FrameOf<"server_event">} frame */
  #serverEvent([, name, args, q]) {
    const isWrapped = args[0] === PAST_ADAPTER_EVENT;
    const namespace = this.worker.server._nsps.get(name);
    // A worker that only reads the adapter gets the events without acks from there.
    const comesThroughAdapter = this.worker.options.keepsAdapter || (q === 0 && namespace?.adapter.readsServerEvents);
    if (isWrapped && (comesThroughAdapter || !namespace))
      return q === 0 ? undefined : this.link.send("server_answer", q, [[]]);
    if (isWrapped) args.shift();
    let isAnswered = false;
    /** @param {unknown} value */
    const answer = (value) => {
      if (!isAnswered) this.link.send("server_answer", q, [isWrapped ? [value] : value]);
      isAnswered = true;
    };
    if (args[0] === PROBE_EVENT)
      return answer(args[1]?.sockets ? answerDataQuestion(this.worker, args[1], this.#maxMessageBytes) : true);
    if (args[0] === ACTIVE_EVENT) return answer(this.worker.standby.answer());
    if (namespace) namespace._onServerSideEmit(q === 0 ? args : [...args, answer]);
    // As with Redis, a process without this dynamic namespace does not count.
    else if (q !== 0) this.link.send("server_answer", q, []);
  }

  /**
   * @param {number} c
   * @param {string} reason
   */
  #endConnection(c, reason) {
    const connection = this.#connections.get(c);
    this.#connections.delete(c);
    connection?.end(Cause.DISCONNECTED, connection.closeReason ?? reason);
  }

  #reportNamespaces() {
    const namespaces = namespacesOf(this.worker.server);
    if (String(namespaces) !== String(this.#namespaces)) this.link.send("namespaces", (this.#namespaces = namespaces));
  }

  /** Sends a join or a leave immediately, so that it precedes an emit that the handler causes in another process. */
  writeRoomChange() {
    // A flush saves their `data`, which the running handler can still change through a kept reference.
    const touched = this.#isSeamless && this.link.mayFlushEarly ? [...this.touched] : [];
    this.link.writeEarly(this.#isSeamless);
    for (const handle of touched) handle.touch();
  }

  #reportHandlers() {
    if (!this.lacksHandlers || this.takesClients === undefined || !this.worker.hasHandlers) return;
    this.lacksHandlers = false;
    this.link.send("handlers");
  }

  /** Writes the frames that belong behind the effects of a message. */
  finishMessage() {
    if (this.touched.size > 0) {
      const pass = Symbol();
      for (const handle of this.touched) handle.saveTouchedData(pass);
      this.touched.clear();
    }
    if (this.dueMarks.size > 0) {
      for (const backpressure of this.dueMarks) backpressure.sendMark();
      this.dueMarks.clear();
    }
  }

  /** Saves changes of `data` that were made through a kept reference, and so have touched no socket. */
  #sweep() {
    this.#reportNamespaces();
    this.#reportHandlers();
    this.worker.backlogReports.check(this);
    const pass = Symbol();
    this.sharedCollections.expire();
    // These have no time limit, because a crash may lose only the last 2 s.
    for (const handle of this.lagging) handle.saveData(pass);
    this.lagging.clear();
    const deadline = performance.now() + SWEEP_MS;
    this.#unswept ??= this.dataUsers.values();
    while (this.#unswept && performance.now() < deadline) {
      const { done, value } = this.#unswept.next();
      if (done) this.#unswept = undefined;
      else value.saveData(pass);
    }
  }

  /** Closes the connections of new and recovering sockets in the middleware. Their clients connect again by themselves. */
  dropUndecided() {
    for (const handle of this.handles.values()) {
      if (handle.phase !== Phase.ADMITTING) continue;
      handle.reconnect();
    }
  }

  /** Gives the clients to other workers. Then the link closes, or lingers until the process exits. */
  handOver() {
    return (this.#handover ??= this.#release().then(() => {
      const { isExiting, isStopped, options, takeover } = this.worker;
      const isReleased = this.link.isOpen && this.state === "released";
      // With placement, this worker's memory is stale now. With a kept adapter, that adapter carries the calls.
      const sendsLastCalls = isExiting && !this.#isNodeStopping && !this.placement && !options.keepsAdapter;
      if (isReleased && isStopped && (sendsLastCalls || takeover.isAwaited)) return this.link.linger();
      this.reportObservables();
      return this.link.close();
    }));
  }

  reportObservables() {
    if (this.observables > 0) warnNow("cut Observable", CUT_OBSERVABLE);
  }

  /** Whether the exit of the process must wait for an Observable. */
  get delaysExit() {
    const hasTime = performance.now() < this.stoppedAt + this.worker.options.drainTimeout;
    return this.link.isLingering && this.link.isOpen && !this.placement && this.observables > 0 && hasTime;
  }

  async untilExit() {
    await this.#until(() => !this.delaysExit, Infinity);
    await this.link.untilSent();
  }

  /** Such a server skips the waits that protect a deployment. They take 1 to 2 s, and the official server has none. */
  get #isClosedByTest() {
    const { isStopped, isExiting, options } = this.worker;
    return isInTests && isStopped && !isExiting && options.handover === "reconnect";
  }

  get #quietMs() {
    return this.#isClosedByTest ? 0 : QUIET_MS;
  }

  async #release() {
    if (this.state === "dialling") return;
    const { handover, drainTimeout } = this.worker.options;
    const isIdle = () =>
      this.runningHandlers === 0 &&
      ![...this.handles.values()].some((handle) => handle.isBusy(performance.now() - drainTimeout));
    const isQuiet = () => performance.now() - this.lastUnackedAt >= this.#quietMs && isIdle();
    const cutHandlers = new CutHandlers(this, drainTimeout);
    const hasCaughtUp = this.link.watchBacklog();
    // A connection must not close while its earlier events wait for their turn.
    if (handover === "reconnect" && !hasCaughtUp()) await this.#until(hasCaughtUp, Infinity);
    this.stoppedAt = performance.now();
    this.#move?.abort();
    if (handover === "reconnect") await this.#closeConnections(cutHandlers);
    let timeLeft = drainTimeout - (performance.now() - this.stoppedAt);
    // A second `drain` ends the node's wait for polling clients, which cannot reach the closed HTTP server.
    if (this.#isClosedByTest && this.#connections.size > 0) this.link.send("drain");
    await this.#ask("drain", "drained");
    const drainedAt = performance.now();
    if (handover === "reconnect") this.#endConnections(() => false);
    else if (this.placement) await this.#until(isQuiet, timeLeft);
    else {
      // The next worker would handle a client's later events before the held ones.
      await this.#until(() => ![...this.#connections.values()].some(({ heldFrames }) => heldFrames?.size), timeLeft);
      timeLeft -= performance.now() - drainedAt;
      await this.#until(isIdle, Math.min(RELEASE_WAIT_MS, drainTimeout));
    }
    this.adoptions.stopHolding();
    const pass = Symbol();
    for (const handle of this.handles.values()) handle.saveData(pass);
    if (this.placement && this.link.isOpen) {
      // Applications save a document when its last client has gone. The next worker must not load it before that.
      cutHandlers.note(this.handles.values());
      this.#endConnections(() => true);
      await this.#until(isIdle, Math.max(timeLeft - (performance.now() - drainedAt), RELEASE_WAIT_MS));
      timeLeft -= performance.now() - drainedAt;
    }
    this.link.flush();
    const { outbound, standby, takeover } = this.worker;
    outbound.changeRole("release");
    this.hasReleased = true;
    await this.#ask("release", "released");
    if (!this.worker.isStopped || /** @type {string} */ (this.state) !== "released") outbound.changeRole("reset");
    else takeover.noteRelease();
    await this.#until(isQuiet, timeLeft - RELEASE_WAIT_MS);
    // No shutdown code of a process with old data waits for its requests.
    const patience = takeover.mayHaveOldData ? Math.max(drainTimeout, PASS_ON_WAIT_MS) : PASS_ON_WAIT_MS;
    if (this.worker.isStopped && !takeover.isAwaited) await this.#until(() => standby.openRequests === 0, patience);
    cutHandlers.note(this.handles.values());
    this.worker.closeHttpServer?.();
    cutHandlers.report();
  }

  /**
   * @param {"drain" | "release"} request
   * @param {"drained" | "released"} answer
   */
  async #ask(request, answer) {
    this.link.send(request);
    const hasMoved = this.link.watchTransfers();
    do await this.#until(() => this.state === answer, NODE_WAIT_MS);
    while (this.link.isOpen && this.state !== answer && hasMoved());
  }

  /**
   * Closes each connection at a moment when it waits for nothing. The worker does not drain meanwhile: the nodes would
   * keep new events for the next worker, which cannot handle them. A client that never pauses waits only for its events
   * from before the stop.
   *
   * `io.close()` without a stop signal has the order of npm's server instead: the HTTP server closes and all sockets
   * end before any client notices. Events that are still on their way are then dropped, as they are there.
   * @param {CutHandlers} cutHandlers
   */
  async #closeConnections(cutHandlers) {
    const { drainTimeout } = this.worker.options;
    const open = new Set(this.#connections.values());
    const closeHttpServer = this.worker.isExiting ? undefined : this.worker.closeHttpServer;
    /** @param {Connection} connection */
    const close = (connection) => {
      for (const handle of connection.handles) handle.saveData();
      connection.closeForStop();
      cutHandlers.note(connection.handles, this.stoppedAt);
      open.delete(connection);
    };
    await this.#until(() => {
      const now = performance.now();
      /** @type {(handle: SocketHandle) => boolean} */
      const waits =
        now - this.stoppedAt < QUIET_MS
          ? (handle) => now - handle.lastUnackedAt < this.#quietMs || handle.isBusy(now - drainTimeout)
          : (handle) => handle.hasEarlyWork(now - drainTimeout);
      const isIdle = (/** @type {Connection} */ connection) => ![...connection.handles].some(waits);
      if (closeHttpServer) return open.values().every(isIdle);
      for (const connection of open) if (isIdle(connection)) close(connection);
      return open.size === 0;
    }, drainTimeout);
    closeHttpServer?.();
    open.forEach(close);
    if (closeHttpServer) this.#endAdmittedSockets();
    // The node sends the events that it has read, and then `closed`. After `drain`, it would keep them.
    await this.#until(() => this.#connections.size === 0, RELEASE_WAIT_MS);
  }

  /** The other sockets end with their connections, because a refusal would keep their clients from reconnecting. */
  #endAdmittedSockets() {
    const guard = guarded(false);
    for (const handle of this.handles.values())
      if (handle.hasVerdict) guard(() => end(handle, Cause.DISCONNECTED, { reason: handle.connection.closeReason }));
  }

  /**
   * @param {() => boolean} condition
   * @param {number} timeoutMs
   */
  async #until(condition, timeoutMs) {
    const deadline = performance.now() + timeoutMs;
    while (this.link.isOpen && !condition() && performance.now() < deadline) await delay(2);
  }

  /** Cleans up when the link closes or lingers. If the link broke, the clients of its node count as disconnected. */
  async end() {
    clearInterval(this.#sweeps);
    if (this.state !== "released") this.worker.outbound.failLink();
    const skipped = this.#skippedEvents;
    if (skipped > 0)
      warn(
        `The connection to the node closed before ${skipped} client events were handled. They are lost if that node has died`,
      );
    this.#move?.abort();
    this.#inquiry?.abort();
    // Its timers keep the process alive.
    if (this.delaysExit) this.untilExit();
    if (this.worker.link) this.questions.holdProcess();
    else this.questions.abandonAll();
    this.worker.standby.unlinked();
    // No other worker gets the held events, and the code after an `await` may add a listener for the end.
    const isHolding = () => [...this.#connections.values()].some(({ heldFrames }) => heldFrames?.isHolding);
    while (isHolding()) {
      this.adoptions.stopHolding();
      await new Promise((resolve) => setImmediate(resolve));
    }
    this.#endConnections(({ details }) => this.#isSeamless && (this.state === "released" || details.remote));
  }

  /** @param {(connection: Connection) => boolean} livesOn whether another worker takes the connection over */
  #endConnections(livesOn) {
    this.hasLetGo = true;
    const guard = guarded(!this.worker.isStopped);
    for (const [c, connection] of this.#connections) {
      const isHandedOver = livesOn(connection);
      if (isHandedOver) for (const handle of connection.handles) guard(() => end(handle, Cause.HANDED_OVER));
      this.#connections.delete(c);
      connection.end(Cause.LINK_LOST, connection.closeReason ?? (isHandedOver ? "handover" : "transport close"), guard);
    }
  }
}

exports.Dispatcher = Dispatcher;
