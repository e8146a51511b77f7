// Compares the record of an overload row with the yardsticks. No I/O and no clock.

import { hasWorkers } from "./rows.mjs";

/**
 * @typedef {object} Record
 * @property {import("./rows.mjs").Choices} choices
 * @property {boolean} [isOfficial]
 * @property {import("./crowd.mjs").Job[]} jobs
 * @property {{server: string, process: string, cause: string, at: number, over: number}[]} disruptions
 * @property {{at: number, status?: object, term?: number}[]} looks only rows with long election timeouts note raft's term
 * @property {{[process: string]: {growth: number}}} memory in MiB
 * @property {number} began
 * @property {number} loadEnded
 * @property {number} [bestRate] the events that one process finishes in a second, at its best load
 * @property {object[]} [alerts] the labels of those that have fired in time
 */

export const WORKER_TIMEOUT = 20_000;

/** When an event has waited this long for the end of its handler, the time for a warning begins. */
const LONG_WAIT = 5000;
const WARNING_TIME = 15_000;

/** For a reconnect, the move of a placement key, or the next ping. */
const PAUSE = 5000;

/** The looks are 2 s apart. After a longer gap, the whole machine may have stood still for an election timeout. */
const STALL = 3500;

/** The growth that the queues of docs/reference/limits.md allow under these loads, in MiB. */
const MEMORY = { webhook: 256, rust: 128, other: 48 };

/** These warnings count for `degraded`. */
const DEGRADING = /is overloaded: its messages|wait for their worker|backend cannot keep up/;

const loadOf = ({ jobs, began }) => jobs.filter(({ ms, sent }) => ms > 0 && sent >= began);
const closesOf = ({ jobs, began }) =>
  jobs.flatMap(({ isLogin, connections }) => (isLogin ? connections : [])).filter(({ closed }) => closed >= began);
const lostOf = ({ jobs, began }) => jobs.filter(({ sent, acked }) => sent >= began && !acked);
const seconds = (ms) => `${(ms / 1000).toFixed(1)} s`;

/** A thread that sleeps counts as waiting, whatever the sleep stands for. */
const waits = ({ work, handlers }) => work === "waits" || handlers === "threads";

/** The times at which each process has ended these runs, in order. */
function endsByProcess(runs) {
  const ends = {};
  for (const { process, ended } of runs) if (ended) (ends[process] ??= []).push(ended);
  return Object.values(ends).map((times) => times.sort((a, b) => a - b));
}

/** The events that one process finishes in a second. */
export function rateOf(runs) {
  const sum = (read) => endsByProcess(runs).reduce((total, ends) => total + read(ends), 0);
  return (1000 * sum((ends) => ends.length - 1)) / sum((ends) => ends.at(-1) - ends[0]);
}

/** Whether the manual lets the end of a process close this connection. @param {Record} record */
function mayClose({ server, processes, connected, closed }, { disruptions, choices }) {
  return disruptions.some((it) => {
    if (!(it.at <= closed)) return false;
    if (it.server === server) return closed < it.over + PAUSE;
    if (choices.middle === "restart") return false;
    // Nobody knows the worker of a login that has not begun.
    if (processes.size === 0) return closed < it.over + PAUSE;
    const isCut = it.cause === "SIGTERM" && waits(choices);
    return processes.has(it.process) && (choices.handover === "reconnect" || !connected || isCut);
  });
}

/** Effects after a wait are lost with a killed worker. */
const diedWaiting = ({ runs }, { disruptions, choices }) =>
  waits(choices) && disruptions.some(({ process, cause }) => cause === "SIGKILL" && process === runs.at(-1)?.process);

/** Whether the job may still get its ack. @param {Record} record */
export const isOpen = (job, record) =>
  !job.acked && (job.isLogin || !(job.error || job.connections[0]?.closed || diedWaiting(job, record)));

/** What the middle of the row does not explain. @param {Record} record */
function harmOf(record) {
  const hasEnded = ({ process }) => record.disruptions.some((it) => it.process === process);
  const explainedCloses = ({ connections }) => connections.filter((it) => mayClose(it, record)).length;
  const mayRun = (job) => 1 + job.runs.slice(0, -1).filter(hasEnded).length + (job.isLogin ? explainedCloses(job) : 0);
  return {
    closes: closesOf(record).filter((connection) => !mayClose(connection, record)),
    lost: lostOf(record).filter((job) => job.isLogin || !(explainedCloses(job) || diedWaiting(job, record))),
    repeated: loadOf(record).filter((job) => job.runs.length > mayRun(job)),
  };
}

