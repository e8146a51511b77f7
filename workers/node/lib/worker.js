// Keeps one link to the cluster: dials the nodes in turn, stores calls while there is no link, and resends unsettled ones.
"use strict";

const { randomInt } = require("node:crypto");
const { EventEmitter, once } = require("node:events");
const { BacklogReports } = require("./link/backlog-reports");
const { Dialer, NOT_NEEDED, urlsAfter } = require("./link/dialer");
const { Dispatcher } = require("./sockets/dispatcher");
const { Engine } = require("./sockets/engine");
const { Fetches } = require("./calls/fetches");
const { noteEarlyRequest } = require("./process/idle-process");
const { JobCalls } = require("./emitter/job-calls");
const { KeptCalls, Kind } = require("./calls/kept-calls");
const { frameBytes } = require("./link/link");
const { KEY_FIX, URL_FIX, WORKERS_PATH, role } = require("./options");
const { NO_ATTACHMENTS } = require("./link/payload");
const { findPreferredUrl } = require("./link/preferred-node");
const { Presence } = require("./calls/presence");
const { ClientProxy } = require("./handshakes/proxy");
const { Questions } = require("./calls/questions");
const { clearReadyFile, writeReadyFile } = require("./process/ready-file");
const { RoomChanges } = require("./calls/room-changes");
const { ServerEvents } = require("./calls/server-events");
const { SettingsCheck } = require("./process/settings-check");
const { unwatchProcess, watchProcess } = require("./process/shutdown");
const { Standby } = require("./standby/standby");
const { StandbyEmits } = require("./standby/standby-emits");
const { OLD_DATA, Takeover } = require("./standby/takeover");
const { delay } = require("./timers");
const { writeTrialNote } = require("./process/trial");
const { TWO_SERVERS, forgetUse, hasRival, noteUse } = require("./process/two-servers");
const { Verdicts } = require("./handshakes/verdicts");
const { printNotice, warn, warnNow, warnOnce } = require("./warnings");

/** @import { SocketName } from "./calls/kept-calls" */

/** For the backlog and the kept calls together. Removals have the reserve in addition. */
const MAX_WAITING_BYTES = 16 * 1024 * 1024;
const RESERVE_BYTES = 4 * 1024 * 1024;
const MAX_REDIAL_MS = 1000;
/** How long a request at the application's port waits for a link. */
const LINK_WAIT_MS = 5000;
/** The close code for a cluster that runs another application or program. All its nodes would say the same. */
const OTHER_APPLICATION = 4409;
const OWN_CLUSTER =
  "Two different servers would get each other's clients and emits. " +
  "Give this one a cluster of its own, or start it without FLOTILLA_URL. If it only emits, set FLOTILLA_ROLE=job";
const PROGRAM_FIX = `${OWN_CLUSTER}. Only if it is the same server with another entry file, set FLOTILLA_PROGRAM to the name that the other workers have`;
const APPLICATION_FIX = `${OWN_CLUSTER}. Only if it is the same server under another name, set FLOTILLA_APPLICATION (or the option flotilla.application) to the name that the other workers have`;
/** How often a worker dials while `flotilla try` restarts its nodes. */
const RESTART_REDIAL_MS = 200;
/** How often a worker checks whether the startup hooks of its application have finished. */
const READY_CHECK_MS = 20;
/** An application may listen before it has connected to Redis. */
const ADAPTER_WAIT_MS = 10_000;
const NO_ADAPTER =
  "FLOTILLA_ADAPTER is keep, but the application has set no adapter, so its clients would miss the packets of old servers. " +
  "Call io.adapter() before the server listens, or remove the variable";
const JOB_EMITS =
  "A broadcast reaches nobody, because FLOTILLA_ROLE is job. A job emits with @flotilla/socket.io/emitter";
const UNSENT = "This process exits before its last emits have left. Let it end without process.exit()";
const NO_LINK =
  "This worker ends without a link to a node, so its queued emits and changes are lost. List several nodes in FLOTILLA_URL";
const UNSETTLED =
  "This worker ends before the cluster has confirmed its last emits and changes. They may be lost, because its node or its link has failed";
const FULL = "16 MiB of broadcasts and changes wait for a node of FLOTILLA_URL. Further ones are dropped";
const FULL_WHILE_FENCED =
  "16 MiB of broadcasts and changes wait for a node that has no quorum. Further ones are not kept, and may be lost";
