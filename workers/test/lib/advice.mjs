// Runs `flotilla watch` as an operator does, also with the words that `flotilla status` advises.

import assert from "node:assert/strict";
import { FLOTILLA, Process, until } from "./cluster.mjs";

/** @typedef {{ addresses: { admin: string } }} Node */
/** @typedef {import("node:test").TestContext} TestContext */

/** @type {(running: Process, pattern: RegExp) => Promise<unknown>} */
export const prints = (running, pattern) => running.until(String(pattern), () => pattern.test(running.output));

/**
 * Splits a command as a shell does, if it has only simple quotes.
 * @type {(command: string) => string[]}
 */
export const wordsOf = (command) =>
  [...command.matchAll(/'([^']*)'|"([^"]*)"|\S+/g)].map(([word, single, double]) => single ?? double ?? word);

/**
 * Resolves to the command once it watches. It ends with the test.
 * @type {(t: TestContext, node: Node, ...args: string[]) => Promise<Process>}
 */
export async function startWatch(t, node, ...args) {
  const watch = new Process(FLOTILLA, ["watch", ...args, "--admin", node.addresses.admin]);
  t.after(() => watch.stop("SIGKILL"));
  await prints(watch, /watching/);
  return watch;
}

/**
 * Waits until the status has this warning, and starts the watch that it advises, word for word.
 * @type {(t: TestContext, node: Node, warning: RegExp) => Promise<Process>}
 */
export async function followAdvice(t, node, warning) {
  const readStatus = async () => (await fetch(`http://${node.addresses.admin}/status`)).json();
  const findWarning = async () => (await readStatus()).warnings.find((text) => warning.test(text));
  const text = await until(`the warning ${warning}`, findWarning, readStatus);
  const flags = /flotilla watch (.+) shows /.exec(text)?.[1];
  assert.ok(flags, `the warning advises no command: ${text}`);
  return startWatch(t, node, ...wordsOf(flags));
}
