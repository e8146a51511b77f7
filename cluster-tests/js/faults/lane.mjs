// Runs the rows that its parent process names, one after another. A process for each row would cost much more CPU time.

import { ROWS } from "./rows.mjs";
import { Trial } from "./trial.mjs";

/** @type {Trial | undefined} */
let trial;

/** A failed row can leave loops and timers behind, so its process ends. */
async function fail(error) {
  const failure = await trial.report(error);
  process.send({ failure }, () => process.exit(1));
}

process.on("message", async (name) => {
  trial = new Trial(ROWS.find((row) => row.name === name));
  const summary = await trial.run();
  trial.end();
  process.send({ summary });
});

let failing;
process.on("uncaughtException", (error) => (failing ??= fail(error)));
process.on("exit", () => trial?.end());
for (const event of ["disconnect", "SIGINT", "SIGTERM"]) process.on(event, () => process.exit(1));
