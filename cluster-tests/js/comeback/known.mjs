// The known bugs that fail no round. A round names those that it has met. Delete an entry together with its bug, or with its release.

import { troublesAround } from "./history.mjs";
import { hasWorkers } from "./setups.mjs";

/**
 * Variables for the application. After a recovery, a node of 0.1.3 passes on the old connection's events without their callback.
 * @param {import("./setups.mjs").Setup} setup
 */
export const workaroundsOf = ({ releasedNodes, recovery }) => (releasedNodes && recovery ? { ACK_MAY_BE_MISSING: "1" } : {});

/**
 * Each entry recognises a finding of the checker. If the bug leaves a tab stuck, its user reloads it.
 * @type {Record<string, (finding: import("./checks.mjs").Finding, setup: import("./setups.mjs").Setup, story: import("./history.mjs").Story) => unknown>}
 */
export const KNOWN = {
  "a node of 0.1.3 ends a recovered socket in its worker": ({ rule, tab, call, text }, setup) => {
    if (!setup.releasedNodes || !setup.recovery || !hasWorkers(setup)) return false;
    if (rule === "uncaught") return text.endsWith("'Session not found'");
    const { isRecovered, reason } = call?.connection ?? tab?.connections.at(-1) ?? {};
    return isRecovered && (rule === "unheard" || rule === "unanswered" || (rule === "offline" && reason === "io server disconnect"));
  },

  "a worker of 0.1.3 answers pages with 503 while nodes fail": ({ rule, call }, setup, story) =>
    rule === "refused" && setup.releasedWorkers && /^503/.test(call.result.error) && troublesAround(story, call.at, call.answered).some(({ part }) => part === "node"),

  "with nodes of 0.1.3, `reconnect` misses the sockets of a node that is declared dead": ({ rule, cause }, setup, story) =>
    rule === "forbidden" && setup.releasedNodes && setup.recovery && cause.name === "reconnect" && troublesAround(story, cause.at, cause.over).some((one) => /dead/.test(one.cause)),

  "with nodes of 0.1.3, a room that the backend has added outlasts `reconnect`": ({ rule, cause }, setup) =>
    rule === "forbidden" && setup.releasedNodes && setup.recovery && cause.name === "reconnect" && cause.isIn === false,

  "a node of 0.1.3 lets an older token replace a newer one": ({ rule }, setup) => rule === "outdated" && setup.releasedNodes,
};
