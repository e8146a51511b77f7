// Compares a history with docs/concepts/delivery-guarantees.md and the pages that it names. No I/O and no clock.

import { DATA_RULES } from "./data-checks.mjs";
import { DEVICE_RULES } from "./device-checks.mjs";
import { LINGER, revokes, roomsOf, troublesAround } from "./history.mjs";
import { LIST_RULES } from "./list-checks.mjs";
import { PUBLISH_RULES } from "./publish-checks.mjs";
import { MAX_AGE, hasWorkers } from "./setups.mjs";
import { STREAM_RULES, hasWholeStream } from "./stream-checks.mjs";
import { TICK_RULES } from "./tick-checks.mjs";
import { WEBHOOK_RULES } from "./webhook-checks.mjs";

/** @import { Story } from "./history.mjs" */
/** @import { Setup } from "./setups.mjs" */
/** @typedef {{rule: string, who: string, text: string} & Record<string, any>} Finding `who` is a tab, a node, a worker or the backend. */
/** @typedef {Record<string, (story: Story, setup: Setup) => Iterable<[who: string, text: string, details?: object]>>} Rules */

/** The cluster can see the start of an absence this much earlier than the client. */
const NOTICE = 2000;

/** @param {number} at */
export const time = (at) => `${(at / 1000).toFixed(2)} s`;

const describe = ({ name, note, id, room, tab, at }) => `${note ? `note ${note}` : `${name} ${id}`} (${room ? `${room}, ` : ""}by ${tab ?? "the backend"} at ${time(at)})`;
const socketsOf = ({ tabs }) => tabs.flatMap(({ sockets }) => sockets);
const openTabs = ({ tabs }) => tabs.filter(({ closed, loggedOut }) => !closed && !loggedOut);
const isConnected = ({ connections }) => connections.at(-1)?.ended === Infinity;
const hasTrouble = (story, part, from, to) => troublesAround(story, from, to).some((trouble) => trouble.part === part);

/** The calls of the notes that `socket` has got, in that order. A note that was sent or handled twice has no single place. */
function orderOf(story, socket) {
  const once = socket.received.map(({ note }) => story.notes.get(note)).filter((tries) => copiesOf(tries) === 1);
  return [...new Set(once.flat())];
}

/** Each try counts. The death of a worker's node can repeat the effects that came with the end of a handover. */
function copiesOf(tries) {
  const mayRepeat = ({ tab, step: { troubles } }) =>
    tab && ["worker SIGTERM", "node SIGKILL"].every((needed) => troubles.some(({ part, cause }) => `${part} ${cause}` === needed));
  return tries.length + tries.filter(mayRepeat).length;
}

/**
 * Whether a worker's leave may have counted for this note, because the socket's node had not received the note yet.
 * See "When a join counts" in docs/concepts/delivery-guarantees.md. The node certainly has the note once the socket has received a later one.
 * A worker's leave never counts for that worker's own earlier emits.
 */
function mayFollowEarlyLeave(story, socket, call) {
  const later = socket.received.find(({ note }) => story.notes.get(note)[0].at > call.confirmed);
  return story.changes.some(
    ({ name, room, connection, at, result }) =>
      name === "leave" &&
      room === call.room &&
      connection?.socket === socket &&
      at > call.confirmed &&
      at < later.at &&
      !(result?.worker && result.worker === call.result.worker),
  );
}

