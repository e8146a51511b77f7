// Holds the list in docs/reference/cli.md to the help of the commands. With UPDATE_MANUAL=1, writes it.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { FLOTILLA, path } from "../lib/cluster.mjs";

const PAGE = path("../docs/reference/cli.md");
const MARK = "<!-- A test writes this list from the help of the commands. -->\n";
/** The page explains these options once, and links to the settings for these sections of the help. */
const SHARED_OPTION = /--(help|admin|config|json)\b/;
const SHARED_SECTIONS = ["Settings", "This node", "Its cluster"];
const SHARED_SENTENCE = ". Use `-` to read it from standard input";
/** These commands' further paragraphs repeat the manual. */
const EXPLAINED_ELSEWHERE = ["rebalance"];

/** The paragraphs of a command's short help. */
function helpOf(command) {
  const help = execFileSync(FLOTILLA, [...command, "-h"], { argv0: "flotilla", encoding: "utf8", env: {} });
  return help.trim().split("\n\n");
}

const oneLine = (text) => text.trim().replace(/\s+/g, " ");

/** The names and meanings in a section such as `Options:`. A meaning continues on lines with a deeper indent. */
function entriesOf(section) {
  const entries = section.split(/\n {2,6}(?=\S)/).slice(1);
  return entries.map((entry) => {
    const [, name, meaning] = /^(.+?)(?:\s{2,}(.*))?$/s.exec(entry);
    return { name, meaning: oneLine(meaning ?? "").replace(SHARED_SENTENCE, "") };
  });
}

/** Marks the paths of pages as links, and defaults and values as remarks. */
const asMarkdown = (text) =>
  text
    .replace(/\[(default|possible values): (.*?)\]/g, "($1: $2)")
    .replace(/docs\/([\w/-]+\.md)(#[\w-]+)?/g, "[$1](../$1$2)");

/** The item of the command, or the items of its subcommands. */
function itemsOf(command) {
  const [about, usage, ...sections] = helpOf(command);
  const subcommands = sections.find((section) => section.startsWith("Commands:"));
  if (subcommands) {
    const names = entriesOf(subcommands).map(({ name }) => name);
    return names.filter((name) => name !== "help").flatMap((name) => itemsOf([...command, name]));
  }
  const call = usage.replace("Usage: ", "").replace(" [OPTIONS]", "");
  const lines = [`- **\`${call}\`**: ${asMarkdown(oneLine(about))}`];
  const isInUsage = (name) => name.startsWith("--") && call.endsWith(` ${name}`);
  for (const section of sections) {
    const title = /^(.+):\n/.exec(section)?.[1];
    if (title?.startsWith("Example") || SHARED_SECTIONS.includes(title)) continue;
    if (!title && !EXPLAINED_ELSEWHERE.includes(command[0])) lines.push(`  - ${oneLine(section)}`);
    for (const { name, meaning } of title ? entriesOf(section) : [])
      if (!SHARED_OPTION.test(name) && !isInUsage(name)) lines.push(`  - \`${name}\`: ${asMarkdown(meaning)}`);
  }
  return lines;
}

test("docs/reference/cli.md has the help of each command", () => {
  const [before, rest] = readFileSync(PAGE, "utf8").split(MARK);
  const end = rest.indexOf("\n## ");
  const list = `\n${itemsOf([]).join("\n")}\n`;
  assert.match(list, /`flotilla token check <TOKEN>`.*\n {2}- `<TOKEN>`: The token/);
  if (process.env.UPDATE_MANUAL) return writeFileSync(PAGE, before + MARK + list + rest.slice(end));
  const advice =
    "the page is stale: run UPDATE_MANUAL=1 FLOTILLA_BIN=PROGRAM node workers/test/commands/commands-page.test.mjs";
  assert.equal(rest.slice(0, end), list, advice);
});
