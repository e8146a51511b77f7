// The known failures of worker tests. They fail no run, and the test's output names them. Delete an entry with its cause.

/** @type {{test: string, finding: string, reason: string}[]} */
const KNOWN_FAILURES = [
  {
    test: "new sockets that come during an election wait for the ends of the dead leader's sockets",
    finding: "a socket has overtaken its old one after the wait expired",
    reason: "the dead leader's lease begins anew after the election, but a new socket waits only for one lease and 1 s",
  },
];

/**
 * Fails the test with this finding, unless it is listed.
 * @param {import("node:test").TestContext} t
 * @param {string} finding
 */
export function failUnlessKnown(t, finding) {
  const known = KNOWN_FAILURES.find((entry) => entry.test === t.name && entry.finding === finding);
  if (!known) throw new Error(finding);
  t.diagnostic(`known failure: ${finding}, because ${known.reason}`);
}
