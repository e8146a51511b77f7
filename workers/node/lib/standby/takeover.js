// With the placement "single", keeps a process with old data from serving it, and from saving it at its exit.
"use strict";

const { probe } = require("../link/dialer");
const { LastTenure } = require("./last-tenure");
const { defaults } = require("../options");
const { Role } = require("./role");
const { delay, performance } = require("../timers");
const { printNotice } = require("../warnings");

/** The close code for a worker whose turn has come, but whose data is old. */
const OLD_DATA = 4410;
/** EX_TEMPFAIL of sysexits.h. */
const RESTART_CODE = 75;
/** The time in which waiting requests are refused. */
const LAST_RESPONSES_MS = 20;
const RESTART =
  "this standby exits, because another worker has been active since it started, so its data may be stale. " +
  "Its supervisor must start it again. If the application loads no data at startup, set FLOTILLA_TAKEOVER=immediate";
const NO_SHUTDOWN =
  "this worker stops without the application's shutdown code, because another worker may have been active since it started, so its data may be stale. " +
  "If this process is a job, set FLOTILLA_ROLE=job";

/** Unlike `process.exit`, runs no listener. Libraries for exit hooks replace it later. */
const reallyExit = /** @type {any} */ (process).reallyExit.bind(process);

/** @type {(code: number, cause: string) => never} */
function exitAtOnce(code, cause) {
  printNotice(cause);
  return /** @type {never} */ (reallyExit(code));
}

const exitWithoutShutdown = () => exitAtOnce(0, NO_SHUTDOWN);

class Takeover {
  /** @type {"restart" | "warn" | null | undefined} of the last `welcome` */
  #kind;
  /** Whether the node has confirmed the handover of this stopping worker, while the last tenure was its own. */
  #hasLeftAsHolder = false;
  lastTenure = new LastTenure();
  #worker;

  /** @param {import("../worker").Worker} worker */
  constructor(worker) {
    this.#worker = worker;
  }

  /** The field `age_ms` of a hello. The steady clock stops while the system is suspended. */
  get age() {
    if (this.#worker.options.takesOverAtOnce) return undefined;
    return Math.ceil(Math.max(performance.now(), Date.now() - performance.timeOrigin) - defaults.startMs);
  }

  /** @param {import("../link/frames").Welcome} welcome */
  linked(welcome) {
    this.#kind = welcome.takeover ?? null;
    this.#hasLeftAsHolder = false;
  }

  /** A worker that has just linked again has the last tenure before a lease makes it active. */
  noteRelease() {
    this.#hasLeftAsHolder = this.lastTenure.isOwn;
  }

  get #hasLeftAsActive() {
    return this.#hasLeftAsHolder || this.#worker.outbound.role === Role.RELEASED;
  }

  /** Whether the standbys wait for the end of this worker's link, and so for its shutdown code. */
  get isAwaited() {
    return this.#kind === "restart" && this.#hasLeftAsActive && !this.#worker.options.takesOverAtOnce;
  }

  get mayHaveOldData() {
    const { options, outbound, standby } = this.#worker;
    if (options.takesOverAtOnce || this.#hasLeftAsActive || standby.hasLeasedKey) return false;
    if (this.lastTenure.maySave) return false;
    if (this.#kind === undefined) return options.expectsStandbys;
    return this.#kind === "restart" || (this.#kind === "warn" && outbound.role === Role.STANDBY);
  }

  /** After a stop without a handover, asks each node for the latest tenure. Earlier responses may be old or missing. */
  async askNodes() {
    const { options, isExiting } = this.#worker;
    const isGuarded = isExiting && this.#kind === "restart" && !options.takesOverAtOnce;
    if (!isGuarded || !this.lastTenure.isOwn || this.#hasLeftAsActive) return;
    await Promise.all(
      options.urls.map(async (url) => this.lastTenure.noteFailedDial(url.href, await probe(url, options))),
    );
  }

  /** Called after a stop signal. */
  exitIfOld() {
    if (this.mayHaveOldData) exitWithoutShutdown();
  }

  async restart() {
    this.lastTenure.isOwn = false;
    this.#worker.standby.refuseRequests();
    await delay(LAST_RESPONSES_MS);
    exitAtOnce(RESTART_CODE, RESTART);
  }
}

exports.OLD_DATA = OLD_DATA;
exports.Takeover = Takeover;
exports.exitAtOnce = exitAtOnce;
exports.exitWithoutShutdown = exitWithoutShutdown;
