// Each command of `flotilla` that a message, an alert or a page for operators names must parse.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { readFileSync, readdirSync } from "node:fs";
import { test } from "node:test";
import { wordsOf } from "../lib/advice.mjs";
import { FLOTILLA, path } from "../lib/cluster.mjs";

const PAGES = ["../deploy/alerts.yml", "../docs/operations/runbook.md", "../docs/operations/troubleshooting.md"];
const FOLDERS = ["../node/src", "node/lib", "python/flotilla_socketio", "python/flotilla_worker"];
const SOURCE = /\.(rs|js|py|html)$|init\/templates\/(deploy|install|uninstall)$/;

/** The name of the program, unless it is a noun or a part of a path. */
const PROGRAM = /(?<![\w/.@-]|program |folder )flotilla (?!binary\b)(?=[a-z]|--)/g;
/** In a sentence, a command is its name and its flags, each with the next word. */
const IN_SENTENCE = /^(token \w+|[a-z]+)?( ?--[a-z-]+( (?!-)[^\s,;|`"')]+)?)*/;
const PLACEHOLDER = /invalid value '([A-Z_]+|[{$].*)'/;

/** @type {(file: string) => string} the text without comments, and with continued strings in one line */
function messagesOf(file) {
  const text = readFileSync(path(file), "utf8").replace(/\\\n\s*/g, "");
  return file.endsWith(".md") ? text : text.replace(/^\s*(\/\/|\/?\*|#).*/gm, "").replaceAll("\\n", "\n");
}

/** @type {(text: string) => { command: string, isExact: boolean }[]} */
function commandsIn(text) {
  return [...text.matchAll(PROGRAM)].map(({ index, 0: program }) => {
    const rest = text.slice(index + program.length).split("\n", 1)[0];
    const isQuoted = text[index - 1] === "`";
    const command = isQuoted ? rest.split(/[`|]/, 1)[0] : IN_SENTENCE.exec(rest)[0].replace(/\.$/, "");
    return { command: command.trim(), isExact: isQuoted };
  });
}

/** @type {(mention: { command: string, isExact: boolean }) => string | undefined} */
function errorOf({ command, isExact }) {
  // The words after `try` are the application's command, which would also get `--help`.
  const words = wordsOf(command.replace(/^try \w.*/, "try"));
  for (;;) {
    // The parser checks the words before `--help`, and then runs nothing. A flag may take the first as its value.
    const { status, stderr } = spawnSync(FLOTILLA, [...words, "--help", "--help"], { encoding: "utf8", env: {} });
    if (status === 0 || PLACEHOLDER.test(stderr) || /a value is required/.test(stderr)) return undefined;
    // After a flag without a value, the sentence goes on.
    const stray = /unexpected argument '(\w+)'/.exec(stderr)?.[1];
    if (isExact || words.indexOf(stray) < 1) return stderr.split("\n", 1)[0];
    words.length = words.indexOf(stray);
  }
}

test("the check finds a wrong command, flag or argument", () => {
  const text = "run flotilla stats, flotilla watch --every shows, `flotilla drain now`, or flotilla drain --wait again";
  const verdicts = commandsIn(text).map((mention) => errorOf(mention) === undefined);
  assert.deepEqual(verdicts, [false, false, false, true]);
});

test("the commands in messages, alerts and the runbook parse", () => {
  const inFolder = (folder) => readdirSync(path(folder), { recursive: true }).map((name) => `${folder}/${name}`);
  const files = [...PAGES, ...FOLDERS.flatMap(inFolder).filter((file) => SOURCE.test(file))];
  const mentions = files.flatMap((file) => commandsIn(messagesOf(file)).map((mention) => ({ ...mention, file })));
  const distinct = new Map(mentions.map((mention) => [`${mention.isExact} ${mention.command}`, mention]));
  assert.ok(distinct.has("true watch --all --event connect") && distinct.has("false rebalance"));
  const errors = [...distinct.values()].map((mention) => ({ ...mention, error: errorOf(mention) }));
  assert.deepEqual(
    errors.filter(({ error }) => error),
    [],
  );
});