const RESERVE_FULL = "The reserve of 4 MiB for leaves and disconnects is full, too. Further ones may be lost";

/**
 * @param {URL} url
 * @param {import("./link/link").Failure} failure
 * @param {import("./options").Options} options
 * @returns {string | undefined} the fault and its fix, if another attempt cannot help
 */
function misconfiguration({ host }, { status = 0, reason }, { application, program }) {
  if (status === 401) return `The node at ${host} refused the key. ${KEY_FIX}`;
  if (status === 4400) return `The node at ${host} refused this worker: ${reason}`;
  if (status === OTHER_APPLICATION && reason.includes("one program"))
    return `The node at ${host} refused the program "${program}": ${reason}. ${PROGRAM_FIX}`;
  if (status === OTHER_APPLICATION)
    return `The node at ${host} refused the application "${application}": ${reason}. ${APPLICATION_FIX}`;
  if ([200, 400, 404].includes(status)) return `${host} takes no workers (${reason}). ${URL_FIX}`;
  return undefined;
}

class Worker {
  /** @type {ClientProxy} */
  proxy = new ClientProxy(this);
  engine = new Engine(this.proxy);
  /** @type {Verdicts} */
  verdicts = new Verdicts(this);
  questions = new Questions();
  presence = new Presence();
  backlogReports = new BacklogReports();
  keptCalls = new KeptCalls();
  /** @type {Fetches} */
  fetches = new Fetches(this);
  /** @type {JobCalls} */
  jobCalls = new JobCalls(this);
  /** @type {RoomChanges} */
  roomChanges = new RoomChanges(this);
  /** @type {ServerEvents} */
  serverEvents = new ServerEvents(this);
  /** @type {SettingsCheck} */
  settingsCheck = new SettingsCheck(this);
  /** @type {Standby} */
  standby = new Standby(this);
  /** @type {StandbyEmits} */
  standbyEmits = new StandbyEmits(this);
  /** @type {Takeover} */
  takeover = new Takeover(this);
  /** @type {unknown} with FLOTILLA_ADAPTER=keep: the argument of `io.adapter()` */
  oldAdapter;
  workerCount = 1;
  hasOutgoingListeners = false;
  /** @type {any} the Socket.IO server, whose private methods have no types */
  server;
  /** @type {(why: string) => unknown} set by the server. A refusal ends the process */
  startByItself = () => undefined;
  /** @type {(type: number, data: unknown) => any} set by the server. Runs the reviver of its parser on a client's payload */
  revive = (_type, data) => data;
  /** @type {(() => boolean) | undefined} set for a framework that listens before its startup hooks have finished */
  isApplicationReady;
  /** @type {(() => unknown) | undefined} set during `io.close()`. It can be called more than once */
  closeHttpServer;
  /** @type {Record<string, any>} the options of Socket.IO that the application has passed */
  givenOptions = {};
  /** Whether `stop` was called after the last `start`. */
  isStopped = false;
  /** The same for SIGTERM and SIGINT. */
  isExiting = false;
  /** @type {Dispatcher | undefined} */
  dispatcher;
  /** @type {Dispatcher | undefined} of the last link that had a `welcome` */
  #welcomed;
  /** @type {{ linked: Promise<void>, ended: Promise<void>, stop: AbortController } | undefined} */
  #run;
  /** @type {import("./handshakes/proxy").ClientAddress | undefined} */
  #clientAddress;
  /** @type {URL | undefined} */
  preferredUrl;
  /** Whether a warning has said that there is no link, since the last link. */
  #hasWarnedOfLink = false;
  /** @type {WeakMap<URL, URL>} for an address without its path, the given one. A link replaces that, but a proxy's 404 can pass */
  #givenUrls = new WeakMap();
  /** @type {Promise<void> | undefined} the same for all callers of `start`, so that one of them can handle it */
  #refusal;
  /** @type {{ frame: string, attachments: readonly Buffer[], kind: number }[]} the calls that no link has had */
  #backlog = [];
  #backlogBytes = 0;
  /** @type {number | undefined} the bytes of the removals beyond the limit; nothing until a call has met the limit */
  #usedReserve;
  #returnedCalls = 0;
  #events = new EventEmitter().setMaxListeners(0);

