// The rules for the application's shared list of users. `connection` marks a socket as online, and `disconnect` as
// offline. No I/O and no clock.

import { LINGER, troublesAround } from "./history.mjs";
import { hasWorkers } from "./setups.mjs";

/** A log line can come this long before or after the handlers that it explains. */
const LOG_DISTANCE = 15_000;

/** A node does not repeat the warning of an expired wait in this time. */
const WARNING_PAUSE = 60_000;

const isStop = ({ cause }) => cause === "SIGTERM" || cause === "SIGKILL";

/** Pairs the marks. An entry is one socket in one process. `began` and `ended` are marks, with their `place` in the list. */
function entriesOf({ marks }) {
  const entries = [];
  for (const [place, mark] of marks.entries()) {
    const { socket, process } = mark;
    if (mark.state === "online") entries.push({ socket, process, began: { ...mark, place } });
    if (mark.state !== "offline") continue;
    const entry = entries.find((it) => it.socket === socket && it.process === process && !it.ended);
    if (entry) entry.ended = { ...mark, place };
  }
  return entries;
}

/** Whether `old` has ended after `next` began, without a seamless handover, a lost worker or an expired wait. */
function isOvertaken(story, { handover }, old, next) {
  if (!(old.ended?.place > next.began.place) || old.ended.reason === "handover") return false;
  const from = next.began.at - LOG_DISTANCE;
  const to = old.ended.at + LOG_DISTANCE;
  const isSeamless = handover === "seamless";
  const explains = ({ at, cause, process = old.process }) =>
    at < to && at > from - (cause === "expired wait" ? WARNING_PAUSE : 0) && (isSeamless || process === old.process);
  if (story.exceptions.some(explains)) return false;
  const troubles = troublesAround(story, next.began.at, old.ended.at);
  const stops = troubles.filter((trouble) => trouble.part === "worker" && isStop(trouble));
  if (isSeamless) return stops.length === 0;
  // A worker that stops does not log the loss of its link.
  return !(stops.some(({ name }) => name === old.process) && troubles.some(({ part }) => part === "node"));
}

/** A killed worker runs no `disconnect` handlers. Nor does a stopped one, for a handover or an unfinished login. */
function isAbandoned({ steps }, { handover }, { process, began }) {
  return steps.some(({ at, troubles }) => {
    const stop = troubles.find((trouble) => trouble.name === process && isStop(trouble));
    return stop && (stop.cause === "SIGKILL" || handover === "seamless" || began.at > at);
  });
}

/** @type {import("./checks.mjs").Rules} */
export const LIST_RULES = {
  /** For one socket id, `connection` and `disconnect` alternate. Otherwise a connected user counts as offline. */
  *inverted(story, setup) {
    const entries = hasWorkers(setup) ? entriesOf(story) : [];
    for (const [at, old] of entries.entries()) {
      const next = entries.slice(at + 1).find(({ socket }) => socket === old.socket);
      if (next && isOvertaken(story, setup, old, next))
        yield [old.process, `has ended the socket ${old.socket} after its recovery in ${next.process}`];
    }
  },

  /** The sockets of a killed node end before their users get new ones. A node that starts meanwhile sees no outage. */
  *duplicated(story, setup) {
    const entries = hasWorkers(setup) ? entriesOf(story) : [];
    for (const { at, previous, socket, node } of story.returns) {
      if (troublesAround(story, at, at).some((it) => isStop(it) && it.name.startsWith(`${node}-`))) continue;
      const old = entries.find((entry) => entry.socket === previous);
      const next = entries.find((entry) => entry.socket === socket);
      if (old && next && isOvertaken(story, setup, old, next))
        yield [old.process, `has ended the socket ${previous} of a killed node after its user got ${socket}`];
    }
  },

  /** The list has the sockets of the connected tabs, and no earlier ones. */
  *miscounted(story, setup) {
    if (!hasWorkers(setup)) return;
    const online = entriesOf(story).filter((entry) => !entry.ended);
    for (const { name, sockets, connections, transports } of story.tabs) {
      // A node cannot see at once that a polling client has gone.
      const delay = transports?.includes("polling") ? LINGER : 0;
      for (const { id } of sockets) {
        const { ended } = connections.findLast(({ socket }) => socket.id === id);
        const entries = online.filter(({ socket }) => socket === id);
        if (ended === Infinity && entries.length === 0) yield [name, `is connected, but the list lacks ${id}`];
        const stale = entries.find((entry) => !isAbandoned(story, setup, entry));
        if (stale && ended + delay < story.steps.at(-1).calm) yield [name, `has left ${id} in ${stale.process}`];
      }
    }
  },
};
