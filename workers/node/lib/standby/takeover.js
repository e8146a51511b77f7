// With the placement "single", keeps a process with old data from serving it, and from saving it at its exit.
"use strict";

const { Role } = require("./role");
const { delay, performance } = require("../timers");
const { printNotice } = require("../warnings");

/** The close code for a worker whose turn has come, but whose data is old. */
const OLD_DATA = 4410;
/** EX_TEMPFAIL of sysexits.h. */
const RESTART_CODE = 75;
/** The time in which waiting requests get their 503. */
const LAST_RESPONSES_MS = 20;
const RESTART =
  "this standby exits, because another worker has served since its start, so its data may be old. " +
  "Its supervisor must start it again. If the application loads nothing at its start, set FLOTILLA_TAKEOVER=immediate";
const NO_SHUTDOWN =
  "this worker stops without the application's shutdown code, because it is not the active worker, so its data may be old";

/** Unlike `process.exit`, runs no listener. Libraries for exit hooks replace it later. */
const reallyExit = /** @type {any} */ (process).reallyExit.bind(process);

/** @type {(code: number, cause: string) => never} */
function exitAtOnce(code, cause) {
  printNotice(cause);
  return /** @type {never} */ (reallyExit(code));
}

class Takeover {
  /** @type {"restart" | "warn" | null | undefined} of the last `welcome` */
  #kind;
  #worker;

  /** @param {import("../worker").Worker} worker */
  constructor(worker) {
    this.#worker = worker;
  }

  /** The field `age_ms` of a hello. The steady clock stops while the system is suspended. */
  get age() {
    if (this.#worker.options.takesOverAtOnce) return undefined;
    return Math.ceil(Math.max(performance.now(), Date.now() - performance.timeOrigin));
  }

  /** @param {import("../link/frames").Welcome} welcome */
  linked(welcome) {
    this.#kind = welcome.takeover ?? null;
  }

  /** Whether the standbys wait for the end of this worker's link, and so for its shutdown code. */
  get isAwaited() {
    const { options, outbound } = this.#worker;
    return this.#kind === "restart" && outbound.role === Role.RELEASED && !options.takesOverAtOnce;
  }

  get mayHaveOldData() {
    const { options, outbound, standby } = this.#worker;
    if (options.takesOverAtOnce || outbound.role === Role.RELEASED || standby.hasLeasedKey) return false;
    if (this.#kind === undefined) return options.expectsStandbys;
    return this.#kind === "restart" || (this.#kind === "warn" && outbound.role === Role.STANDBY);
  }

  /** Called after a stop signal. */
  exitIfOld() {
    if (this.mayHaveOldData) exitAtOnce(0, NO_SHUTDOWN);
  }

  async restart() {
    this.#worker.standby.refuseRequests();
    await delay(LAST_RESPONSES_MS);
    exitAtOnce(RESTART_CODE, RESTART);
  }
}

exports.OLD_DATA = OLD_DATA;
exports.Takeover = Takeover;
exports.exitAtOnce = exitAtOnce;
