// The rules for the metrics of events and for the ended sockets of `explain`, from docs/reference/metrics.md. No I/O and no clock.

import { hasWorkers } from "./setups.mjs";

/** @import { Story } from "./history.mjs" */
/** @import { Counts, Reading } from "./monitor.mjs" */

/** The troubles of a deployment. The others can cost a worker its link. */
const PLANNED = /SIGTERM|leader changed|no leader/;

/** @type {(reading: Reading, field: keyof Counts) => number} */
const sum = ({ counts }, field) => Object.values(counts).reduce((total, node) => total + node[field], 0);

/** @type {(story: Story) => Reading | undefined} the last reading of the step before the present one */
const readingBefore = ({ readings, steps }) => readings.findLast(({ at }) => at < steps.at(-1).at);

/** The growth of a counter in the present step. A restarted node has begun at 0. */
function growth(/** @type {Story} */ story, /** @type {keyof Counts} */ field) {
  const before = readingBefore(story)?.counts;
  const nodes = Object.entries(story.readings.at(-1).counts);
  return nodes.reduce((total, [name, counts]) => total + counts[field] - (before?.[name]?.[field] ?? 0), 0);
}

/**
 * Whether the last reading has all that has happened after `since`: no node has restarted.
 * @param {Story} story
 * @param {number} since
 */
function isComplete({ readings }, since) {
  const names = Object.keys(readings.at(-1).counts);
  const before = readings.findLast(({ at }) => at <= since) ?? readings[0];
  return names.every((name) => name in before.counts);
}

/**
 * What must end after `calm` and a reading. The round reads again while there is a finding.
 * @type {import("./checks.mjs").Rules}
 */
export const MONITORING_RULES = {
  /** An event counts at one node, and only once, whichever workers get it. */
  *overcounted({ readings, calls, probes }) {
    const last = readings.at(-1);
    // This includes the processes that have ended.
    const counts = Object.assign({}, ...readings.map((reading) => reading.counts));
    const counted = sum({ counts }, "events");
    const sent = calls.filter(({ tab, name }) => tab && name !== "renew").length + probes.length;
    if (counted > sent) yield ["the nodes", `have counted ${counted} events, but clients have sent ${sent}`];
    for (const [name, { events, acks, awaited }] of Object.entries(last.counts)) {
      if (acks + awaited > events) yield [name, `has ${acks} acks and awaits ${awaited}, for ${events} events`];
    }
  },

  /** Each event that the application has confirmed counts, and so does its ack. */
  *uncounted(story) {
    const since = readingBefore(story)?.at ?? -Infinity;
    if (!isComplete(story, since)) return;
    const { began } = story.readings.at(-1);
    const isDue = ({ tab, name, at, confirmed }) => tab && name !== "renew" && at > since && confirmed < began;
    const due = story.calls.filter(isDue).length;
    for (const field of ["events", "acks"]) {
      const counted = growth(story, field);
      if (counted < due) yield ["the nodes", `have counted ${counted} ${field}, but clients have got ${due} acks`];
    }
  },

  /** Only connected clients await an ack. Only the last step waits for the end of half-open connections. */
  *awaiting({ readings, calls, steps }) {
    if (!steps.at(-1).isLast) return;
    const last = readings.at(-1);
    const isOpen = ({ at, answered, connection }) => at < last.at && Math.min(answered, connection?.ended) > last.began;
    const awaited = sum(last, "awaited");
    const open = calls.filter(isOpen).length;
    if (awaited > open) yield ["the nodes", `await ${awaited} acks, but connected clients await ${open}`];
  },

  /** The workers' handlers never throw. A lost worker or a cut connection is no failure of a handler. */
  *falseFailure({ readings }, setup) {
    for (const [name, { failures }] of hasWorkers(setup) ? Object.entries(readings.at(-1).counts) : []) {
      if (failures > 0) yield [name, `has counted ${failures} failed handlers`];
    }
  },

  /** A planned stop of a worker or a node counts no lost worker. A kill counts one, while the nodes work. */
  *lostWorkers(story) {
    const { at, troubles } = story.steps.at(-1);
    const relevant = troubles.filter(({ part }) => part === "node" || part === "worker");
    const lost = growth(story, "lostWorkers");
    if (relevant.every(({ cause }) => PLANNED.test(cause))) {
      if (lost > 0) yield ["the nodes", `have counted ${lost} lost workers, but all stops were planned`];
    } else if (relevant.every(({ part, cause }) => part === "worker" && cause === "SIGKILL")) {
      if (lost > relevant.length || (lost === 0 && isComplete(story, at)))
        yield ["the nodes", `have counted ${lost} lost workers for ${relevant.length} kills`];
    }
  },

  /** `explain` has the end of a socket with its reason, unless the cluster has yet to notice that end. */
  *untraced(story) {
    const { began, traces } = story.readings.at(-1);
    for (const { socket, dialled, ended } of story.tabs.flatMap(({ connections }) => connections)) {
      const trace = traces[socket.id];
      if (!trace || ended > began) continue;
      const isUnknown = trace.reasons.length === 0 && !trace.isListed && isComplete(story, dialled);
      if (isUnknown) yield [socket.tab.name, `has ended ${socket.id}, which explain does not know`];
      if (trace.reasons.includes(null)) yield [socket.tab.name, `has ended ${socket.id}, and explain has no reason`];
    }
  },

  /** A socket has no end while its first connection still gets acks. */
  *endedEarly({ readings, calls }) {
    for (const { at, traces } of readings) {
      const isAlive = (call) => call.at > at && call.connection?.ended > call.confirmed && !call.connection.isRecovered;
      for (const { id, tab } of new Set(calls.filter(isAlive).map(({ connection }) => connection.socket))) {
        const reasons = traces[id]?.reasons ?? [];
        if (reasons.length > 0) yield [tab.name, `has got an ack on ${id}, after explain had its end (${reasons})`];
      }
    }
  },
};
