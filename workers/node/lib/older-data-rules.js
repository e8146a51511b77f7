// How `socket.data` is saved below `compatibility = "0.1.9"`. Programs of those releases expect a key to stay.
"use strict";

const { MISSING, encodeNote, isCollection, isTimer } = require("./typed-values");

/** @import { Field, LossRules } from "./data-fields" */

/** @type {LossRules} */
const OLDER_RULES = {
  keepsEndedTimers: true,
  keepsLastValue: true,
  // A program may use the other values below the key. So only its collections go.
  removals: ({ notes }) => notes.filter(isCollection).map(({ path }) => encodeNote(path, MISSING)),
  incompleteNotes: ({ notes }) => notes,
  ifUnsavable:
    "has its last saved value. If that is an object or an array, a node's crash gives the client a new socket",
  ifIncomplete: "such a Set or Map is missing, and other values are JSON",
};

/**
 * Finds the last saved value of a key.
 * @param {string} key
 * @param {string} text of all data
 * @param {string} types the JSON of its notes, or ""
 * @returns {Field | undefined}
 */
function savedField(key, text, types) {
  const data = JSON.parse(text);
  if (!Object.hasOwn(data, key)) return undefined;
  /** @type {any[]} */
  const all = types ? JSON.parse(types) : [];
  const notes = all
    .filter((note) => Array.isArray(note) && note[0]?.[0] === key)
    .map(([path, type, ...contents]) => encodeNote(path, type, JSON.stringify(contents).slice(1, -1)));
  return { key, text: `${JSON.stringify(key)}:${JSON.stringify(data[key])}`, notes };
}

/**
 * Whether the last saved value of an unsavable key is an object or an array. Its fields, such as a role, may have
 * changed since. A timer has no such fields, although an ended one is saved as an object.
 * @param {Field} saved
 * @param {object} data
 */
function mayHideChanges({ key, text, notes }, data) {
  const isContainer = /[\]}]/.test(text.slice(-1)) && !notes.some(({ path }) => path.length === 1);
  return isContainer && !isTimer(Object.getOwnPropertyDescriptor(data, key)?.value);
}

module.exports = { OLDER_RULES, mayHideChanges, savedField };
