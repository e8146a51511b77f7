// The calls of a server that has not started, as in a job: sends them to the HTTP API, or fails the exit.
"use strict";

const { Kind } = require("../calls/outbound");
const { role, variable } = require("../options");
const { PushClient } = require("./push-client");
const { PushQueue } = require("./push-queue");
const { atMost, setTimeout } = require("../timers");
const { printOnce, warn, warnNow, warnOnce } = require("../warnings");

/** @typedef {[string, readonly Buffer[]]} Frame with its attachments */

/** How long a server that starts waits for the answer to a request that has left, so that its calls stay in order. */
const LAST_ANSWER_MS = 500;
/** After this time, held calls cause a warning. A slow start is not a fault, so the calls stay held. */
const HELD_WARNING_MS = 10_000;
/** Of the frame `emit`. */
const VOLATILE = 1;
const CHANGES = { sockets_join: "join", sockets_leave: "leave", sockets_disconnect: "disconnect" };

const JOB_EMITS =
  "A broadcast reaches nobody, because FLOTILLA_ROLE is job. A job emits with @flotilla/socket.io/emitter";
const NO_PUSH_FIX = "In a job, set FLOTILLA_PUSH_URL, or use @flotilla/socket.io/emitter. Otherwise, await io.start()";
const JOB_WITHOUT_URL =
  "This call would reach nobody, because FLOTILLA_ROLE is job and FLOTILLA_PUSH_URL is not set. " +
  "Set FLOTILLA_PUSH_URL to the push.address of one or more nodes, such as http://10.0.0.1:7001";
const STILL_HELD = `Calls have waited ${HELD_WARNING_MS / 1000} s for a Socket.IO server to start, and reach nobody until it does. ${NO_PUSH_FIX}`;
const NO_START_FIX = "Await io.start() before the calls. In a job, use @flotilla/socket.io/emitter";
const NEEDS_LINK_FIX = "Acks, fetchSockets() and serverSideEmit() need a worker, so await io.start() before them";
const EARLY_EXIT_FIX = "Await io.close() before process.exit()";

/** @type {Set<JobCalls>} those that have something to report, or may have */
const watched = new Set();

function reportAll() {
  for (const calls of watched) calls.reportAtExit();
}

/**
 * @param {Frame} frame
 * @returns {{ name: string, namespace: string, body: string, isVolatile: boolean } | undefined} nothing for an emit with an ack
 */
function callOf([text, attachments]) {
  const frame = JSON.parse(text);
  const session = frame[0] === "where" ? frame.splice(0, 2)[1] : undefined;
  const [kind, namespace, rooms, except, argument, , flags = 0, ask] = frame;
  if (ask) return undefined;
  const to = { namespace, ...(rooms.length > 0 ? { rooms } : { everyone: true }), except, session };
  const isVolatile = (flags & VOLATILE) !== 0;
  if (kind !== "emit") {
    const fields = Array.isArray(argument) ? { rooms: argument } : { close: argument };
    const name = CHANGES[/** @type {keyof typeof CHANGES} */ (kind)];
    return { name, namespace, body: JSON.stringify({ to, ...fields }), isVolatile };
  }
  const [event, ...args] = argument;
  const encoded = attachments.length > 0 ? attachments.map((bytes) => bytes.toString("base64")) : undefined;
  // Clients have one listener for a number and for its string.
  const fields = { to, event: String(event), args, attachments: encoded, volatile: isVolatile || undefined };
  return { name: kind, namespace, body: JSON.stringify(fields), isVolatile };
}

class JobCalls {
  #hasStarted = false;
  /** @type {{ client: PushClient, queue: PushQueue } | undefined} */
  #push;
  #unconfirmed = 0;
  #dropped = 0;
  /** The calls that the HTTP API has not taken. They are older than all held calls. */
  #returned = 0;
  #mayHaveLostCall = false;
  /** @type {string | undefined} why the last call has not reached the HTTP API */
  #failure;
  #hasScheduledWarning = false;
  #worker;

  /** @param {import("../worker").Worker} worker */
  constructor(worker) {
    this.#worker = worker;
  }

