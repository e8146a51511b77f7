// Prints the test files below the current folder that start no node. `npm test` of the packages runs them.

import { readFileSync, readdirSync } from "node:fs";
import { dirname, resolve } from "node:path";

/** Everything else of cluster.mjs starts or names a process. */
const HARMLESS = ["path", "until", "within"];

/** These folders are suites of their own. */
const OTHER_SUITES = ["differential", "monitoring"];

/**
 * Whether the file, or one that it imports, uses the processes of cluster.mjs.
 * @param {string} file
 * @param {Set<string>} seen
 * @returns {boolean}
 */
function needsNode(file, seen = new Set()) {
  if (seen.has(file)) return false;
  seen.add(file);
  const imports = [...readFileSync(file, "utf8").matchAll(/^(?:import|export) ([^;]*?)"(\.[^"]*\.mjs)";/gm)];
  return imports.some(([, clause, imported]) => {
    if (!imported.endsWith("/cluster.mjs")) return needsNode(resolve(dirname(file), imported), seen);
    const names = clause.match(/\w+/g) ?? [];
    return names.some((name) => name !== "from" && !HARMLESS.includes(name));
  });
}

for (const file of readdirSync(".", { recursive: true }).sort()) {
  if (!file.endsWith(".test.mjs") || OTHER_SUITES.includes(dirname(file))) continue;
  if (!needsNode(resolve(file))) console.log(file);
}
