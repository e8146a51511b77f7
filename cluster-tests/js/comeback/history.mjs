// The list of all events of a round, and the same facts sorted by tab, socket and call.

/**
 * @typedef {{at: number, type: string} & Record<string, any>} Event `at` is in milliseconds since the start. The types are:
 * - of the round: `step` (faults begin), `trouble` (a `part` fails), `whole` (all processes are back), `calm` (earlier calls have ended), `result`;
 * - of a `tab`: `open`, `close`, `want`, `login`, `logout`, `refusal`, `connect`, `disconnect`, `settled`, `brokenPoll`, `stuckUpgrade`, `receive`, `tick`, `part`, `list`, `error`;
 * - `call` and `done`, of a tab or the backend. Each try of a tab is a call. A call `emit` sends a numbered `note`;
 * - `publish`: a `tab` has sent an event to other clients. `published`: a `tab` has got one;
 * - `request`: the webhook has brought a note of a tab to the backend;
 * - `listing`: the `ids` in all pages of the call `sockets`;
 * - `mark`: a `process` has written the `state` of a `socket` to the list of users. `return`: a user of a killed node has a new `socket`;
 * - `exception`: a log line shows a `cause` that may break the order of that list, in one `process` or in all;
 * - `members`: the presence that a node or the backend has;
 * - `probe`: a client that is no tab has sent an event. `reading`: the nodes' metrics and ended sockets, from monitor.mjs.
 */

/** A node notices a half-open connection at its ping timeout. The grace period follows. */
export const LINGER = 55_000;

export class History {
  /** @type {Event[]} */
  events = [];
  #ids = 0;

  now = () => performance.now();

