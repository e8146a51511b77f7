// Compares what a user has received with what docs/guarantees.md and docs/recovery.md promise.

import { MAX_AGE } from "./site.mjs";

/** The cluster can see the start of an absence this much earlier than the client. */
const NOTICE = 2000;

/** A client does not notice that its node pauses, so its absence may have begun with the pause. */
function mayHaveExpired({ left, back }, pauses) {
  const pause = pauses.find(({ from, to }) => from <= left && left <= to + NOTICE);
  return back - (pause?.from ?? left) + NOTICE > MAX_AGE;
}

/** Describes what no later packet can repair. */
export function violations(user, { backend: { notes }, pauses, time, describe }) {
  const found = [];
  for (const absence of user.canRecover ? user.absences : []) {
    if (absence.isRecovered || mayHaveExpired(absence, pauses)) continue;
    found.push(`was not recovered, and was away only from ${time(absence.left)} to ${time(absence.back)}`);
  }
  const seen = new Set();
  let newest = { sent: 0 };
  for (const { id, isUnreported } of user.received) {
    const note = notes[id];
    if (!note.users.includes(user)) found.push(`got another user's ${describe(note)}`);
    if (isUnreported) continue;
    if (seen.has(id)) found.push(`got twice: ${describe(note)}`);
    else if (note.confirmed < newest.sent) found.push(`got ${describe(note)} after ${describe(newest)}`);
    if (note.sent > newest.sent) newest = note;
    seen.add(id);
  }
  return found;
}

/**
 * The notes that were confirmed before `time`, and that the user must have but has not. A socket gets all notes from its start,
 * also across recoveries. If it has ended, that holds up to the last note that it got.
 */
export function missing(user, notes, time) {
  const has = new Set(user.received.map(({ id }) => id));
  const lacking = notes.filter(({ id, users, confirmed }) => confirmed <= time && !has.has(id) && users.includes(user));
  return user.sockets.flatMap((socket) => {
    const got = user.received.filter((received) => received.socket === socket);
    const lives = socket === user.socket && (user.isConnected || user.canRecover);
    const end = lives ? Infinity : got.reduce((last, { id }) => Math.max(last, notes[id].sent), 0);
    return lacking.filter(({ sent, confirmed }) => sent > socket.from && confirmed < end);
  });
}
