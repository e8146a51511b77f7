// The differences that the manual allows. Each has a link to its section, and words of its line there.

import { isWorker } from "./setups.mjs";

/**
 * @typedef {object} Difference
 * @property {string} link below docs/
 * @property {string} quote
 * @property {(call: any, caller: any) => boolean} [avoids] whether neither system makes this call
 * @property {(call: any, caller: any) => any} [officially] the call that has the documented effect on official servers
 * @property {(key: string, value: any, setup: any) => any} [normalises] a reviver for the observations of both systems
 */

const isEmptyList = (value) => Array.isArray(value) && value.length === 0;
const isServerEvent = ({ method }) => method.startsWith("serverSideEmit");
const hasGuest = (sid, { plan, earlier }) =>
  earlier.some(({ method, args }) => method === "enter_room" && args[1] === sid) ||
  Object.values(plan.state).some(({ id, rooms }) => id !== sid && rooms.includes(sid));
const NOBODY = "a room without members";

export const isDroppable = (event) => typeof event === "string" && event.endsWith(" or nothing");

/** A stopping worker has handed all its sockets over, so its disconnect without a room reaches nobody. */
function sparingOtherWorkers(call, { isStopping }) {
  if (!isStopping || call.method !== "disconnectSockets") return call;
  const hasRoom = call.chain.some(([name, rooms]) => (name === "to" || name === "in") && !isEmptyList(rooms));
  return hasRoom ? call : { ...call, chain: [["in", NOBODY]] };
}