  nextId = () => (this.#ids += 1);

  /** @param {string} type @param {object} [fields] */
  add(type, fields) {
    this.events.push({ at: this.now(), type, ...fields });
  }

  /** Returns the function that records the result. @param {object} fields @returns {(result: object) => void} */
  call(fields) {
    const id = this.nextId();
    this.add("call", { id, ...fields });
    return (result) => this.add("done", { id, ...result });
  }
}

/** @typedef {ReturnType<typeof read>} Story */

/**
 * A time that has not come is `Infinity`. A call has the times `answered`, `confirmed` (answered without an error),
 * and `over`, after which it cannot take effect any more.
 * @param {Event[]} events
 */
export function read(events) {
  const [tabs, calls, notes, views, steps] = [new Map(), new Map(), new Map(), new Map(), []];
  const publishes = new Map();
  for (const event of events) {
    const [{ at, type }, tab, step] = [event, tabs.get(event.tab), steps.at(-1)];
    const connection = tab?.connections.at(-1);
    if (type === "step") steps.push({ ...event, troubles: [], whole: Infinity, calm: Infinity });
    else if (type === "trouble") step.troubles.push(event);
    else if (type === "whole" || type === "calm") step[type] = at;
    else if (type === "members") views.set(event.view, event);
    else if (type === "open") tabs.set(event.tab, { ...event, name: event.tab, connections: [], sockets: [], tokens: [], refusals: [], published: [], parts: [], wanted: new Map(), lists: new Map() });
    else if (type === "close") tab.closed = at;
    else if (type === "stuckUpgrade") tab.hasStuckUpgrade = event.isStuck;
    else if (type === "want") tab.wanted.set(event.room, event.isIn);
    else if (type === "list") tab.lists.set(event.room, event.users);
    else if (type === "login") tab.lastLogin = at;
    else if (type === "logout") tab.loggedOut = at;
    else if (type === "publish") publishes.set(event.note, { ...event, socket: connection?.socket });
    else if (type === "published") tab.published.push({ ...event, socket: connection.socket });
    else if (type === "part") tab.parts.push({ ...event, connection });
    else if (type === "disconnect") Object.assign(connection, { ended: at, reason: event.reason });
    else if (type === "settled") connection.socket.settled = at;
    else if (type === "brokenPoll") connection.socket.settled = Infinity;
    else if (type === "receive") connection.socket.received.push({ ...event, connection });
    else if (type === "tick") connection.socket.ticks.push(event);
    else if (type === "done") Object.assign(calls.get(event.id), { result: event, answered: at }, !event.error && { confirmed: at });
    else if (type === "refusal") {
      tab.refusal = event.error;
      tab.refusals.push(event);
    } else if (type === "connect") {
      const [isRecovered, dialled] = [connection?.socket.id === event.socket, connection?.ended ?? tab.at];
      if (!isRecovered) tab.sockets.push({ id: event.socket, tab, dialled, rooms: event.rooms, settled: Infinity, received: [], ticks: [] });
      tab.connections.push({ ...event, socket: tab.sockets.at(-1), previous: connection, isRecovered, dialled, tokenSent: tab.lastLogin, ended: Infinity });
      tab.refusal = undefined;
    } else if (type === "call") {
      const call = { ...event, step, connection, answered: Infinity, confirmed: Infinity };
      calls.set(call.id, call);
      if (call.name === "emit") notes.set(call.note, [...(notes.get(call.note) ?? []), call]);
    }
    if (event.token) tab.tokens.push({ ...event.token, at });
  }
  for (const call of calls.values()) call.over = call.confirmed < Infinity ? call.confirmed : (steps.find(({ whole }) => whole > call.at)?.calm ?? Infinity);
  const all = [...calls.values()];
  const changes = all.filter(({ name }) => !["emit", "echo", "stream", "page"].includes(name));
  const ofType = (wanted) => events.filter(({ type }) => type === wanted);
  const lists = { requests: ofType("request"), listings: ofType("listing"), marks: ofType("mark"), returns: ofType("return"), exceptions: ofType("exception") };
  const monitoring = { probes: ofType("probe"), readings: ofType("reading") };
  return { tabs: [...tabs.values()], calls: all, ...lists, ...monitoring, changes, notes, publishes, views, steps, now: events.at(-1).at };
}

/** The troubles of all steps that overlap this time. @param {Story} story @param {number} from @param {number} to @returns {Event[]} */
export const troublesAround = ({ steps }, from, to) => steps.filter(({ at }, n) => at <= to && !(steps[n + 1]?.at < from)).flatMap(({ troubles }) => troubles);

/** Whether a call of the backend revokes the tokens of `tab`. @param {any} call @param {any} tab */
export const revokes = ({ name, user, login }, tab) => user === tab?.user && (name === "revoke" || (name === "logout" && login === tab.login));

/** All that may have put `socket` into `room` or taken it out. A change that may have missed the socket is never `confirmed`. */
function changesOf({ changes }, socket, room) {
  const { tab, settled } = socket;
  const isIn = socket.rooms.includes(room);
  const found = [{ name: "connect", isIn, at: -Infinity, confirmed: isIn ? settled : -Infinity, over: isIn ? settled : -Infinity }];
  const isOfTokens = tab.tokens.some(({ rooms }) => rooms.includes(room));
  for (const { at, dialled, token } of isOfTokens ? tab.connections.filter((one) => one.socket === socket && one.isRecovered) : []) {
    found.push({ name: "recovery", isIn: token.rooms.includes(room), at: dialled, confirmed: at, over: at });
  }
  for (const call of changes) {
    if (call.tab ? call.connection?.socket !== socket : call.user !== tab.user || call.over < socket.dialled) continue;
    const confirmed = call.tab || settled < call.at ? call.confirmed : Infinity;
    if (call.room === room) found.push({ ...call, confirmed, isIn: call.name === "join" });
    else if (call.name === "renew" && isOfTokens && call.result?.error !== "OlderToken") found.push({ ...call, isIn: call.token.rooms.includes(room) });
    // The next socket has what its token says, and no longer what the backend has added.
    else if (call.name === "reconnect" && found.some(({ name, user }) => user && name === "join")) found.push({ ...call, confirmed, isIn: false });
  }
  return found;
}

/**
 * Returns a function that finds the change that certainly decides whether `socket` is in a room throughout a time, if there is one.
 * @param {Story} story @param {any} socket
 * @returns {(room: string, from: number, to: number) => {name: string, isIn: boolean, at: number} | undefined}
 */
export function roomsOf(story, socket) {
  const known = {};
  return (room, from, to) => {
    const changes = (known[room] ??= changesOf(story, socket, room));
    return changes.findLast((one) => one.confirmed < from && !changes.some((other) => other.isIn !== one.isIn && other.over > one.at && other.at < to));
  };
}
