// Compares the faults of whole machines with official servers and Redis. ROWS selects rows by a regular expression.

import { execFile, spawnSync } from "node:child_process";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { FAULTS } from "./faults.mjs";

const TRIAL = fileURLToPath(new URL("trial.mjs", import.meta.url));
const OWN_NETWORK = process.getuid() === 0 ? ["--net"] : ["--net", "--map-root-user"];

async function measure(...args) {
  const env = { ...process.env, PATH: `${process.env.PATH}:/usr/sbin` };
  const { stdout } = await promisify(execFile)("unshare", [...OWN_NETWORK, process.execPath, TRIAL, ...args], { env });
  return JSON.parse(stdout);
}

function medianAndRange(values) {
  const [least, median, most] = values.toSorted((one, other) => one - other).map((value) => value ?? "-");
  return least === most ? median : `${median} (${least} to ${most})`;
}

const print = (cells) => console.log(`| ${cells.join(" | ")} |`);
const rows = Object.entries(FAULTS)
  .flatMap(([name, { systems }]) => systems.map((system) => `machine/${name}/${system}`))
  .filter((row) => new RegExp(process.env.ROWS ?? "").test(row));

if (rows.length > 0 && spawnSync("unshare", [...OWN_NETWORK, "true"]).status !== 0) {
  console.error("The rows for whole machines are left out. Run this as root, or allow user namespaces");
  process.exit(process.env.ROWS ? 1 : 0);
}
for (const row of rows) {
  // The clusters are nearly idle, so the three runs can share the cores.
  const runs = await Promise.all([0, 1, 2].map((run) => measure(...row.split("/").slice(1), run)));
  const columns = Object.keys(runs[0]);
  if (row === rows[0]) {
    console.log();
    print(["Row", ...columns]);
    print(Array(columns.length + 1).fill("---"));
  }
  print([row, ...columns.map((column) => medianAndRange(runs.map((run) => run[column])))]);
}
