// The known failures of overload rows. They fail no run, and the row's summary names them. Delete an entry with its cause.

/** @type {{row: string, finding: RegExp, reason: string}[]} */
export const KNOWN_FAILURES = [
  {
    row: "overload/node-waits-flood-kill-seamless-placed",
    finding: /^w\d+-\d+ has grown by \d\d MiB$/,
    reason: "nothing bounds the memory of a worker whose handlers wait, and it can exceed the yardstick by a few MiB",
  },
];

/**
 * Separates the findings that fail a row from the lines about its known failures.
 * @param {string} name of the row
 * @param {string[]} findings
 */
export function sortFindings(name, findings) {
  const entryOf = (text) => KNOWN_FAILURES.find(({ row, finding }) => row === name && finding.test(text));
  return {
    failures: findings.filter((text) => !entryOf(text)),
    known: findings.filter(entryOf).map((text) => `known failure: ${text}, because ${entryOf(text).reason}`),
  };
}
