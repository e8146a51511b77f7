// Owns the outgoing calls of a worker: numbers them, holds them without a link, and resends the unacknowledged ones.
// It does no I/O. See "Calls that outlive a link" in PROTOCOL.md. `outbound.py` passes the same transcripts.
"use strict";

const { randomUUID } = require("node:crypto");
const { frameBytes } = require("../link/link");
const { HandlerRuns, runContext } = require("./handler-runs");
const { decide } = require("./rules");
const { Role, nextRole } = require("../standby/role");

/** @import { Run } from "./handler-runs" */
/** @import { Caller, Effect, Target } from "./rules" */
/**
 * @typedef {Pick<import("../link/link").Link, "isOpen" | "isImmediate" | "write">} Link
 * @typedef {(frame: string, attachments: readonly Buffer[], kind: number, socket?: SocketRef, run?: Run) => boolean} Write
 * @typedef {{ namespace: string, id: string, claim: string | null, link: Link, isStale: boolean }} SocketRef
 */

/** Only effects and removals get a sequence number. A removal is a leave or a disconnect. */
const Kind = { TRANSIENT: 0, EFFECT: 1, REMOVAL: 2, SERVER_EVENT: 3 };

/** Limits the held and the unacknowledged calls together, unless a healthy link is open. */
const MAX_BYTES = 16 * 1024 * 1024;
/** Removals may exceed the limit by this much, because a lost removal lets a removed user read on. */
const RESERVE_BYTES = 4 * 1024 * 1024;
const FULL =
  "16 MiB of calls are waiting for a node of FLOTILLA_URL that has a quorum. " +
  "New emits and joins are dropped, and all clients will then get new sockets";
const RESERVE_FULL =
  "The reserve of 4 MiB for leaves and disconnects is full, too. New leaves and disconnects may be lost";
const UNACKNOWLEDGED = "emits or changes may be lost, because this worker stops before the cluster has confirmed them";
const NO_LINK = "queued emits or changes are lost, because this worker has no link. List several nodes in FLOTILLA_URL";
const NOT_ACTIVE =
  "queued emits or changes were not sent, because this worker was not the active worker when it stopped. " +
  "Emit before the close handlers end, and let timers check io.isActive()";

/** @param {number} kind */
const isNumbered = (kind) => kind === Kind.EFFECT || kind === Kind.REMOVAL;

/** @type {(frame: string, socket: SocketRef) => string} Replaces the socket's number, which is valid only on its link. */
const withSocketName = (frame, { namespace, id, claim }) =>
  frame.replace(/,\d+/, () => `,${JSON.stringify([namespace, id, claim])}`);

class Outbound {
  /** @type {import("../standby/role").RoleName} */
  role = Role.UNKNOWN;
  /** Whether the last `welcome` had the placement "single". */
  isSingle = false;
  /** Whether the node takes the name of a socket in a new call. Nodes of 0.2.0 take it only in a resent call. */
  takesNames = false;
  /** The calls and frames that were dropped since the last report to a node. */
  dropped = 0;
  /** From the frame `fenced` until the next `settled`. */
  isFenced = false;
  /** @type {Link | undefined} */
  #link;
  #hasLinkFailed = false;
  /** Whether calls were dropped, and the node does not know that yet. */
  #hasGap = false;
  /** Whether a `done` counts without the calls before it, so that no worker would repeat an immediate effect. */
  #passesDone = false;
  #runs = new HandlerRuns();
  #process = randomUUID();
  #linkCount = 0;
  #lastSequence = 0;
  // The unacknowledged calls, with one list per field. An empty frame is not resent.
  // One object per call costs a dense series of emits 5% more CPU time.
  /** @type {{ frames: string[], attachments: (readonly Buffer[])[], sockets: (SocketRef | undefined)[], sizes: number[] }} */
  #unacknowledged = { frames: [], attachments: [], sockets: [], sizes: [] };
  #unacknowledgedBytes = 0;
  /** @type {{ frame: string, attachments: readonly Buffer[], kind: number, socket?: SocketRef, run?: Run }[]} the calls that wait for a link or a role */
  #held = [];
  #heldBytes = 0;
  /** @type {number | undefined} the bytes of removals beyond the limit, or nothing if no call has met the limit */
  #usedReserve;
  #mutesStandby;
  #warn;

  /**
   * @param {boolean} mutesStandby false if the calls of a standby reach the cluster
   * @param {(message: string) => void} warn
   */
  constructor(mutesStandby, warn) {
    this.#mutesStandby = mutesStandby;
    this.#warn = warn;
  }

  get heldCalls() {
    return this.#held.length;
  }