/** @type {Record<string, Difference>} */
export const ALLOWED = {
  roomsAreStrings: {
    link: "reference/socketio-compatibility.md#rooms-and-sockets",
    quote: 'Rooms are strings, so `7` and `"7"` are one room',
    normalises(key, value) {
      if (key === "rooms" && Array.isArray(value)) return value.map(String);
      if (value?.what === "allRooms" && Array.isArray(value.value))
        return { ...value, value: [...new Set(value.value.map(String))] };
      return key === "room" ? String(value) : value;
    },
  },
  ownRoom: {
    link: "reference/socketio-compatibility.md#rooms-and-sockets",
    quote: "emits to the id still arrive",
    avoids({ method, chain, args }, { plan, label, script, earlier }) {
      if (method === "leave") return args[0] === label;
      if (method !== "socketsLeave" && !(method === "forEachFetched" && args[0] === "leave")) return false;
      const target = chain.flatMap(([name, rooms]) => (name === "to" || name === "in" ? rooms : []));
      const isStateKnown = !script && earlier.length === 0;
      const isSpared = (id) =>
        isStateKnown && target.length > 0 && !target.some((room) => plan.state[id].rooms.includes(room));
      return args
        .flat()
        .some((room) => (script && room === label) || (Object.hasOwn(plan.state, room) && !isSpared(room)));
    },
  },
  /** With Redis, `socketsJoin` and the like take effect after later calls. So an official server waits for them. */
  programOrder: {
    link: "concepts/delivery-guarantees.md#workers",
    quote: "a worker's emits, joins, leaves",
  },
  /** `disconnect(true)` in one namespace may end the socket of another after the emits of that socket's handlers. */
  orderOfNamespaces: {
    link: "concepts/delivery-guarantees.md#message-ordering",
    quote: "Different namespaces have no common order",
    normalises(key, observation) {
      if (key !== "" || !observation?.sharing) return observation;
      for (const label of observation.sharing.filter((label) => !(label in observation.sockets)))
        observation.packets[label] = observation.packets[label].filter(({ event }) => !event.startsWith(`${label} `));
      return observation;
    },
  },
  /** A server event reaches the processes that have the dynamic namespace. A new worker may not have it. */
  namespacesAfterHandover: {
    link: "guides/zero-downtime-deploys.md#choose-a-handover",
    quote: "everything in the old worker's memory is lost",
    avoids: (call, { plan, namespace }) => isServerEvent(call) && namespace === "dynamic" && plan.hasHandedOver,
  },
  /** The worker that answers this question creates the namespace, even if another worker gets the client. */
  namespacesWithPlacement: {
    link: "../workers/PROTOCOL.md#from-the-node",
    quote: "Does this namespace exist?",
    avoids: (call, { plan, namespace }) =>
      isServerEvent(call) && namespace === "dynamic" && plan.setup.routing === "pinned",
  },
  /** So a program confirms a change before another process emits. */
  confirmedRooms: {
    link: "concepts/delivery-guarantees.md#await-a-join",
    quote: "confirm the change before you start the job",
  },
  disconnectAtShutdown: {
    link: "guides/zero-downtime-deploys.md#calls-after-the-handover",
    quote: "reaches only the worker's own remaining sockets",
    officially: sparingOtherWorkers,
  },
  /** The interpreter repeats only its joins and leaves when its handlers run again after a handover. */
  secondRun: {
    link: "guides/zero-downtime-deploys.md#seamless-in-nodejs",
    quote: "joins, leaves and session writes for the socket are ignored",
  },
  /** Official servers send all of these emits. `withoutDropped` in compare.mjs lets ours omit some, but not move them. */
  volatileEmits: {
    link: "concepts/delivery-guarantees.md#volatile-emits-from-workers",
    quote: "The node drops the packet instead",
    officially: (call) =>
      isDroppable(call.args?.[0]) ? { ...call, chain: call.chain.filter(([name]) => name !== "volatile") } : call,
  },
  emitterToEmptyList: {
    link: "guides/background-jobs.md#emit-from-nodejs",
    quote: "`to([])` reaches nobody",
    officially(call, { plan }) {
      if (call.on !== "emitter" || plan.setup.system !== "moved" || !call.chain) return call;
      const chain = call.chain.map(([name, rooms]) =>
        name !== "except" && isEmptyList(rooms) ? [name, NOBODY] : null,
      );
      return { ...call, chain: chain.map((link, at) => link ?? call.chain[at]) };
    },
  },
  pythonOwnRoom: {
    link: "reference/socketio-compatibility.md#emits-and-rooms",
    quote: "A socket cannot leave the room named after its own sid",
    avoids: ({ method, args }) => method === "leave_room" && args[0] === args[1],
  },
  pythonCloseOfSid: {
    link: "../workers/README.md#guests-in-python",
    quote: "raises no error, and removes the guests",
    avoids: ({ method, args }, { plan, label }) =>
      method === "close_room" && (args[0] === label || Object.hasOwn(plan.state, args[0])),
  },
  /** python-socketio refuses the room of a sid to the other sockets of the same process. */
  pythonRefusedGuest: {
    link: "../workers/README.md#guests-in-python",
    quote: "the socket is a guest for a moment",
    avoids({ on, method, args }, { plan, place, isStopping, offline }) {
      if (method !== "enter_room" || args[0] === args[1]) return false;
      const [guest, host] = args.map((label) => plan.sockets.find((socket) => socket.label === label));
      if (guest.place !== host?.place) return false;
      return on === "emitter" || place !== host.place || isStopping || args.includes(offline);
    },
  },
  pythonDisconnectAfterHandover: {
    link: "guides/zero-downtime-deploys.md#calls-after-the-handover",
    quote: "Python's `disconnect` also skips those sockets",
    avoids: ({ method, args }, { plan, place, isStopping }) =>
      Boolean(isStopping) &&
      method === "disconnect" &&
      plan.connected.some((socket) => socket.label === args[0] && socket.place === place),
  },
  pythonCloseOfPolling: {
    link: "reference/socketio-compatibility.md#emits-and-rooms",
    quote: "a polling client closes its connection",
    normalises(key, observation) {
      if (key !== "" || !observation?.polling) return observation;
      const hasClosed = (label) => observation.packets[label].some(({ args }) => args[0] === "forced close");
      const closed = observation.polling.filter(hasClosed);
      for (const { origin, value } of observation.log)
        if (closed.includes(origin) && value?.reason === "client disconnect") value.reason = "transport close";
      return observation;
    },
  },
  pythonManagerRooms: {
    link: "reference/socketio-compatibility.md#emits-and-rooms",
    quote: "are strings if the join came from another process",
    normalises(_key, entry) {
      if (entry?.what !== "own_rooms") return entry;
      const members = entry.value.flatMap(({ room, ids }) => ids.map((id) => ({ room, id })));
      return { ...entry, value: members };
    },
  },
  pythonCallbackOfRoom: {
    link: "reference/socketio-compatibility.md#emits-and-rooms",
    quote: "runs for each client that acknowledges",
    normalises(key, value, { system }) {
      if (key !== "log" || system !== "moved") return value;
      const isFirst = (entry) => entry === value.find(({ origin }) => origin === entry.origin);
      return value.filter((entry) => !entry.origin.endsWith("to anybody") || isFirst(entry));
    },
  },
  pythonSkipOfEmitter: {
    link: "../workers/README.md#guests-in-python",
    quote: "An emitter's `skip_sid` also skips the guests",
    avoids({ on, options }, caller) {
      if (on !== "emitter" || caller.plan.setup.system !== "moved" || !options?.skip_sid) return false;
      return options.to !== options.skip_sid && [options.skip_sid].flat().some((sid) => hasGuest(sid, caller));
    },
  },
  pythonToEmptyList: {
    link: "reference/socketio-compatibility.md#emits-and-rooms",
    quote: "`to=[]` reaches nobody.",
    officially(call, { plan, place }) {
      // Flask-SocketIO drops an empty target before it calls its server.
      if (plan.setup.handlers === "flask-gevent" && call.method === "emit") return call;
      const isOurs = call.on === "emitter" ? plan.setup.system === "moved" : isWorker(plan.setup, place);
      return isOurs && isEmptyList(call.options?.to) ? { ...call, options: { ...call.options, to: NOBODY } } : call;
    },
  },
};

const using = (hook) => Object.values(ALLOWED).flatMap((difference) => difference[hook] ?? []);

export const isAvoided = (call, caller) => using("avoids").some((avoids) => avoids(call, caller));

/**
 * @param {import("./plan.mjs").Action} action
 * @param {import("./plan.mjs").Plan} plan
 */
export function forOfficial(action, plan) {
  const rewrite = (call) => using("officially").reduce((made, change) => change(made, { ...action, plan }), call);
  if (action.handlers) return { ...action, handlers: action.handlers.map((handler) => forOfficial(handler, plan)) };
  if (action.calls) return { ...action, calls: action.calls.map(rewrite) };
  if (!action.scripts) return action;
  const scripts = Object.entries(action.scripts).map(([name, calls]) => [name, calls.map?.(rewrite) ?? calls]);
  return { ...action, scripts: Object.fromEntries(scripts) };
}

export function normalised(observation, setup) {
  const revive = (key, value) => using("normalises").reduce((made, change) => change(key, made, setup), value);
  return JSON.parse(JSON.stringify(observation), revive);
}
