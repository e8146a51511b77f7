// Runs one overload row. With `TIMED=1`, official servers get the same program and load at the same time.

import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { alertsDuring } from "../blame.mjs";
import { IS_TIMED } from "../site.mjs";
import { COUNTED, TIMED, summaryOf, warningDeadline } from "./checks.mjs";
import { sortFindings } from "./known.mjs";
import { LOOK_INTERVAL, Play } from "./play.mjs";
import { hasWorkers } from "./rows.mjs";

export class OverloadTrial {
  /** @param {{name: string, choices: import("./rows.mjs").Choices}} row @param {{after(end: () => unknown): void}} hooks */
  constructor({ name, choices }, hooks) {
    this.name = name;
    this.plays = [new Play(hooks, choices, false)];
    if (IS_TIMED && hasWorkers(choices)) this.plays.push(new Play(hooks, choices, true));
  }

  /** Resolves to a summary. */
  async run() {
    const [ours, official] = this.plays;
    await Promise.all(this.plays.map((play) => play.start()));
    if (IS_TIMED) await ours.measureBestRate();
    await Promise.all(this.plays.map((play) => play.overload()));

    const deadline = IS_TIMED ? warningDeadline(ours) : undefined;
    const scrapes = ours.looks.flatMap(({ at, series }) => (at > deadline ? [] : (series ?? [])));
    ours.alerts = await alertsDuring(scrapes, LOOK_INTERVAL, ours.directory);
    const summary = this.plays.map(summaryOf).join("; official: ");
    const findings = Object.values({ ...COUNTED, ...(IS_TIMED && TIMED) }).flatMap((rule) => [...rule(ours, official)]);
    const { failures, known } = sortFindings(this.name, findings);
    if (failures.length > 0) throw new Error([summary, ...failures, ...known].join("\n  "));
    await ours.untilHealed();
    return [summary, ...known].join("; ");
  }

  /** Saves the logs and the records, and returns the lines that describe the row. @param {string} directory */
  report(directory) {
    for (const play of this.plays) {
      const folder = join(directory, play.isOfficial ? "official" : "");
      const { began, disruptions, memory, jobs } = play;
      const looks = play.looks.map(({ at, status, term }) => ({ at, status, term }));
      const withSets = (_, value) => (value instanceof Set ? [...value] : value);
      play.saveLogs(folder);
      writeFileSync(join(folder, "record.json"), JSON.stringify({ began, disruptions, memory, looks, jobs }, withSets));
    }
    const [{ began }] = this.plays;
    return [began ? `The load began at ${new Date(began).toISOString()}` : "The load had not begun"];
  }
}
