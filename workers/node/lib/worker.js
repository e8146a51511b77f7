// Keeps one link to the cluster: dials the nodes in turn, and dials the next one when a link ends.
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
const { KEY_FIX, URL_FIX, WORKERS_PATH, role } = require("./options");
const { Outbound } = require("./calls/outbound");
const { findPreferredUrl } = require("./link/preferred-node");
const { Presence } = require("./calls/presence");
const { handlersOf } = require("./process/program");
const { ClientProxy } = require("./handshakes/proxy");
const { Questions } = require("./calls/questions");
const { clearReadyFile, writeReadyFile } = require("./process/ready-file");
const { Role } = require("./standby/role");
const { RoomChanges } = require("./calls/room-changes");
const { ServerEvents } = require("./calls/server-events");
const { SettingsCheck } = require("./process/settings-check");
const { unwatchProcess, watchProcess } = require("./process/shutdown");
const { Standby } = require("./standby/standby");
const { OLD_DATA, Takeover } = require("./standby/takeover");
const { delay } = require("./timers");
const { writeTrialNote } = require("./process/trial");
const { TWO_SERVERS, forgetUse, hasRival, noteUse } = require("./process/two-servers");
const { Verdicts } = require("./handshakes/verdicts");
const { printNotice, warn, warnNow } = require("./warnings");

const MAX_REDIAL_MS = 1000;
/** How long a request at the application's port waits for a link. */
const LINK_WAIT_MS = 5000;
/** The close code for a cluster that runs another application or program. All its nodes would say the same. */
const OTHER_APPLICATION = 4409;
/** The close code for a worker without handlers that must link again, because it gains or loses the clients. */
const STANDING_CHANGED = 4411;
const OWN_CLUSTER =
  "Two different servers would get each other's clients and emits. " +
  "Give this one a cluster of its own, or start it without FLOTILLA_URL. If it only emits, set FLOTILLA_ROLE=job. " +
  "If it has no handlers and replaces the other server, set FLOTILLA_ROLE=worker";
const PROGRAM_FIX = `${OWN_CLUSTER}. If it is really the same server with a different entry file, set FLOTILLA_PROGRAM to the name that the other workers have`;
const APPLICATION_FIX = `${OWN_CLUSTER}. If it is really the same server under a different name, set FLOTILLA_APPLICATION (or the option flotilla.application) to the name that the other workers have`;
const CHANNEL_FIX = `${OWN_CLUSTER}. If it is really the same server with a different Redis key, set FLOTILLA_PROGRAM`;
const ONLY_EMITS =
  "this server has no handlers and the cluster serves another application, so it gets no clients. Its emits reach that application's clients. If it replaces that application, stop the other workers and start it with FLOTILLA_ROLE=worker";
/** How often a worker dials while `flotilla try` restarts its nodes. */
const RESTART_REDIAL_MS = 200;
/** How often a worker checks whether the startup hooks of its application have finished. */
const READY_CHECK_MS = 20;
/** An application may listen before it has connected to Redis. */
const ADAPTER_WAIT_MS = 10_000;
const NO_ADAPTER =
  "FLOTILLA_ADAPTER is keep, but the application has set no adapter, so its clients would miss the packets of old servers. " +
  "Call io.adapter() before the server listens, or unset FLOTILLA_ADAPTER";
