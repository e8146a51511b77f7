// The rules for streams. For the event `stream`, a worker sends direct parts, follows `drain`, and then sends a
// replicated last part and the ack. `run` names one call of that handler. No I/O and no clock.

import { troublesAround } from "./history.mjs";

const LAST_PART = 3;

/** @type {import("./checks.mjs").Rules} */
export const STREAM_RULES = {
  /** Parts reach only their user. While the nodes work, a connection gets them once, in order and without a gap. */
  *streamed(story) {
    for (const tab of story.tabs) {
      const latest = new Map();
      for (const part of tab.parts) {
        const { at, run, index, user, connection } = part;
        const previous = latest.get(run);
        latest.set(run, part);
        if (user !== tab.user) yield [tab.name, `got the stream ${run} of ${user}`];
        if (troublesAround(story, previous?.at ?? at, at).some(({ part }) => part === "node")) continue;
        const hasGap =
          previous?.connection === connection && connection.socket.settled < previous.at && index > previous.index + 1;
        if (hasGap || index <= previous?.index)
          yield [tab.name, `got part ${index} of the stream ${run} after part ${previous.index}`];
      }
    }
  },
};

/** Whether `tab` has got a whole stream after this time. */
export const hasWholeStream = ({ parts }, since) =>
  parts.some(({ run }) => parts.filter((part) => part.run === run && part.at > since).length > LAST_PART);
