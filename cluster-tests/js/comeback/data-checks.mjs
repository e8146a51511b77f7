// The rule for `socket.data`, in which the applications count the calls of each socket. No I/O and no clock.

/** The manual promises 2 s. The rest is for a busy machine. */
const DATA_LAG = 4000;

/** Whether the cluster must have the count of this call: it came with a join or a leave, or the nodes had the time. */
function isCopied({ steps }, { at, answered, connection, result }) {
  const due = answered + DATA_LAG;
  const hasFault = (step) => step.calm > at && step.troubles.some((it) => it.part === "node" && it.at < due);
  return result.changesRooms || (due < connection.ended && !steps.some(hasFault));
}

/** @type {import("./checks.mjs").Rules} */
export const DATA_RULES = {
  /** A recovered socket goes on counting. */
  *forgotten(story) {
    const calls = story.calls.filter(
      ({ result, answered, connection }) => result?.count && answered < connection?.ended,
    );
    for (const copied of calls.filter((call) => isCopied(story, call))) {
      const { socket, ended } = copied.connection;
      const { count } = copied.result;
      const later = calls.find((it) => it.connection.socket === socket && it.at > ended && it.result.count <= count);
      if (later) yield [later.tab, `has recovered ${socket.id} with the count ${later.result.count - 1}, not ${count}`];
    }
  },
};