const UNSENT = "This process exits before its last emits have been sent. Let it exit without process.exit()";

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
  if (status === OTHER_APPLICATION && reason.includes("one channel"))
    return `The node at ${host} refused the program "${program}": ${reason}. ${CHANNEL_FIX} to "${program ?? ""}"`;
  if (status === OTHER_APPLICATION)
    return `The node at ${host} refused the application "${application}": ${reason}. ${APPLICATION_FIX}`;
  if ([200, 400, 404].includes(status)) return `${host} does not accept workers (${reason}). ${URL_FIX}`;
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
  /** @type {Takeover} */
  takeover = new Takeover(this);
  /** @type {unknown} the argument of `io.adapter()` */
  oldAdapter;
  /** @type {string | undefined} the Redis key of the application's adapter */
  channel;
  workerCount = 1;
  /** The calls of `members()` that have no result yet. */
  memberReads = 0;
  hasOutgoingListeners = false;
  /** @type {any} the Socket.IO server, whose private methods have no types */
  server;
  /** @type {(why: string) => unknown} set by the server. A refusal ends the process */
  startByItself = () => undefined;
  /** @type {() => void} set by the server. Runs when `isStarted` has become false, for any reason */
  onEnd = () => {};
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
  #events = new EventEmitter().setMaxListeners(0);

  /** @param {import("./options").Options} options */
  constructor(options) {
    this.options = options;
    this.outbound = new Outbound(options.standbyEmits !== "cluster", warn);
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

  /** Takes the calls that are not for one socket. Without a link, the process may be a job. */
  get calls() {
    return this.link ? this.outbound : this.jobCalls;
  }

  /** With the placement "single": whether this worker is the active one. */
  get hasSingleKey() {
    return this.link !== undefined && this.outbound.role === Role.ACTIVE && !this.dispatcher?.hasLetGo;
  }

  /** Whether the server expects clients. One without handlers may exist only to emit. */
  get hasHandlers() {
    const hasChecks = handlersOf(this).length > 0 || this.server.parentNsps.size > 0;
    return hasChecks || this.presence.hasHandler || role() === "worker";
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
      const served = this.#keepLinked(stop.signal).then(() => this.takeover.askNodes());
      const ended = served.finally(() => {
        stop.abort();
        this.#run = undefined;
        unwatchProcess(this);
        this.onEnd();
        if (this.isStopped) this.#warnOfLosses();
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
    if (link?.flushAtExit(this.takeover.isAwaited) === false) warnNow("unsent", UNSENT);
    if (this.isStarted || link) this.#warnOfLosses();
    this.dispatcher?.reportObservables();
  }

  #warnOfLosses() {
    for (const loss of this.outbound.losses()) warnNow(loss.replace(/^\d+/, ""), loss);
  }

  /** Call it for a call that has no link, after `stop`. */
  warnOfLostCall() {
    let reason = "its connection to the node has closed. Use @flotilla/socket.io/emitter, which uses the HTTP API";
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
    const waitsForCluster = () => this.fetches.size > 0 || this.questions.size > 0 || this.memberReads > 0;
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
      if (attempt.failure) this.takeover.lastTenure.noteFailedDial(given.href, failure);
      if (signal.aborted) return;
      if (failure.status === STANDING_CHANGED) continue;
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
      // Such a worker was only accepted because it had no handlers. Its start has succeeded, so nothing awaits an error.
      const last = this.#welcomed;
      if (failure.status === OTHER_APPLICATION && (last?.takesClients === false || last?.lacksHandlers)) {
        printNotice(`this worker exits. ${fault}`);
        process.exit(1);
      }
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
   * @param {import("./link/frames").Welcome} welcome
   * @param {import("./link/link").Link} link
   */
  linked(url, welcome, link) {
    const given = this.#givenUrls.get(url);
    if (given) given.pathname = WORKERS_PATH;
    this.adoptNode(url, welcome);
    this.outbound.beginLink(welcome, link);
    if (welcome.takes_clients === false && this.#welcomed?.takesClients !== false) printNotice(ONLY_EMITS);
    this.#welcomed = this.dispatcher;
    this.takeover.linked(welcome);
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
   * @param {import("./link/frames").Welcome} welcome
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

  /** Resolves to the address at which the linked node serves clients, if there is a link soon. */
  async clientAddress() {
    if (!this.allowsUse("clients")) return undefined;
    if (!this.isStarted && !this.isStopped) noteEarlyRequest();
    if (!this.link && this.isStarted)
      await Promise.allSettled([once(this.#events, "linked", { signal: AbortSignal.timeout(LINK_WAIT_MS) })]);
    return this.link && this.isStarted ? this.#clientAddress : undefined;
  }
}

exports.Worker = Worker;
