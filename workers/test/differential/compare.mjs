// Compares two observations, without the orders that also differ between two runs with Redis.

import { isDeepStrictEqual } from "node:util";
import { isDroppable, normalised } from "./allowed.mjs";

/** @import { Observation } from "./player.mjs" */

/** The keys and the methods whose lists are sets. */
const SET_KEYS = ["rooms", "ids"];
const SET_RESULTS = ["fetchSockets", "emitWithAck", "serverSideEmitWithAck", "allRooms", "ownRooms", "own_rooms"];

const text = (value) =>
  JSON.stringify(value, (_key, item) =>
    item?.constructor === Object ? Object.fromEntries(Object.entries(item).sort(([a], [b]) => (a < b ? -1 : 1))) : item,
  );

const sortedBy = (items, keyOf) => items.toSorted((a, b) => (keyOf(a) < keyOf(b) ? -1 : keyOf(a) > keyOf(b) ? 1 : 0));

/** An event is named after the script that emits it: that of the step, or that of a socket. */
const originOf = ({ event }) => event.split(" ")[0];

/** Only the packets of one script have an order. Sockets that end in one step may or may not hear of each other. */
function comparablePackets(packets, label, hasEnded) {
  const certain = packets.filter((packet) => !hasEnded || !packet.event.startsWith("#") || originOf(packet) === label);
  return sortedBy(certain, originOf);
}

function withoutChance(key, value) {
  // An official server reports an error if it writes to a transport that the client is closing.
  if (key === "reason" && value === "transport error") return "transport close";
  return SET_KEYS.includes(key) && Array.isArray(value) ? sortedBy(value, text) : value;
}

/**
 * @param {Observation} official
 * @param {Observation} ours
 */
function withoutDropped(official, ours) {
  const hasArrived = (label, name) => ours.packets[label]?.some(({ event }) => event === name);
  const packets = Object.entries(official.packets).map(([label, received]) => [
    label,
    received.filter(({ event }) => !isDroppable(event) || hasArrived(label, event)),
  ]);
  return { ...official, packets: Object.fromEntries(packets) };
}

/** @param {Observation} observation */
function facts(observation, setup) {
  const { packets, sockets, log } = JSON.parse(JSON.stringify(normalised(observation, setup)), withoutChance);
  for (const entry of log)
    if (SET_RESULTS.includes(entry.what) && Array.isArray(entry.value)) entry.value = sortedBy(entry.value, text);
  const all = { "results and handlers": sortedBy(log, text) };
  for (const [label, received] of Object.entries(packets)) {
    all[`packets of ${label}`] = comparablePackets(received, label, !(label in sockets));
    all[`socket ${label}`] = sockets[label] ?? "not connected";
  }
  return all;
}

/**
 * @param {Observation} official
 * @param {Observation} ours
 * @param {string[]} names of the two systems
 * @returns {string[]} the lines that describe the differences
 */
export function differences(official, ours, setup, [first, second]) {
  const expected = facts(withoutDropped(official, ours), setup);
  const actual = facts(ours, setup);
  return Object.keys(expected)
    .filter((name) => !isDeepStrictEqual(expected[name], actual[name]))
    .flatMap((name) => [`${name}:`, `  ${first}: ${text(expected[name])}`, `  ${second}: ${text(actual[name])}`]);
}
