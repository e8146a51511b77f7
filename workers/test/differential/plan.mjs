// Turns the drawn steps of a program into actions, with the labels of the sockets that exist at each step.

import { isAvoided, isDroppable } from "./allowed.mjs";
import { commute } from "./overlap.mjs";

/**
 * @typedef {object} Action
 * @property {"connect" | "leave" | "close" | "echo" | "handler" | "event" | "process" | "handover" | "overlap" | "offline" | "recover" | "visit"} kind
 * @property {string} [label] of a socket, such as "#1"
 * @property {number} [place] of the process
 * @property {"main" | "dynamic"} [namespace]
 * @property {object[]} [calls]
 * @property {Action[]} [handlers] that run at once
 * @property {{ calls: object[], ban?: string, ms: number, meanwhile: Action }} [check] of a connect or a recovery
 */

const CONFIRMATION = { on: "server", method: "confirmRooms", args: [], awaits: true };
const DISCONNECT_ALL = { on: "io", chain: [], method: "disconnectSockets", args: [false] };

const choose = (items, pick) => items[pick % items.length];

export class Plan {
  /** @type {{ label: string, place: number, namespace: string, connection: string, transport: string, isRefused: boolean }[]} */
  sockets = [];
  /** The rooms and data of the connected sockets, by label, as the official system has them. */
  state = {};
  hasHandedOver = false;
  #events = 0;

  constructor(setup, program) {
    this.setup = setup;
    this.program = program;
  }

  get connected() {
    return this.sockets.filter(({ label }) => label in this.state);
  }

  /** @returns {Action[]} nothing if the step has no socket to act on, or if the manual allows several results */
  actionsOf(step) {
    if (step.kind === "connect") return [this.#connect(step)];
    if (step.kind === "handover") return [this.#handover(step)];
    if (step.kind === "overlap") return this.#overlap(step);
    if (step.kind === "recovery") return this.#recovery(step);
    if (step.kind === "visit") return [step];
    if (step.kind === "process") {
      const namespace = choose(this.program.namespaces, step.namespace);
      return this.#withCalls("process", { place: step.place, namespace }, step.calls);
    }
    const socket = choose(this.connected, step.socket);
    if (!socket) return [];
    const { label, place, namespace } = socket;
    if (step.kind === "handler")
      return this.#withCalls(step.hasAck ? "handler" : "event", { label, place, namespace }, step.calls);
    if (step.kind === "timer") return this.#withCalls("process", { label, place, namespace }, step.calls);
    if (step.kind !== "relay") return [{ kind: step.kind, label, args: step.args }];
    // A confirmed join or leave, and at once an emit of any process.
    const change = this.#withCalls("process", { label, place, namespace }, [{ ...step.change, awaits: true }]);
    if (change.length === 0) return [];
    // See "confirmedRooms" in allowed.mjs.
    change[0].calls.push(CONFIRMATION);
    const emitter = { place: step.place, namespace, follows: true };
    return [...change, ...this.#withCalls("process", emitter, [step.emit], change[0].calls)];
  }

  #handover({ place, namespace: pick, calls }) {
    this.hasHandedOver = true;
    const caller = { place, namespace: choose(this.program.namespaces, pick), isStopping: true };
    // See "disconnectAtShutdown" in allowed.mjs. python-socketio has no such call.
    const shutdownCode = this.setup.language === "node" && calls.length > 0 ? [DISCONNECT_ALL] : [];
    return { kind: "handover", ...caller, calls: this.#calls(caller, [...calls, ...shutdownCode]) };
  }

  /** Two clients of one process, if a process has two. */
  #overlap({ pair, scripts }) {
    const pairs = this.connected.flatMap((first) =>
      this.connected.filter(({ connection }) => connection !== first.connection).map((second) => [first, second]),
    );
    const neighbours = pairs.filter(([first, second]) => first.place === second.place);
    const sockets = choose(neighbours, pair) ?? choose(pairs, pair);
    if (!sockets) return [];
    const [first, second] = sockets.map(({ label, place, namespace }, at) => {
      const caller = { label, place, namespace, script: "overlap" };
      return { kind: "handler", ...caller, calls: this.#calls(caller, scripts[at]) };
    });
    second.calls = second.calls.filter((call) =>
      first.calls.every((other) => commute({ ...call, label: second.label }, { ...other, label: first.label })),
    );
    return [{ kind: "overlap", handlers: [first, second] }];
  }

  /** A process makes calls while a client is offline. The client returns to its worker. */
  #recovery({ socket: pick, via, place, calls, check }) {
    const canRecover = ({ label, namespace, connection }) =>
      namespace === "main" && !this.connected.some((other) => other.connection === connection && other.label !== label);
    const socket = choose(this.connected.filter(canRecover), pick);
    if (!socket || this.program.delivery === "direct") return [];
    return [
      { kind: "offline", label: socket.label },
      ...this.#withCalls("process", { place, namespace: "main", offline: socket.label }, calls),
      { kind: "recover", label: socket.label, place: socket.place, via, check: this.#check(check, socket) },
    ];
  }

  /** Without `script`, the check's emits count as the step's, so their order with the missed packets is compared. */
  #check(check, { label, place, namespace }, script) {
    if (!check) return undefined;
    const caller = { place: check.meanwhile.place, namespace };
    const calls = this.#calls({ ...caller, label, script: "meanwhile" }, check.meanwhile.calls);
    const own = this.#calls({ label, place, namespace, script }, check.calls);
    return { ...check, calls: own, meanwhile: { kind: "process", ...caller, calls } };
  }

  #connect({ place, via, namespace: pick, sharesConnection, transport, scripts, check: drawnCheck }) {
    const label = `#${this.sockets.length + 1}`;
    const namespace = choose(this.program.namespaces, pick);
    // The client would reuse the object of a socket that has ended.
    const isFree = ({ connection }) =>
      !this.sockets.some((other) => other.connection === connection && other.namespace === namespace);
    const host = sharesConnection ? this.connected.find(isFree) : undefined;
    const socket = {
      label,
      place: host?.place ?? place,
      namespace,
      connection: host?.connection ?? label,
      transport: host?.transport ?? transport,
    };
    this.sockets.push({ ...socket, isRefused: scripts.isRefused });
    const plan = (script, before) => this.#calls({ ...socket, script }, scripts[script] ?? [], before);
    const check = this.#check(drawnCheck, socket, "check");
    const middleware = plan("middleware");
    const planned = {
      ...scripts,
      middleware,
      onConnect: plan("onConnect", middleware),
      onDisconnecting: plan("onDisconnecting"),
      onDisconnect: plan("onDisconnect"),
    };
    return { kind: "connect", ...socket, via, beside: host?.label, scripts: planned, check };
  }

  #withCalls(kind, caller, drawn, before) {
    const calls = this.#calls(caller, drawn, before);
    return calls.length > 0 ? [{ kind, ...caller, calls }] : [];
  }

