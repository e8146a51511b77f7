// The `compatibility` of tests, benchmarks and examples. A test of an older behaviour sets its own, or `undefined`.

import { readFileSync } from "node:fs";

const manifest = readFileSync(new URL("../../../Cargo.toml", import.meta.url), "utf8");

/** The value that the guides recommend: the version of the workspace. */
export const NEWEST_COMPATIBILITY = /^version = "(.+)"$/m.exec(manifest)?.[1];

/** An empty `FLOTILLA_COMPATIBILITY` stands for the absent setting. */
export const COMPATIBILITY = (process.env.FLOTILLA_COMPATIBILITY ?? NEWEST_COMPATIBILITY) || undefined;

// Workers that run inside a test's process would prefer the variable to the value of that test's node.
delete process.env.FLOTILLA_COMPATIBILITY;