/** The rate while a process has a backlog, up to the middle. @param {Record} record */
function overloadedRate(record) {
  const end = record.disruptions[0]?.at ?? Infinity;
  return rateOf(
    loadOf(record).flatMap(({ sent, runs }) => runs.filter(({ ended }) => sent + 2000 < ended && ended < end)),
  );
}

const catchUpOf = (record) => Math.max(0, ...loadOf(record).map(({ acked = 0 }) => acked - record.loadEnded));

/** The time after the load in which some process had work, if each handler is as fast as at the best load. */
function workAfterLoad(record) {
  const ends = endsByProcess(loadOf(record).flatMap(({ runs }) => runs));
  const limits = [
    record.loadEnded,
    ...record.disruptions.map(({ over }) => Math.max(over, record.loadEnded)),
    Infinity,
  ];
  const busiest = (from, to) => Math.max(...ends.map((times) => times.filter((at) => from < at && at <= to).length));
  return (1000 * limits.slice(1).reduce((sum, to, at) => sum + busiest(limits[at], to), 0)) / record.bestRate;
}

/** The time by which a warning is due, if events keep waiting until then. @param {Record} record */
export function warningDeadline(record) {
  const load = loadOf(record);
  const hasLongWait = ({ at }) => load.some(({ sent, runs }) => sent + LONG_WAIT <= at && at < runs[0]?.ended);
  const lasts = (from) => record.looks.filter(({ at }) => from <= at && at <= from + WARNING_TIME).every(hasLongWait);
  const first = record.looks.find(({ at }) => at + WARNING_TIME < record.looks.at(-1).at && lasts(at));
  return first && first.at + WARNING_TIME;
}

/** The workers, or else the nodes, whose events were late. @param {Record} record */
function culpritsOf(record) {
  const namesOf = ({ sent, runs, connections }) =>
    runs
      .filter(({ ended = Infinity }) => ended > sent + 2000)
      .map(({ process }) => (hasWorkers(record.choices) ? process : connections[0].server));
  return new Set(loadOf(record).flatMap(namesOf));
}

/**
 * The status reports a crash for ten minutes, whatever the load is. This leaves out those reports.
 * @param {string[] | undefined} warnings
 * @param {Pick<Record, "disruptions">} record
 */
export function withoutCrashReports(warnings, { disruptions }) {
  const killed = disruptions.filter(({ cause }) => cause === "SIGKILL" || cause === "hang");
  return warnings?.filter((text) => !killed.some(({ process }) => text.startsWith(`the worker "${process}" crashed`)));
}

const namedIn = ({ status }, record) =>
  withoutCrashReports(status?.warnings, record)
    ?.join(" ")
    .match(hasWorkers(record.choices) ? /\bw\d+-\d+\b/g : /\bn\d\b/g) ?? [];

/** @typedef {{[name: string]: (ours: Record, official?: Record) => Iterable<string>}} Rules */

/** These rules also hold on a starved machine. @type {Rules} */
export const COUNTED = {
  *closes(ours, official) {
    const { closes } = harmOf(ours);
    if (closes.length > (official ? harmOf(official).closes.length : 0))
      yield `${closes.length} connections were closed: ${[...new Set(closes.map(({ reason }) => reason))].join(", ")}`;
  },

  *acks(ours, official) {
    const { lost } = harmOf(ours);
    if (lost.length > (official ? harmOf(official).lost.length : 0))
      yield `${lost.length} events have no ack, such as the job ${lost[0].id}`;
  },

  *repeats(ours) {
    const { repeated } = harmOf(ours);
    if (repeated.length > 0) yield `${repeated.length} events ran again, such as the job ${repeated[0].id}`;
  },

  *elections({ looks, choices }) {
    if (choices.middle === "restart") return;
    const terms = looks.filter(({ term }) => term !== undefined);
    const changed = terms.findIndex(({ term }) => term > terms[0].term);
    const hasStalled = terms.slice(1, changed + 1).some(({ at }, before) => at - terms[before].at > STALL);
    if (changed > 0 && !hasStalled) yield "the overload has caused an election";
  },

  /** The application itself holds the events of handlers that wait, also on the official server. */
  *memory({ memory, choices }, official) {
    const bound = MEMORY[choices.handlers] ?? MEMORY.other;
    const own = Math.max(0, ...Object.values(official?.memory ?? {}).map(({ growth }) => growth));
    for (const [name, { growth }] of Object.entries(memory)) {
      if (growth > bound + (name.startsWith("w") && waits(choices) ? own : 0))
        yield `${name} has grown by ${growth.toFixed(0)} MiB`;
    }
  },

  *warnings(ours) {
    const culprits = culpritsOf(ours);
    const named = new Set(ours.looks.flatMap((look) => namedIn(look, ours)));
    for (const name of named) if (!culprits.has(name)) yield `the status blames ${name}`;
    if (!warningDeadline(ours)) return;
    if (named.size === 0) yield "the status names nobody";
    if (!ours.alerts.some(({ alertname }) => /Overload|Backlog|Wait/.test(alertname)))
      yield "no alert has fired in time";
  },
};