  /** @param {import("./options").Options} options */
  constructor(options) {
    this.options = options;
    this.engine.once("outgoing_listener", () => (this.hasOutgoingListeners = true));
  }

  get isStarted() {
    return this.#run !== undefined;
  }

  /** @returns {import("./link/link").Link | undefined} the link, if it takes frames */
  get link() {
    const dispatcher = this.dispatcher;
    return dispatcher?.link.isOpen && dispatcher.state !== "dialling" ? dispatcher.link : undefined;
  }

  /** The last link, if it has ended without a handover. */
  get #lostLink() {
    const last = this.#welcomed;
    return last && !last.link.isOpen && last.state !== "released" ? last : undefined;
  }

  /** How many calls wait for a link. */
  get queuedCalls() {
    return this.#backlog.length + this.fetches.size;
  }

  /** With the placement "single": whether this worker is the active one. */
  get hasSingleKey() {
    return this.link !== undefined && Boolean(this.dispatcher?.isActive);
  }

  /** Resolves at the first link, or at `stop`. Rejects if the nodes refuse the worker before that. */
  start() {
    if (!this.#run) {
      if (hasRival(this)) return (this.#refusal ??= Promise.reject(new Error(TWO_SERVERS)));
      forgetUse(this);
      if (this.dispatcher?.link.isLingering) {
        this.dispatcher.link.close();
        this.#endCalls();
      }
      this.isStopped = false;
      this.isExiting = false;
      watchProcess(this);
      this.standby.started();
      const stop = new AbortController();
      const ended = this.#keepLinked(stop.signal).finally(() => {
        stop.abort();
        this.#run = undefined;
        unwatchProcess(this);
        this.standbyEmits.noteStop(this.#backlog.length);
        if (this.isStopped && this.#backlog.length > 0 && !this.standbyEmits.mustWait) warnNow("lost call", NO_LINK);
        this.#warnOfUnsettledCalls();
        this.link?.closed.then(() => this.#endCalls());
        this.#endCalls();
      });
      this.#run = { stop, ended, linked: Promise.race([ended, once(this.#events, "linked").then(() => undefined)]) };
    }
    return this.#run.linked;
  }

  async stop() {
    this.isStopped = true;
    forgetUse(this);
    this.proxy.endClientsOfClosedServers();
    this.#run?.stop.abort();
    await Promise.allSettled([this.#run?.ended, this.dispatcher?.handOver(), this.jobCalls.flush()]);
    this.#endCalls();
  }

  /**
   * Whether this server may be used although it has not started. If not, its start fails, which ends the process.
   * @param {import("./process/two-servers").Use} use
   */
  allowsUse(use) {
    if (this.isStarted || this.isStopped || !noteUse(this, use)) return true;
    if (!this.#refusal) this.startByItself("it is used");
    return false;
  }

  #endCalls() {
    if (this.isStarted || this.link) return;
    this.fetches.end();
    this.questions.abandonAll();
  }

  /**
   * Sends the last message. An event or a new socket that has crashed the process must not reach the next worker.
   * @param {number} code
   */
  exit(code) {
    if (code !== 0) this.dispatcher?.dropUndecided();
    const link = this.dispatcher?.link.isLingering ? this.dispatcher.link : this.link;
    if (link?.flushAtExit() === false) warnNow("unsent", UNSENT);
    else if (this.isStarted && !link && this.#backlog.length > 0) warnNow("lost call", NO_LINK);
    else if (this.isStarted) this.standbyEmits.noteStop(this.#backlog.length);
    this.#warnOfUnsettledCalls();
    this.dispatcher?.reportObservables();
  }

  /** A healthy node commits the calls of the last moments, although no `settled` says so any more. */
  #warnOfUnsettledCalls() {
    const { size, isFenced } = this.keptCalls;
    if (size > 0 && (isFenced || this.#lostLink)) warnNow("unsettled calls", UNSETTLED);
  }

  /** Call it for a call that has no link, after `stop`. */
  warnOfLostCall() {
    let reason = "its link has ended. Use @flotilla/socket.io/emitter, which needs none";
    if (!this.isExiting) reason = "its server was closed. Close the server after the last call";
    else if (this.dispatcher?.placement)
      reason = "with placement, its memory may be stale. Use @flotilla/socket.io/emitter for calls that must arrive";
    warnNow("lost call", `An emit, a change or a query of this stopped worker reaches nobody, because ${reason}`);
  }

  /** @param {AbortSignal} signal */
  async #keepLinked(signal) {
    const { urls, keepsAdapter } = this.options;
    clearReadyFile();
    const lastAnswer = this.jobCalls.noteStart();
    if (lastAnswer) await lastAnswer;
    // A startup hook that waits for the cluster would never finish without a link.
    const waitsForCluster = () => this.fetches.size > 0 || this.questions.size > 0;
    while (this.isApplicationReady?.() === false && !waitsForCluster() && !signal.aborted) await delay(READY_CHECK_MS);
    for (let waited = 0; keepsAdapter && !this.oldAdapter && !signal.aborted; waited += 50) {
      if (waited >= ADAPTER_WAIT_MS) throw new Error(NO_ADAPTER);
      await delay(50);
    }
    let failures = 0;
    /** @type {Set<URL>} One node alone may refuse because it lags behind a change of the settings. */
    const refusing = new Set();
    /** @type {URL[]} addresses without their paths */
    const fallbacks = [];
    const dialer = new Dialer(this.options, signal);
    this.preferredUrl = findPreferredUrl(urls);
    const beforePreferred = this.preferredUrl && urls.at(urls.indexOf(this.preferredUrl) - 1);
    let nextUrl = urlsAfter(urls, beforePreferred ?? urls[randomInt(urls.length)]);
    for (;;) {
      const attempt = await dialer.next(() => fallbacks.shift() ?? nextUrl());
      if (!attempt || signal.aborted) return attempt?.ws.fail(NOT_NEEDED);
      const replaces = this.#lostLink?.linkId;
      const dispatcher = attempt.failure ? undefined : (this.dispatcher = new Dispatcher(this, attempt, replaces));
      const failure = /** @type {import("./link/link").Failure} */ (
        attempt.failure ?? (await dispatcher?.link.finished)
      );
      // The link may have moved.
      const { url } = dispatcher ?? attempt;
      const given = this.#givenUrls.get(url) ?? url;
      failures += 1;
      if (dispatcher && dispatcher.state !== "dialling") {
        failures = 0;
        nextUrl = urlsAfter(urls, given);
        await dispatcher.end();
      }
      if (signal.aborted) return;
      if (failure.status === OLD_DATA) return this.takeover.restart();
      if (dispatcher?.refusal) throw new Error(dispatcher.refusal);
      if (this.settingsCheck.expectsRestart && !misconfiguration(url, failure, this.options)) {
        failures = 0;
        await delay(RESTART_REDIAL_MS);
        continue;
      }
      if (failure.status === 404 && url.pathname !== WORKERS_PATH && !this.#clientAddress) {
        if (!refusing.has(given))
          warn(`${url.host} has no ${url.pathname}. Trying ${WORKERS_PATH}. Only a proxy needs a path in FLOTILLA_URL`);
        const fallback = new URL(WORKERS_PATH, url);
        this.#givenUrls.set(fallback, given);
        fallbacks.push(fallback);
        continue;
      }
      const fault = misconfiguration(url, failure, this.options);
      const isNewFault = fault !== undefined && !refusing.has(given);
      if (fault) refusing.add(given);
      else refusing.delete(given);
      const isLasting = refusing.size === urls.length || failure.status === OTHER_APPLICATION;
      if (isLasting && !this.#clientAddress) throw new Error(fault);
      if (isNewFault || (dispatcher?.state !== "released" && failures <= urls.length)) {
        this.#hasWarnedOfLink = true;
        warn(
          fault ??
            `No link to the node at ${url.host}: ${failure.reason}. Trying the nodes of FLOTILLA_URL until one answers`,
        );
      }
      const pause = Math.min(20 * 2 ** failures, MAX_REDIAL_MS);
      await delay(randomInt(pause / 2, pause));
    }
  }

  /**
   * @param {URL} url
   * @param {import("./link/link").Welcome} welcome
   */
  linked(url, welcome) {
    const given = this.#givenUrls.get(url);
    if (given) given.pathname = WORKERS_PATH;
    this.adoptNode(url, welcome);
    this.#resend(welcome);
    this.#welcomed = this.dispatcher;
    this.#usedReserve = undefined;
    this.takeover.linked(welcome);
    this.standbyEmits.linked(welcome);
    this.#sendBacklog();
    this.fetches.retry();
    this.presence.linked(welcome);
    this.standby.linked(welcome);
    writeReadyFile();
    writeTrialNote(this.standby.httpServer);
    this.#events.emit("linked");
  }

  /**
   * Called for each new link, and when a link has moved to another node.
   * @param {URL} url
   * @param {import("./link/link").Welcome} welcome
   */
  adoptNode(url, welcome) {
    if (!this.#clientAddress || this.#hasWarnedOfLink) printNotice(`linked to the node ${welcome.node} at ${url.host}`);
    this.#hasWarnedOfLink = false;
    const { port, tls, path, proxy_secret: secret } = welcome;
    const node = new URL(this.options.clientUrl || `${tls ? "https" : "http"}://${url.hostname}:${port}`);
    this.#clientAddress = { node, path: path.replace(/\/$/, ""), secret };
    this.settingsCheck.report(url, welcome);
    this.backlogReports.restart();
  }

  /**
   * @param {URL} url
   * @returns {boolean | undefined} nothing if the worker prefers no node
   */
  prefers(url) {
    return this.preferredUrl && (this.#givenUrls.get(url) ?? url).href === this.preferredUrl.href;
  }

  /** Called when a lease or a connection has shown whether this worker is active. */
  noteRole() {
    this.standbyEmits.noteRole();
    this.#sendBacklog();
  }

  /** @param {import("./link/link").Welcome} welcome of a new link */
  #resend({ settled }) {
    const { keptCalls, link } = this;
    keptCalls.settle(settled);
    keptCalls.resend((frame, attachments, number) => link?.write(frame, attachments, number));
  }

  #sendBacklog() {
    const { link } = this;
    if (!link || this.#backlog.length === 0 || this.standbyEmits.mustWait) return;
    this.#backlogBytes = 0;
    const { isMuted } = this.standbyEmits;
    for (const { frame, attachments, kind } of this.#backlog.splice(0))
      if (!isMuted || frame.startsWith('["server_emit"')) this.#send(link, frame, attachments, kind);
  }

  /** Resolves to the address at which the linked node serves clients, if there is a link soon. */
  async clientAddress() {
    if (!this.allowsUse("clients")) return undefined;
    if (!this.isStarted && !this.isStopped) noteEarlyRequest();
    if (!this.link && this.isStarted)
      await Promise.allSettled([once(this.#events, "linked", { signal: AbortSignal.timeout(LINK_WAIT_MS) })]);
    return this.link && this.isStarted ? this.#clientAddress : undefined;
  }

  /**
   * Sends a frame that any node can carry out.
   * @param {string} frame
   * @returns {boolean} false if the frame was dropped
   */
  write(frame, attachments = NO_ATTACHMENTS, kind = Kind.TRANSIENT) {
    const { link } = this;
    if (link) return this.#send(link, frame, attachments, this.#kindNow(kind));
    if (role() === "job") {
      warnOnce("job", JOB_EMITS);
      this.jobCalls.noteDropped();
      return false;
    }
    return this.#store(frame, attachments, kind);
  }

  /**
   * Like `write`, for a frame that clients notice: a broadcast, or a change of a target.
   * @type {(decision: "send" | "hold", kind: number, frame: string, attachments?: readonly Buffer[]) => void}
   */
  writeEffect(decision, kind, frame, attachments = NO_ATTACHMENTS) {
    // A kept adapter has its own channel, which can separate the two servers.
    if (!this.options.keepsAdapter && !this.allowsUse("calls")) return;
    if (decision === "hold") this.#store(frame, attachments, kind);
    else if (this.link) this.write(frame, attachments, kind);
    else if (!this.jobCalls.send([frame, attachments], () => this.#takeBack(frame, attachments, kind)))
      this.write(frame, attachments, kind);
  }

  /**
   * Like `write`, for an effect or a removal with the number of a connected socket.
   * @type {(handle: import("./sockets/handle").SocketHandle, frame: string, attachments: readonly Buffer[], kind: number) => boolean}
   */
  writeForSocket(handle, frame, attachments, kind) {
    if (handle.link.isOpen) return this.#send(handle.link, frame, attachments, this.#kindNow(kind), handle);
    // The socket ends in a moment. Only a kept call can name it on the next link.
    const bytes = frameBytes(frame, attachments);
    if (this.isStopped || !this.#makeRoomWithoutLink(kind, bytes)) return false;
    if (!this.standbyEmits.mustWait) this.#keepBacklog();
    this.keptCalls.add(frame, attachments, bytes, handle);
    return true;
  }

  /** Numbers the broadcasts since the end of the link, so that the next kept call does not overtake them. */
  #keepBacklog() {
    for (const call of this.#backlog.splice(0)) {
      if (call.kind === Kind.TRANSIENT) this.#backlog.push(call);
      else {
        const bytes = frameBytes(call.frame, call.attachments);
        this.#backlogBytes -= bytes;
        this.keptCalls.add(call.frame, call.attachments, bytes);
      }
    }
  }

  /** @param {number} kind of a call that the application makes now */
  #kindNow(kind) {
    return kind === Kind.EFFECT && this.dispatcher?.isImmediate ? Kind.TRANSIENT : kind;
  }

  /** @type {(link: import("./link/link").Link, frame: string, attachments: readonly Buffer[], kind: number, socket?: SocketName) => boolean} */
  #send(link, frame, attachments, kind, socket) {
    const { keptCalls } = this;
    const isKept =
      kind !== Kind.TRANSIENT &&
      (!keptCalls.isFenced || this.#makeRoom(kind, frameBytes(frame, attachments), FULL_WHILE_FENCED));
    const bytes = link.write(frame, attachments, isKept ? keptCalls.sent + 1 : 0);
    if (isKept && bytes > 0) keptCalls.add(frame, attachments, bytes, socket);
    return bytes > 0;
  }

  /**
   * Takes back a call that has not reached the HTTP API. It is older than the calls since the start.
   * @type {(frame: string, attachments: readonly Buffer[], kind: number) => void}
   */
  #takeBack(frame, attachments, kind) {
    if (this.link) return void this.write(frame, attachments, kind);
    this.#addToBacklog(this.#returnedCalls++, frame, attachments, kind);
  }

  /** @type {(frame: string, attachments: readonly Buffer[], kind: number) => boolean} */
  #store(frame, attachments, kind) {
    // Only another `start` would send the frame.
    if (this.isStopped && !this.link) this.warnOfLostCall();
    else this.jobCalls.noteWaiting();
    return this.#addToBacklog(this.#backlog.length, frame, attachments, kind);
  }

  /** @type {(index: number, frame: string, attachments: readonly Buffer[], kind: number) => boolean} */
  #addToBacklog(index, frame, attachments, kind) {
    const bytes = frameBytes(frame, attachments);
    if (!this.#makeRoomWithoutLink(kind, bytes)) return false;
    this.#backlog.splice(index, 0, { frame, attachments, kind });
    this.#backlogBytes += bytes;
    return true;
  }

  /** @type {(kind: number, bytes: number) => boolean} */
  #makeRoomWithoutLink(kind, bytes) {
    if (this.#makeRoom(kind, bytes, FULL)) return true;
    this.backlogReports.dropped += 1;
    this.jobCalls.noteDropped();
    return false;
  }

  /**
   * Decides whether another call may wait. The reserve has a count of its own, because the kept calls of a link can
   * exceed the limit by any amount before that link ends.
   * @param {number} kind
   * @param {number} bytes
   * @param {string} warning for the first call beyond the limit
   */
  #makeRoom(kind, bytes, warning) {
    const keptBytes = this.link && !this.keptCalls.isFenced ? 0 : this.keptCalls.bytes;
    if (this.#backlogBytes + keptBytes <= MAX_WAITING_BYTES) {
      this.#usedReserve = undefined;
      return true;
    }
    if (this.#usedReserve === undefined) warn(warning);
    this.#usedReserve ??= 0;
    if (kind !== Kind.REMOVAL || this.#usedReserve > RESERVE_BYTES) return false;
    this.#usedReserve += bytes;
    if (this.#usedReserve > RESERVE_BYTES) warn(RESERVE_FULL);
    return true;
  }
}

exports.Worker = Worker;