  /** @type {(effect: Effect, caller?: Caller, target?: Target) => import("./rules").Decision} */
  decide(effect, caller = "other", target = "cluster") {
    const role = this.isSingle && this.#mutesStandby ? this.role : Role.ACTIVE;
    return decide(effect, caller, target, role, this.#link?.isOpen === true);
  }

  /**
   * Sends or holds a call. It returns false if the call was dropped. `socket` is needed if the frame has its number.
   * @type {(frame: string, attachments: readonly Buffer[], kind: number, socket?: SocketRef) => boolean}
   */
  send(frame, attachments, kind, socket) {
    const caller = isNumbered(kind) ? runContext.getStore() : undefined;
    if (caller && kind === Kind.REMOVAL) for (const call of caller.noteRemoval(frame)) this.send(...call);
    const run = caller?.isRunning && kind === Kind.EFFECT ? caller : undefined;
    if (run?.withhold(frame, attachments, kind, socket)) return false;
    const isOwn = socket && !socket.isStale;
    if (isOwn && !socket.link.isOpen) return this.#addForResend(frame, attachments, kind, socket, run);
    const decision = isOwn ? "send" : this.decide(kind === Kind.SERVER_EVENT ? "server event" : "emit");
    if (decision !== "send") return decision === "hold" && this.hold(frame, attachments, kind, socket, undefined, run);
    // The next worker would repeat an immediate effect, but it has no object for a socket that has ended here.
    const isImmediate = kind === Kind.EFFECT && this.#link?.isImmediate && !socket?.isStale && !this.#passesDone;
    return this.#write(
      frame,
      attachments,
      isImmediate && !caller?.mustKeep(frame) ? Kind.TRANSIENT : kind,
      socket,
      run,
    );
  }