/** What must never happen. @type {Rules} */
export const ALWAYS = {
  *doubled(story) {
    for (const { name, sockets } of story.tabs) {
      const counts = new Map();
      for (const { note } of sockets.flatMap(({ received }) => received)) counts.set(note, (counts.get(note) ?? 0) + 1);
      for (const [note, count] of counts) {
        const tries = story.notes.get(note);
        if (count > copiesOf(tries)) yield [name, `got ${describe(tries[0])} ${count} times`, { call: tries[0] }];
      }
    }
  },

  /** A note follows those that were confirmed before it, and the earlier ones of its connection. All sockets see one order. */
  *reordered(story) {
    const orders = socketsOf(story).map((socket) => ({ name: socket.tab.name, order: orderOf(story, socket) }));
    const precedes = (one, other) => one.confirmed < other.at || (one.connection && one.connection === other.connection && one.at < other.at);
    for (const [number, { name, order }] of orders.entries()) {
      for (const [place, call] of order.entries()) {
        const early = order.find((other, at) => at < place && precedes(call, other));
        if (early) yield [name, `got ${describe(call)} after ${describe(early)}`, { call }];
      }
      const places = new Map(order.map((call, place) => [call, place]));
      for (const other of orders.slice(0, number)) {
        const call = other.order.filter((one) => places.has(one)).find((one, at, common) => places.get(one) < places.get(common[at - 1]));
        if (call) yield [name, `got ${describe(call)} at another place than ${other.name}`, { call }];
      }
    }
  },

  /** A socket has no gap, also across recoveries. The rule `deaf` makes each one that lives get a further note. */
  *lost(story, setup) {
    const { handlers } = setup;
    for (const socket of socketsOf(story)) {
      const [got, decider] = [new Set(socket.received.map(({ note }) => note)), roomsOf(story, socket)];
      const end = Math.max(...[...got].map((note) => story.notes.get(note)[0].at));
      for (const call of story.calls) {
        // With the webhook's idempotency key, an ack can confirm the effect of an earlier try.
        const { at } = call.note && handlers === "webhook" ? story.notes.get(call.note)[0] : call;
        const isDue = call.note && !got.has(call.note) && at > socket.settled && call.confirmed < end;
        if (!isDue || !decider(call.room, at, call.confirmed)?.isIn) continue;
        if (hasWorkers(setup) && mayFollowEarlyLeave(story, socket, call)) continue;
        yield [socket.tab.name, `lacks ${describe(call)}`, { call, socket }];
      }
    }
  },

  /** Nobody gets a note without its room, with a revoked token, or on a socket that `reconnect` has ended. */
  *forbidden(story) {
    for (const socket of socketsOf(story)) {
      const [{ tab }, decider] = [socket, roomsOf(story, socket)];
      const orders = story.changes.filter(({ user }) => user === tab.user);
      for (const { note, at, connection } of socket.received) {
        const [call] = story.notes.get(note);
        const ends = (order) =>
          (revokes(order, tab) && connection.token.issued < order.at && !tab.tokens.some((token) => token.issued > order.at && token.at < at)) ||
          (order.name === "reconnect" && socket.settled < order.at);
        const cause = orders.find((order) => order.confirmed < call.at && ends(order)) ?? decider(call.room, call.at, at);
        if (cause && !cause.isIn) yield [tab.name, `got ${describe(call)} ${cause.id ? `after ${describe(cause)}` : "without that room"}`, { cause, socket }];
      }
    }
  },

  /** A connection takes no token with an earlier `iat` than that of its CONNECT. */
  *outdated({ changes }) {
    const renewals = changes.filter(({ name, confirmed }) => name === "renew" && confirmed < Infinity);
    for (const call of renewals) {
      if (call.connection.token.iat > call.token.iat) yield [call.tab, `got an older token by ${describe(call)}`, { call }];
    }
  },

  *unrecovered(story) {
    for (const tab of story.tabs.filter(({ canRecover }) => canRecover)) {
      for (const { at, previous, isRecovered } of tab.connections) {
        if (isRecovered || !(previous?.socket.settled < previous?.ended)) continue;
        // A client does not notice that its node is paused or cut off, so its absence may have begun with that.
        const left = Math.min(previous.ended, troublesAround(story, previous.ended, at).find(({ part }) => part === "node")?.at ?? Infinity);
        const tokens = tab.tokens.filter((token) => previous.at <= token.at && token.at <= at);
        const hasLess = tokens.some(({ rooms }, number) => tokens[number - 1]?.rooms.some((room) => !rooms.includes(room)));
        const orders = story.changes.filter((call) => call.user === tab.user && call.at < at && call.over > previous.dialled);
        const isEnded = orders.some((call) => revokes(call, tab) || call.name === "reconnect");
        if (at - left + NOTICE < MAX_AGE && !hasLess && !isEnded) yield [tab.name, `has a new socket, and was offline only from ${time(left)} to ${time(at)}`];
      }
    }
  },

  /** While the nodes and the backend work, each event on a lasting connection gets its ack, also across a seamless handover. */
  *unanswered(story, { handover }) {
    for (const call of story.calls) {
      // The ack of a stream follows a wait, so it ends with its worker.
      const parts = ["node", "backend", ...(handover === "reconnect" || call.name === "stream" ? ["worker"] : [])];
      const { connection, at, over } = call;
      const isDue = call.answered === Infinity && call.name !== "renew" && connection?.ended > over && connection.socket.settled < at;
      if (isDue && !parts.some((part) => hasTrouble(story, part, at, over))) yield [call.tab, `has no ack for ${describe(call)}`, { call }];
    }
  },

  /** Push gives no final error. The application's pages work as long as its processes do, but get 503 without a link or a quorum. */
  *refused(story) {
    for (const call of story.calls.filter(({ tab, result }) => !tab && result?.error)) {
      const parts = /^503\b/.test(call.result.error) ? ["worker", "node"] : ["worker"];
      const isExcused = call.name === "page" && parts.some((part) => hasTrouble(story, part, call.at, call.answered));
      if (!isExcused) yield [call.port ?? "push", `has answered ${describe(call)} with ${JSON.stringify(call.result.error)}`, { call }];
    }
  },

  /** The pages of a list have no socket twice. While the nodes work, they have each socket whose connection outlasts the step. */
  *unlisted(story) {
    for (const { began, at, ids } of story.listings) {
      if (new Set(ids).size < ids.length) yield ["push", `has listed a socket twice at ${time(at)}`];
      const [since, calm] = [began - NOTICE, story.steps.find(({ whole }) => whole > at)?.calm];
      if (hasTrouble(story, "node", since, at)) continue;
      for (const { socket, at: connected, ended } of story.tabs.flatMap(({ connections }) => connections)) {
        const isDue = Math.max(connected, socket.settled) < since && ended > calm;
        if (isDue && !ids.includes(socket.id)) yield [socket.tab.name, `is missing from the list at ${time(at)}`];
      }
    }
  },

  *webhook({ views }) {
    const { errors = [], resets } = views.get("webhook") ?? {};
    for (const error of errors) yield ["webhook", error];
    if (resets > 1) yield ["webhook", `got ${resets} resets`];
  },

  ...DEVICE_RULES,
  ...PUBLISH_RULES,
  ...STREAM_RULES,
  ...TICK_RULES,
  ...DATA_RULES,
  ...WEBHOOK_RULES,
};

