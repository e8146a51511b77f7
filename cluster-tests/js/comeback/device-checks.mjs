// The rules for the logout of one device, from docs/guides/token-authentication.md. No I/O and no clock.

import { revokes } from "./history.mjs";
import { APPLY_DELAY, hasNodeTrouble } from "./webhook-checks.mjs";

/** @type {import("./checks.mjs").Rules} */
export const DEVICE_RULES = {
  /** A login gets no token after its logout. So it never connects, recovers or renews again. */
  *readmitted(story) {
    for (const tab of story.tabs) {
      const logout = story.changes.find((call) => call.name === "logout" && revokes(call, tab));
      if (!logout) continue;
      for (const { tokenSent, isRecovered } of tab.connections) {
        if (tokenSent > logout.confirmed)
          yield [tab.name, `has ${isRecovered ? "recovered" : "connected"} after logout ${logout.id}`];
      }
      const renewals = story.changes.filter((call) => call.name === "renew" && call.tab === tab.name);
      for (const { at, confirmed } of renewals) {
        // A token with the same permissions needs no quorum, so a node that is behind accepts it.
        const isKnown = at > logout.confirmed + APPLY_DELAY && !hasNodeTrouble(story, logout.at, confirmed);
        if (confirmed < Infinity && isKnown) yield [tab.name, `has renewed its token after logout ${logout.id}`];
      }
    }
  },

  /** A logout refuses no other device. The rules `lost` and `unrecovered` find one that loses notes or its socket. */
  *disturbed({ tabs, changes }) {
    for (const tab of tabs) {
      for (const { at, error } of tab.refusals) {
        const hasCause = changes.some((call) => revokes(call, tab) && call.at < at);
        if (/TokenRevoked/.test(error) && !hasCause) yield [tab.name, "is refused, but nobody has revoked its tokens"];
      }
    }
  },
};