  /** @type {(frame: string, attachments: readonly Buffer[], kind: number, socket?: SocketRef, index?: number, run?: Run) => boolean} */
  hold(frame, attachments, kind, socket, index = this.#held.length, run = undefined) {
    const bytes = frameBytes(frame, attachments);
    if (!this.#hasRoom(kind, bytes)) return false;
    this.#held.splice(index, 0, { frame, attachments, kind, socket, run });
    this.#heldBytes += bytes;
    return true;
  }

  /** @type {Write} */
  #write(frame, attachments, kind, socket, run) {
    // Only a resent `data` may have a name.
    if (socket?.isStale && this.takesNames && !frame.startsWith('["data'))
      return this.#write(withSocketName(frame, socket), attachments, kind, undefined, run);
    if (socket && socket.link !== this.#link) return false;
    const hasNumber = isNumbered(kind);
    if (hasNumber && this.isFenced && !this.#hasRoom(kind, frameBytes(frame, attachments))) return false;
    const bytes = this.#link?.write(frame, attachments, hasNumber ? this.#lastSequence + 1 : 0) ?? 0;
    if (hasNumber && bytes > 0) this.#addUnacknowledged(frame, attachments, bytes, socket, run);
    return bytes > 0;
  }

  /** @type {Write} For a socket whose link has just closed. The next link resends the call. */
  #addForResend(frame, attachments, kind, socket, run) {
    const bytes = frameBytes(frame, attachments);
    if (!this.#hasRoom(kind, bytes)) return false;
    // The call must not overtake held calls.
    for (const call of this.isSingle && this.#mutesStandby ? [] : this.#takeHeld()) {
      if (!isNumbered(call.kind)) this.hold(call.frame, call.attachments, call.kind);
      else
        this.#addUnacknowledged(
          call.frame,
          call.attachments,
          frameBytes(call.frame, call.attachments),
          call.socket,
          call.run,
        );
    }
    this.#addUnacknowledged(frame, attachments, bytes, socket, run);
    return true;
  }

  /** @type {(frame: string, attachments: readonly Buffer[], bytes: number, socket?: SocketRef, run?: Run) => void} */
  #addUnacknowledged(frame, attachments, bytes, socket, run) {
    const calls = this.#unacknowledged;
    calls.frames.push(frame);
    calls.attachments.push(attachments);
    calls.sockets.push(socket);
    calls.sizes.push(bytes);
    this.#unacknowledgedBytes += bytes;
    this.#lastSequence += 1;
    run?.calls?.push(this.#lastSequence);
  }

  /** @param {Run} run of an event whose `done` has not left. Without a quorum, no sequence number shows its fate */
  follow(run) {
    if (this.takesNames && !this.isFenced) this.#runs.add(run);
  }

  /** Returns the sequence number for the `done` that leaves now, or 0. */
  numberDone() {
    if (!this.#runs.report(this.#lastSequence + 1)) return 0;
    this.#addUnacknowledged("", [], 0);
    return this.#lastSequence;
  }

  /**
   * The reserve has its own count, because a healthy link may have left any amount of unacknowledged calls.
   * @type {(kind: number, bytes: number) => boolean}
   */
  #hasRoom(kind, bytes) {
    const isHealthy = this.#link?.isOpen && !this.isFenced;
    if (this.#heldBytes + (isHealthy ? 0 : this.#unacknowledgedBytes) <= MAX_BYTES) {
      this.#usedReserve = undefined;
      return true;
    }
    if (this.#usedReserve === undefined) this.#warn(FULL);
    this.#usedReserve ??= 0;
    const fits = kind === Kind.REMOVAL && this.#usedReserve <= RESERVE_BYTES;
    if (fits && (this.#usedReserve += bytes) > RESERVE_BYTES) this.#warn(RESERVE_FULL);
    if (!fits) this.dropped += 1;
    this.#hasGap ||= !fits && isNumbered(kind);
    return fits;
  }

  #takeHeld() {
    this.#heldBytes = 0;
    return this.#held.splice(0);
  }

  /** Returns the field `calls` for the hello of a new link. */
  nextHello() {
    return { process: this.#process, link: ++this.#linkCount, sent: this.#lastSequence };
  }

  /** @type {(welcome: Pick<import("../link/frames").Welcome, "settled" | "placement" | "socket_names" | "previous_node_alive">, link: Link) => void} */
  beginLink({ settled, placement, socket_names: takesNames = false, previous_node_alive: isAlive }, link) {
    this.takesNames = takesNames;
    this.#link = link;
    this.#hasLinkFailed = false;
    this.#usedReserve = undefined;
    this.#forget(settled);
    // A dead node passes the events of its own clients to no other worker.
    const callers = this.#runs.resolve((run) => !run.isLocal || isAlive === true);
    const { frames, attachments, sockets } = this.#unacknowledged;
    for (const [index, frame] of frames.entries()) {
      const sequence = this.#lastSequence - frames.length + 1 + index;
      if (callers.get(sequence)?.withhold(frame, attachments[index], Kind.EFFECT, sockets[index])) frames[index] = "";
      else if (frame)
        link.write(sockets[index] ? withSocketName(frame, sockets[index]) : frame, attachments[index], sequence);
    }
    this.isSingle = placement === "single";
    this.role = nextRole(this.role, "reset");
    this.changeRole(this.isSingle ? "reset" : "activate");
  }

  /** Called when the link has ended without a handover. */
  failLink() {
    this.#hasLinkFailed = true;
    this.changeRole("reset");
  }

  /** @param {number} sequence of the last committed call. Only a node with a lease reports it */
  acknowledge(sequence) {
    this.#forget(sequence);
    this.#release();
  }

  /** @param {number} sequence */
  #forget(sequence) {
    this.isFenced = this.#passesDone = false;
    this.#runs.acknowledge(sequence);
    const calls = this.#unacknowledged;
    const count = Math.max(calls.frames.length - (this.#lastSequence - sequence), 0);
    for (const bytes of calls.sizes.splice(0, count)) this.#unacknowledgedBytes -= bytes;
    for (const list of [calls.frames, calls.attachments, calls.sockets]) list.splice(0, count);
  }

  /** Called at the frame `fenced`: the node has no lease, so it commits nothing. */
  fence(passesDone = false) {
    this.#passesDone = passesDone;
    this.isFenced = true;
    // Without a quorum, a `done` can count although its sequence number is not committed.
    this.#runs.resolve(() => false);
  }

  /** @param {import("../standby/role").RoleEvent} event after which the held calls may leave, or are dropped */
  changeRole(event) {
    this.role = nextRole(this.role, event);
    this.#release();
  }

  #release() {
    const decision = this.decide("emit");
    if (decision === "hold" || !this.#link?.isOpen) return;
    for (const { frame, attachments, kind, socket, run } of this.#takeHeld())
      if ((decision === "send" && !run?.withhold(frame, attachments, kind, socket)) || kind === Kind.SERVER_EVENT)
        this.#write(frame, attachments, kind, socket, run);
    if (!this.#hasGap || this.isFenced) return;
    this.#hasGap = false;
    if (decision === "send" && this.takesNames) this.#write('["gap"]', [], Kind.REMOVAL);
  }

  /** Describes the calls that are lost if the worker stops now. A healthy node still commits the unacknowledged ones. */
  losses() {
    const inDoubt = this.isFenced || this.#hasLinkFailed ? this.#unacknowledged.frames.filter(Boolean).length : 0;
    const held = `${this.#held.length} ${this.isSingle && this.#mutesStandby ? NOT_ACTIVE : NO_LINK}`;
    return [...(this.#held.length > 0 ? [held] : []), ...(inDoubt > 0 ? [`${inDoubt} ${UNACKNOWLEDGED}`] : [])];
  }
}

module.exports = { Kind, Outbound };