  /** `before` has the calls that precede these without a barrier. */
  #calls(caller, drawn, before = []) {
    const calls = [];
    for (const call of drawn) {
      const resolved = this.#resolve(call, caller);
      if (
        resolved &&
        !this.#mayBeDropped(resolved) &&
        !isAvoided(resolved, { ...caller, plan: this, earlier: [...before, ...calls] })
      )
        calls.push(resolved);
    }
    return calls;
  }

  /** A client misses a volatile packet between two polls. The comparison allows that only for some events. */
  #mayBeDropped({ chain = [], args }) {
    if (isDroppable(args?.[0])) return false;
    const isVolatile = chain.some(([name]) => name === "volatile");
    return isVolatile && this.connected.some(({ transport }) => transport === "polling");
  }

  /** Returns nothing if the call needs a socket that does not exist. */
  #resolve(call, { label, namespace, script }) {
    const labelsOf = (sockets) => sockets.filter((socket) => socket.namespace === namespace).map(({ label }) => label);
    const hasId = (socket) => !socket.isRefused || socket.label === label;
    // Most ids are those of connected sockets.
    const ids = [...labelsOf(this.connected), ...labelsOf(this.sockets.filter(hasId)).slice(-3)];
    let isComplete = true;
    const need = (found) => {
      isComplete &&= found !== undefined;
      return found;
    };
    const resolved = JSON.parse(JSON.stringify(call), (_key, value) => {
      if (value?.$socket === "own") return need(label ?? ids[0]);
      if (value?.$socket !== undefined) return need(choose(ids, value.$socket));
      if (value?.$connected !== undefined) return need(choose(labelsOf(this.connected), value.$connected));
      if (value?.$event !== undefined) return `${script ? label : "step"} event ${++this.#events}${value.$event}`;
      return value;
    });
    return isComplete ? resolved : undefined;
  }
}
