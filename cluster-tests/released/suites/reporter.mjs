// A reporter for `node --test` that writes each result as a line of JSON.

import { inspect } from "node:util";

/** @param {AsyncIterable<{ type: string, data: any }>} events */
export default async function* report(events) {
  /** @type {string[]} */
  const names = [];
  // After a failed test, Node.js does not report that the process has crashed in a later one.
  /** @type {string[]} */
  const unfinished = [];
  for await (const { type, data } of events) {
    if (type === "test:enqueue" && !data.name.endsWith(".test.mjs")) unfinished.push(data.name);
    if (type === "test:start") names[data.nesting] = data.name;
    if (type !== "test:pass" && type !== "test:fail") continue;
    if (unfinished.includes(data.name)) unfinished.splice(unfinished.indexOf(data.name), 1);
    const { error, type: kind } = data.details;
    // A group has a result only if it is skipped or fails by itself, as in a hook.
    if (error ? error.failureType === "subtestsFailed" : kind === "suite" && !data.skip) continue;
    const test = [...names.slice(0, data.nesting), data.name].join(" > ");
    const status = error ? "failed" : data.skip ? "skipped" : "passed";
    yield `${JSON.stringify({ test, status, error: error ? inspect(error.cause ?? error) : "" })}\n`;
  }
  for (const test of unfinished) yield `${JSON.stringify({ test, status: "failed", error: "the process ended first" })}\n`;
}