/** @type {Rules} */
export const TIMED = {
  *earlyWarning(ours) {
    const late = ours.looks.find((look) => namedIn(look, ours).length > 0)?.at - warningDeadline(ours);
    if (late > 0) yield `the status warns ${seconds(late)} too late`;
  },

  *verdict({ looks, disruptions }) {
    const early = looks.filter(({ at }) => !(at + PAUSE > disruptions[0]?.at));
    const statuses = early.flatMap(({ status }) => status ?? []);
    if (2 * statuses.length < Math.max(early.length, 1))
      yield `only ${statuses.length} of ${early.length} looks have a status, because the test's own process was blocked`;
    const isWrong = ({ problems, degraded, warnings }) =>
      problems?.length !== 0 || (degraded && !DEGRADING.test(warnings));
    const wrong = statuses.find(isWrong);
    if (wrong)
      yield `the overload has changed the verdict: ${wrong.problems?.concat(wrong.warnings).join("; ") ?? "no response"}`;
  },

  *rate(ours) {
    const share = overloadedRate(ours) / ours.bestRate;
    if (!(share >= 0.9)) yield `the handlers have reached ${(100 * share).toFixed(0)} % of their best rate`;
  },

  /** An official server that loses its backlog is done sooner. The work that we keep then sets the time. */
  *catchUp(ours, official) {
    const isEqualWork = official && ours.disruptions.length === 0 && closesOf(official).length === 0;
    const ownWork = isEqualWork ? 0 : workAfterLoad(ours);
    const pauses = ours.disruptions.reduce((sum, { cause }) => sum + (cause === "hang" ? WORKER_TIMEOUT : PAUSE), 0);
    const limit = 1.2 * Math.max(official ? catchUpOf(official) : 0, ownWork) + pauses;
    if (catchUpOf(ours) > limit)
      yield `the last ack came ${seconds(catchUpOf(ours))} after the load, and was due after ${seconds(limit)}`;
  },

  /** The official server's clients learn of a kill at once, and keep their further events for the next connection. */
  *lateCloses({ jobs, disruptions }) {
    for (const { process, over } of disruptions) {
      const isLost = ({ sent, acked, connections: [it] }) =>
        !acked && sent > over + PAUSE && it?.closed && [...it.processes].at(-1) === process;
      const count = jobs.filter(isLost).length;
      if (count > 0) yield `clients of ${process} have lost ${count} events that they sent long after its end`;
    }
  },

  *hang({ disruptions }) {
    for (const { cause, at, over } of disruptions) {
      if (cause === "hang" && over - at > WORKER_TIMEOUT + PAUSE)
        yield `a hung worker was kept for ${seconds(over - at)}`;
    }
  },
};

/** @param {Record} record */
export function summaryOf(record) {
  const warned = record.looks.find((look) => namedIn(look, record).length > 0);
  const growth = Math.max(...Object.values(record.memory).map(({ growth }) => growth));
  return [
    `${loadOf(record).length} events, ${lostOf(record).length} without an ack, ${closesOf(record).length} closes`,
    `${overloadedRate(record).toFixed(1)}${record.bestRate ? ` of ${record.bestRate.toFixed(1)}` : ""} a second`,
    `caught up in ${seconds(catchUpOf(record))}`,
    `${growth.toFixed(0)} MiB more`,
    ...(warned ? [`warned after ${seconds(warned.at - record.began)}`] : []),
  ].join(", ");
}
