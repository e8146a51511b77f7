// The `compatibility` of tests, benchmarks and examples. A test of an older behaviour sets its own, or `undefined`.

import { readFileSync } from "node:fs";

const table = readFileSync(new URL("../../../node/src/compatibility.rs", import.meta.url), "utf8");

/** The value that the guides recommend: that of the last row in the table of behaviours. */
export const NEWEST_COMPATIBILITY = [...table.matchAll(/ = \[(\d+), (\d+), (\d+)\],$/gm)].at(-1)?.slice(1).join(".");

/** An empty `FLOTILLA_COMPATIBILITY` stands for the absent setting. */
export const COMPATIBILITY = (process.env.FLOTILLA_COMPATIBILITY ?? NEWEST_COMPATIBILITY) || undefined;

// Workers that run inside a test's process would prefer the variable to the value of that test's node.
delete process.env.FLOTILLA_COMPATIBILITY;