  /** Such a server must not reach the cluster by itself, or will soon have a link. */
  get #isExempt() {
    const { keepsAdapter, standbyEmits } = this.#worker.options;
    return keepsAdapter || standbyEmits === "local" || role() === "worker";
  }

  get #needsHttpApi() {
    return !this.#hasStarted && !this.#worker.isStopped && !this.#isExempt;
  }

  /** Whether calls go to the HTTP API now. */
  get isSending() {
    return this.#needsHttpApi && variable("FLOTILLA_PUSH_URL") !== undefined;
  }

  /** @type {(frame: string, attachments: readonly Buffer[], kind: number) => boolean} Takes each call that has no link. */
  send(frame, attachments, kind) {
    const worker = this.#worker;
    if (kind !== Kind.SERVER_EVENT) {
      // A kept adapter has its own channel, which can separate the two servers.
      if (!worker.options.keepsAdapter && !worker.allowsUse("calls")) return false;
      const takeBack = () => {
        if (worker.link) worker.outbound.send(frame, attachments, kind);
        else if (!worker.outbound.hold(frame, attachments, kind, undefined, this.#returned++)) this.#dropped += 1;
      };
      if (this.#post([frame, attachments], takeBack)) return true;
      if (this.#needsHttpApi && !this.isSending) this.#reportMissingUrl();
    }
    if (role() === "job") warnOnce("job", JOB_EMITS);
    else if (worker.isStopped) worker.warnOfLostCall();
    const isHeld = role() !== "job" && worker.outbound.send(frame, attachments, kind);
    if (!isHeld) this.#dropped += 1;
    if (!isHeld || !worker.isStopped) this.noteWaiting();
    return isHeld;
  }

  /** A queue consumer never exits, so the report at the exit would not reveal its lost calls. */
  #reportMissingUrl() {
    if (role() === "job") throw new Error(JOB_WITHOUT_URL);
    if (this.#hasScheduledWarning) return;
    this.#hasScheduledWarning = true;
    setTimeout(() => this.#needsHttpApi && printOnce("held calls", STILL_HELD), HELD_WARNING_MS).unref();
  }

  /**
   * @param {Frame} frame a broadcast, or a change of a target
   * @param {() => void} keep called if the frame has certainly had no effect, so that a link may still send it
   * @returns {boolean} false if the HTTP API does not take this frame
   */
  #post(frame, keep) {
    const call = this.isSending && callOf(frame);
    if (!call) return false;
    /** @param {any} error */
    const fail = (error) => {
      if (error.happened === "unknown") {
        this.#mayHaveLostCall = true;
        return warn(`A call of a server that has not started may be lost. ${error.message}`);
      }
      this.#failure = error.message;
      if (!this.#hasStarted)
        warnOnce("job call", `A call of a server that has not started was not sent. ${error.message}`);
      if (!call.isVolatile) keep();
    };
    try {
      if (!this.#push) {
        const client = new PushClient({});
        this.#push = { client, queue: new PushQueue(client, false) };
      }
      const outcome = this.#push.queue.add(call);
      this.#unconfirmed += 1;
      outcome.then(undefined, fail).then(() => {
        this.#unconfirmed -= 1;
        if (this.#hasStarted && this.#unconfirmed === 0) this.#unwatch();
      });
    } catch (error) {
      fail(error);
    }
    this.noteWaiting();
    return true;
  }

  /** Call it for each call that has no link. */
  noteWaiting() {
    if (this.#hasStarted || watched.has(this)) return;
    if (watched.size === 0) process.on("exit", reportAll);
    watched.add(this);
  }

  /** Resolves when each call has an outcome. After a start, a request that hangs must not delay the handover. */
  async flush() {
    if (!this.#hasStarted) await this.#push?.queue.flush();
  }

  /** The link takes over the calls that have not left. Returns a promise if some have no outcome yet. */
  noteStart() {
    this.#hasStarted = true;
    this.#push?.client.close();
    if (!this.#push || this.#unconfirmed === 0) return this.#unwatch();
    const { queue } = this.#push;
    return atMost(LAST_ANSWER_MS, queue.flush()).then(() => queue.cancelWaiting());
  }

  #unwatch() {
    if (watched.delete(this) && watched.size === 0) process.off("exit", reportAll);
  }

  reportAtExit() {
    const { fetches, outbound } = this.#worker;
    const unconfirmed = this.#push?.queue.finishAtExit().count ?? 0;
    const count = unconfirmed + (this.#hasStarted ? 0 : this.#dropped + outbound.heldCalls + fetches.size);
    if (!this.#hasStarted && (count > 0 || this.#mayHaveLostCall)) process.exitCode ||= 1;
    if (count === 0) return;
    const subject = `${count} ${count === 1 ? "call" : "calls"} of a Socket.IO server that has not started`;
    const outcome = unconfirmed > 0 ? "may not have arrived" : "did not arrive";
    warnNow(
      "unsent calls",
      `This process exits, and ${subject} ${outcome}. ${unconfirmed > 0 ? EARLY_EXIT_FIX : this.#fix}`,
    );
  }

  get #fix() {
    if (this.#isExempt) return NO_START_FIX;
    return variable("FLOTILLA_PUSH_URL") ? (this.#failure ?? NEEDS_LINK_FIX) : NO_PUSH_FIX;
  }
}

exports.JobCalls = JobCalls;
