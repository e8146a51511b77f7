// Runs the rows that its parent process sends, one after another. A process for each row would cost much more CPU time.

import { rmSync } from "node:fs";
import { loadavg } from "node:os";
import { path } from "../../../workers/test/lib/cluster.mjs";
import { OverloadTrial } from "./overload/trial.mjs";
import { Trial } from "./trial.mjs";

const ends = [];
const hooks = { after: (end) => ends.push(end) };
let trial;
let directory;

/** Ends all processes and servers of the row. */
function endRow() {
  for (const end of ends.splice(0).reverse()) end();
}

/** A failed row can leave loops and timers behind, so its process ends. */
async function fail(error) {
  const lines = [
    error.name === "Error" ? error.message : error.stack,
    ...(await trial.report(directory)),
    `Load average: ${loadavg()[0].toFixed(0)}. Logs: ${directory}`,
  ];
  process.send({ failure: lines.join("\n") }, () => process.exit(1));
}

process.on("message", async (row) => {
  directory = path(`../target/faults-test/${row.name}`);
  rmSync(directory, { recursive: true, force: true });
  trial = row.choices ? new OverloadTrial(row, hooks) : new Trial(row, hooks);
  const summary = await trial.run();
  endRow();
  process.send({ summary });
});

let failing;
process.on("uncaughtException", (error) => (failing ??= fail(error)));
process.on("exit", endRow);
for (const event of ["disconnect", "SIGINT", "SIGTERM"]) process.on(event, () => process.exit(1));
