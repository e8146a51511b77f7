// Runs rows of the fault table side by side. `ROWS` is a regular expression for their names, or `release`.

import assert from "node:assert/strict";
import { fork } from "node:child_process";
import { once } from "node:events";
import { availableParallelism } from "node:os";
import { test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { NEWEST_RELEASE, RELEASES, hasSources, releasedProgram } from "../../../workers/test/lib/releases.mjs";
import { COMBINATIONS, OVERLOAD_ROWS } from "./overload/rows.mjs";
import { ROWS, rowsOfRelease } from "./rows.mjs";

const TABLE = [...OVERLOAD_ROWS, ...ROWS];
const PATTERN = process.env.ROWS || "^known/";
const LANES = Number(process.env.LANES || 3 * availableParallelism());

/** Starting a row takes most of its CPU time, so the lanes start one after another. */
const STAGGER = 3000;

/** A flood keeps a core busy for seconds. Beside many other rows, its clients would even miss their pings. */
const FLOOD_LANES = Math.min(LANES, availableParallelism());
const isFlood = ({ name }) => name.includes("-flood-");

function selectedRows() {
  if (PATTERN === "release") return [...OVERLOAD_ROWS, ...rowsOfRelease(Object.keys(RELEASES).length)];
  return [
    ...TABLE.filter(({ name }) => new RegExp(PATTERN).test(name)),
    ...COMBINATIONS.filter(({ name }) => PATTERN.split("|").includes(name)),
  ];
}

/** One process, which is replaced after a failed row. */
class Lane {
  #child;

  /** Resolves to the summary of the row. */
  async run(row) {
    if (!this.#child) {
      this.#child = fork(new URL("lane.mjs", import.meta.url), { execArgv: [], serialization: "advanced" });
      this.ended = once(this.#child, "exit").then(([code, signal]) => [
        { failure: `the row's process has ended with ${code ?? signal}` },
      ]);
    }
    this.#child.send(row);
    const [{ summary, failure }] = await Promise.race([once(this.#child, "message"), this.ended]);
    if (!failure) return summary;
    await this.stop();
    throw Object.assign(new Error(failure), { stack: failure });
  }

  async stop() {
    this.#child?.kill();
    this.#child = undefined;
    await this.ended;
  }
}

test(
  "no fault is worse than kill -9, and overload only makes an application slow",
  { concurrency: true },
  async (t) => {
    if (process.env.RELEASED === "1" && !(releasedProgram(t, NEWEST_RELEASE) && hasSources(t, NEWEST_RELEASE))) return;
    const rows = new Set(selectedRows());
    const names = [...rows].map(({ name }) => name);
    assert.ok(names.length > 0, `no row matches ROWS=${PATTERN}`);
    const failed = new Set(names);
    async function runLane(waiting, at) {
      const lane = new Lane();
      t.after(() => lane.stop());
      await delay(at * STAGGER);
      for (const row of waiting) {
        await t.test(row.name, async (t) => {
          t.diagnostic(await lane.run(row));
          failed.delete(row.name);
        });
      }
      await lane.stop();
    }
    function runRows(selects, lanes) {
      const selected = [...rows].filter(selects);
      const waiting = selected.values();
      return Promise.all(Array.from({ length: Math.min(lanes, selected.length) }, (_, at) => runLane(waiting, at)));
    }
    await runRows(isFlood, FLOOD_LANES);
    await runRows((row) => !isFlood(row), LANES);
    t.diagnostic(`${names.length - failed.size} of ${names.length} rows have passed; the table has ${TABLE.length}`);
    if (failed.size > 0) t.diagnostic(`failed: ${[...failed].join(" ")}`);
  },
);
