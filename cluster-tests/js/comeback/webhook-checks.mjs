// The rules for the notes that tabs send through the webhook, from docs/guides/webhooks.md. No I/O and no clock.

import { revokes, troublesAround } from "./history.mjs";

/** Another node than the one that has confirmed `revoke` applies it a little later. */
export const APPLY_DELAY = 2000;

const handlesEvents = ({ handlers }) => handlers === "webhook";
export const hasNodeTrouble = (story, from, to) => troublesAround(story, from, to).some(({ part }) => part === "node");
const triesOf = (story, { note, socket }) => story.notes.get(note).filter(({ connection }) => connection?.socket.id === socket);

/** @type {import("./checks.mjs").Rules} */
export const WEBHOOK_RULES = {
  /** The backend has each confirmed note, and no node repeats a request. */
  *stored(story, { handlers }) {
    if (handlers !== "webhook") return;
    for (const [note, tries] of story.notes) {
      const [{ tab }, count] = [tries[0], story.requests.filter((request) => request.note === note).length];
      const acks = tries.filter(({ confirmed }) => confirmed < Infinity).length;
      if (tab && (count < acks || count > tries.length)) yield [tab, `has ${tries.length} tries and ${acks} acks of note ${note}, and the backend ${count} requests`];
    }
  },

  /** With an idempotency key, retries show no note twice. The rule `lost` finds one that is never shown. */
  *shown(story, setup) {
    for (const { name, sockets } of handlesEvents(setup) ? story.tabs : []) {
      const notes = sockets.flatMap(({ received }) => received.map(({ note }) => note));
      for (const note of notes.filter((one, at) => notes.indexOf(one) < at)) yield [name, `got note ${note} again`];
    }
  },

  /** A socket's requests are in order, also across a recovery, unless a node fails meanwhile. */
  *overtaken(story, setup) {
    const previous = new Map();
    for (const request of handlesEvents(setup) ? story.requests : []) {
      const tries = triesOf(story, request);
      const [sent, before] = [tries.findLast(({ at }) => at < request.at), previous.get(request.socket)];
      previous.set(request.socket, tries[0]);
      if (sent?.at < before?.at && !hasNodeTrouble(story, sent.at, request.at)) yield [sent.tab, `has note ${sent.note} stored after note ${before.note}`];
    }
  },

  /** No request begins for a socket that `revoke` has ended. */
  *revoked(story, setup) {
    for (const request of handlesEvents(setup) ? story.requests : []) {
      const { tab, settled } = triesOf(story, request)[0]?.connection.socket ?? {};
      const ends = (call) => revokes(call, tab) && settled < call.at && call.confirmed + APPLY_DELAY < request.at;
      const order = story.changes.find(ends);
      if (order && !hasNodeTrouble(story, order.at, request.at)) yield [tab.name, `has note ${request.note} stored after revoke ${order.id}`];
    }
  },
};
