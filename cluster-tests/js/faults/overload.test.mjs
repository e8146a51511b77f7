// Each yardstick of the overload rows, with a record that misses it. This needs no cluster.

import assert from "node:assert/strict";
import { test } from "node:test";
import { COUNTED, TIMED } from "./overload/checks.mjs";
import { KNOWN_FAILURES, sortFindings } from "./overload/known.mjs";
import { OVERLOAD_ROWS } from "./overload/rows.mjs";

/** One client sends 30 events, and a worker needs `ms` for each. */
function recordOf(ms = 1000) {
  const connections = [{ server: "n1", processes: new Set(["w1-1"]), connected: -1 }];
  const events = Array.from({ length: 30 }, (_, id) => {
    const run = { process: "w1-1", began: id * ms, ended: (id + 1) * ms };
    return { id, ms, sent: 0, connections, runs: [run], acked: run.ended };
  });
  return {
    choices: { handlers: "node", work: "computes", handover: "seamless" },
    jobs: [...events, { isLogin: true, ms: 0, sent: -1, acked: -1, connections, runs: [] }],
    looks: events.map(({ acked }) => ({ at: acked, term: 1, status: { problems: [], warnings: ["w1-1 is behind"] } })),
    alerts: [{ alertname: "FlotillaWorkerOverloaded" }],
    memory: { "n1-1": { growth: 5 } },
    disruptions: [],
    began: 0,
    loadEnded: 0,
    bestRate: 1,
  };
}

const close = ({ jobs }) => (jobs[0].connections[0].closed = 29_000);
const lose = ({ jobs }) => delete jobs[29].acked;
const repeat = ({ jobs }) => jobs[0].runs.push({ process: "w2-1", began: 1 });
const reconnect = ({ choices }) => (choices.handover = "reconnect");
const end = (process, cause, over) => (record) => record.disruptions.push({ process, cause, at: 9000, over });
const kill = (process) => end(process, "SIGKILL", 9000);
const silence = (count) => (record) => record.looks.slice(0, count).forEach(({ status }) => status.warnings.pop());
const reportCrash = ({ looks }) => looks[9].status.warnings.push('the worker "w2-1" crashed or lost its connection');
const elect = ({ looks }) => (looks[20].term = 2);
const block = (count) => (record) => record.looks.slice(-count).forEach((look) => delete look.status);

const CASES = [
  ["a backlog alone", [], []],
  ["a close", [close], ["closes"]],
  ["a close at a seamless handover", [kill("w1-1"), close], ["closes"]],
  ["a close at the kill of another worker", [reconnect, kill("w2-1"), close], ["closes"]],
  ["the losses of a killed worker", [reconnect, kill("w1-1"), close, lose, repeat], []],
  [
    "a loss long after a kill",
    [reconnect, kill("w1-1"), close, lose, ({ jobs }) => (jobs[29].sent = 20_000)],
    ["lateCloses"],
  ],
  ["a lost ack", [lose], ["acks"]],
  ["a repeated event", [kill("w2-1"), repeat], ["repeats"]],
  ["a node that grows", [({ memory }) => (memory["n1-1"].growth = 80)], ["memory"]],
  ["a silent status", [silence(30)], ["warnings"]],
  ["a late warning", [silence(22)], ["earlyWarning"]],
  ["a warning of an idle worker", [({ looks }) => looks[9].status.warnings.push("w2-1")], ["warnings"]],
  ["the crash report of a killed worker", [kill("w2-1"), reportCrash], []],
  ["the crash report of a worker that nobody has killed", [reportCrash], ["warnings"]],
  ["a missing alert", [({ alerts }) => alerts.pop()], ["warnings"]],
  ["a new warning that degrades", [({ looks }) => (looks[9].status.degraded = true)], ["verdict"]],
  ["a few looks without a status", [block(15)], []],
  ["too many looks without a status", [block(16)], ["verdict"]],
  ["an election", [elect], ["elections"]],
  ["an election after a stall of the machine", [elect, ({ looks }) => looks.splice(15, 4)], []],
  ["slower handlers", [(record) => Object.assign(record, recordOf(1300))], ["rate", "catchUp"]],
  ["a hung worker that is kept", [end("w2-1", "hang", 39_000)], ["hang"]],
];

for (const [name, changes, expected] of CASES) {
  test(`the overload rows ${expected.length > 0 ? "notice" : "allow"} ${name}`, () => {
    const ours = recordOf();
    for (const change of changes) change(ours);
    const broken = Object.entries({ ...COUNTED, ...TIMED }).filter(
      ([, rule]) => [...rule(ours, recordOf())].length > 0,
    );
    assert.deepEqual(
      broken.map(([rule]) => rule),
      expected,
    );
  });
}

test("a known failure covers only its own finding, in its own row of the table", () => {
  for (const { row } of KNOWN_FAILURES) assert.ok(OVERLOAD_ROWS.map(({ name }) => name).includes(row), row);
  const findings = ["w1-1 has grown by 60 MiB", "w1-1 has grown by 160 MiB", "n1-1 has grown by 60 MiB"];
  const { failures, known } = sortFindings("overload/node-waits-flood-kill-seamless-placed", findings);
  assert.deepEqual(failures, findings.slice(1));
  assert.match(known.join(), /^known failure: w1-1 has grown by 60 MiB, because/);
  assert.deepEqual(sortFindings(OVERLOAD_ROWS[0].name, findings).failures, findings);
});