/** What must end after `whole`. Then the step is `calm`. @type {Rules} */
export const AFTER_WHOLE = {
  *offline(story) {
    for (const tab of openTabs(story)) if (!isConnected(tab)) yield [tab.name, `is not connected (${tab.refusal ?? tab.connections.at(-1)?.reason})`, { tab }];
  },

  *online({ tabs }) {
    for (const tab of tabs) if (tab.loggedOut && !tab.closed && isConnected(tab)) yield [tab.name, "is still connected after its logout"];
  },

  *unheard(story) {
    const { whole, calm } = story.steps.at(-1);
    const echoes = story.calls.filter(({ name, at, confirmed }) => name === "echo" && at > (calm < Infinity ? calm : whole) && confirmed < Infinity);
    for (const tab of openTabs(story).filter(isConnected)) {
      if (!echoes.some(({ connection }) => connection === tab.connections.at(-1))) yield [tab.name, "is connected, but gets no ack", { tab }];
    }
  },

  *pending({ calls, steps }) {
    for (const call of calls) if (!call.tab && !call.result && call.at < steps.at(-1).whole) yield [call.port ?? "push", `does not answer ${describe(call)}`];
  },
};

/** What must end after `calm`. @type {Rules} */
export const AFTER_CALM = {
  ...AFTER_WHOLE,
  // The log line that explains a wrong order can come later.
  ...LIST_RULES,

  /** Quiet users stay quiet until the last step. */
  *deaf(story) {
    const { calm, isLast } = story.steps.at(-1);
    for (const tab of openTabs(story).filter(isConnected)) {
      const socket = tab.sockets.at(-1);
      if (socket.settled === Infinity) yield [tab.name, "is connected, but not in its user's room", { tab }];
      if (tab.team === "quiet" && !isLast) continue;
      const heard = socket.received.map(({ note }) => story.notes.get(note)[0]).filter(({ at }) => at > calm);
      const decider = roomsOf(story, socket);
      const rooms = [...socket.rooms, ...tab.wanted.keys(), ...(tab.tokens.at(-1)?.rooms ?? []), ...story.changes.flatMap(({ room }) => room ?? [])];
      for (const room of new Set(rooms)) {
        const isDue = !room.startsWith("presence:") && (tab.wanted.get(room) ?? decider(room, Infinity, Infinity)?.isIn);
        if (isDue && !heard.some((call) => call.room === room)) yield [tab.name, `is connected, but gets no note to ${room}`, { tab, room }];
      }
    }
  },

  /** Direct emits and `drain` work again for each busy tab, wherever its socket and its worker have gone. */
  *stalled(story, setup) {
    for (const tab of hasWorkers(setup) ? openTabs(story).filter(isConnected) : []) {
      if (tab.team !== "quiet" && !hasWholeStream(tab, story.steps.at(-1).calm)) yield [tab.name, "is connected, but gets no whole stream", { tab }];
    }
  },

  /** One worker has all tabs of a key. With `single`, it also makes the pages of all ports. */
  *misplaced(story, { placement, workers }) {
    if (!placement) return;
    const answers = story.calls.filter(({ at, result }) => at > story.steps.at(-1).calm && result?.worker);
    const workerOf = (who) => answers.findLast(({ tab, port }) => (tab ?? port) === who)?.result.worker;
    const tabs = openTabs(story);
    for (const { name, team } of tabs) {
      const found = new Set(tabs.filter((tab) => placement !== "query:team" || tab.team === team).flatMap((tab) => workerOf(tab.name) ?? []));
      if (found.size > 1) yield [name, `has a key that ${[...found].join(" and ")} serve`];
    }
    for (let number = 1; placement === "single" && number <= workers; number += 1) {
      const [maker, active] = [workerOf(`w${number}`), answers.findLast(({ tab }) => tab)?.result.worker];
      if (!maker || maker !== active) yield [`w${number}`, `has the page of ${maker ?? "nobody"}, but ${active} is active`];
    }
  },

  /** The backend, the nodes and the watchers have the tabs' own record. Only the last step waits for users who linger. */
  *presence(story, { presence, nodes }) {
    if (!presence) return;
    const { calm, isLast } = story.steps.at(-1);
    const roomsOfTab = ({ wanted }, prefix) => [...wanted.keys()].filter((room) => wanted.get(room) && room.startsWith(prefix));
    const record = openTabs(story).flatMap((tab) => [`user:${tab.user}`, ...roomsOfTab(tab, "doc:")].map((room) => `${room} ${tab.user}`));
    const hasLostSocket = ({ closed, connections }) => closed > calm - LINGER || connections.some((one) => one.previous && !one.isRecovered && one.at > calm - LINGER);
    const lingering = isLast ? [] : ["visitor", ...story.tabs.filter(hasLostSocket).map(({ user }) => user)];
    function* compare(who, members, expected) {
      if (!members) return yield [who, "has no list of members"];
      for (const member of new Set(expected)) if (!members.includes(member)) yield [who, `lacks the member ${member}`];
      for (const member of members) if (!expected.includes(member) && !lingering.includes(member.split(" ")[1])) yield [who, `still has the member ${member}`];
    }
    for (const view of ["webhook", ...Array.from({ length: nodes }, (_, at) => `n${at + 1}`)]) {
      yield* compare(view, story.views.get(view)?.at > calm && story.views.get(view).members, record);
    }
    for (const tab of openTabs(story)) {
      for (const room of roomsOfTab(tab, "presence:").map((watched) => watched.slice("presence:".length))) {
        yield* compare(tab.name, tab.lists.get(room)?.map((user) => `${room} ${user}`), record.filter((member) => member.startsWith(`${room} `)));
      }
    }
  },
};

/** @param {Rules} rules @param {Story} story @param {Setup} setup @returns {Finding[]} */
export const check = (rules, story, setup) =>
  Object.entries(rules).flatMap(([rule, find]) => [...find(story, setup)].map(([who, text, details]) => ({ rule, who, text, ...details })));
