// The known bugs that fail no round. A round names those that it has met. Delete an entry together with its bug, or with its release.

/**
 * Each entry recognises a finding of the checker. If the bug leaves a tab stuck, its user reloads it.
 * @type {Record<string, (finding: import("./checks.mjs").Finding, setup: import("./setups.mjs").Setup, story: import("./history.mjs").Story) => unknown>}
 */
export const KNOWN = {
  // The official server leaves such a client alone, too.
  "a cut during its upgrade stalls the official client": ({ rule, tab }) =>
    ["offline", "unheard"].includes(rule) && tab.hasStuckUpgrade,
};
