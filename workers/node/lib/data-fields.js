// Encodes `socket.data` key by key, for data that is not plain JSON. One key cannot keep the others from being saved.
"use strict";

const { Encoder, MISSING, UNSAVABLE, classOf, isCollection } = require("./typed-values");
const { printWarning } = require("./warnings");

/** @typedef {import("./typed-values").TypeNote} TypeNote */

/**
 * One top-level key.
 * @typedef {object} Field
 * @property {string} key
 * @property {string} text the key and its value as JSON
 * @property {TypeNote[]} notes
 * @property {boolean} [hasLostNotes]
 */

/**
 * @typedef {object} DataRules
 * @property {number} maxDataBytes
 * @property {boolean} hasRecovery
 * @property {ReadonlySet<string>} behaviours
 */

/** Clients can choose keys, so each kind of warning names only this many. */
const MAX_NAMED_KEYS = 10;
/** @type {Record<"unsavable" | "contents" | "class", Set<string>>} */
const namedKeys = { unsavable: new Set(), contents: new Set(), class: new Set() };

/**
 * @param {keyof typeof namedKeys} kind
 * @param {string} key
 * @param {() => string} problem
 */
function warnOfKey(kind, key, problem) {
  const named = namedKeys[kind];
  if (named.has(key) || named.size >= MAX_NAMED_KEYS) return;
  named.add(key);
  printWarning(`socket.data[${JSON.stringify(key.slice(0, 100))}] ${problem()}. This warning is not repeated`);
}

let hasWarnedOfRoot = false;

/**
 * @param {object} data
 * @param {DataRules} rules
 */
function checkRoot(data, { hasRecovery }) {
  if (hasWarnedOfRoot || !hasRecovery || !classOf(data)) return;
  hasWarnedOfRoot = true;
  printWarning(`socket.data is ${lostMethods(classOf(data))}. This warning is not repeated`);
}

/** @param {string | undefined} name */
const lostMethods = (name) =>
  `an instance of ${name}. After a recovery, its fields return, but its methods do not. Keep only plain values there`;

/**
 * @param {any} data
 * @param {string} key
 * @param {DataRules} rules
 * @param {boolean} needsTypes
 * @returns {Field | undefined | typeof UNSAVABLE} nothing if JSON leaves the value out
 */
function encodeField(data, key, { maxDataBytes, hasRecovery, behaviours }, needsTypes) {
  const isLeftOut = behaviours.has("unsavable_keys_are_missing");
  const encoder = new Encoder(needsTypes ? maxDataBytes : 0, !isLeftOut);
  let json;
  try {
    json = JSON.stringify(encoder.encode(data[key], key));
  } catch (error) {
    warnOfKey("unsavable", key, () => {
      const cause =
        error instanceof Error ? `Reading it has failed with ${error}` : "It has a timer or a circular value";
      const result = isLeftOut ? "is missing" : "has its last saved value";
      return `is not saved. ${cause}. After a recovery or a handover, and in fetchSockets(), this key ${result}. Keep such values in a variable of the handler`;
    });
    return UNSAVABLE;
  }
  if (json === undefined) return undefined;
  if (hasRecovery && encoder.className) warnOfKey("class", key, () => `has ${lostMethods(encoder.className)}`);
  return { key, text: `${JSON.stringify(key)}:${json}`, notes: encoder.notes, hasLostNotes: encoder.hasLostNotes };
}

/**
 * Finds a key in saved data.
 * @param {string} key
 * @param {string} text of all data
 * @param {string} types the JSON of its notes, or ""
 * @returns {Field | undefined}
 */
function savedField(key, text, types) {
  const data = JSON.parse(text);
  if (!Object.hasOwn(data, key)) return undefined;
  const all = types ? JSON.parse(types) : [];
  const notes = Array.isArray(all) ? all.filter((note) => Array.isArray(note) && note[0]?.[0] === key) : [];
  return { key, text: `${JSON.stringify(key)}:${JSON.stringify(data[key])}`, notes };
}

/** @param {Field[]} fields */
const textOf = (fields) => `{${fields.map(({ text }) => text).join()}}`;

/** @param {TypeNote[]} notes */
const listOf = (notes) => JSON.stringify(notes).slice(1, -1);

/** @param {string} list takes one more byte, for a comma */
const sizeOf = (list) => (list ? Buffer.byteLength(list) + 1 : 0);

/**
 * Chooses the notes that fit beside the JSON, the smallest first. A key without its notes must not return as `{}`.
 * @param {Field[]} fields
 * @param {number} room the bytes for the list of notes
 * @param {DataRules} rules
 * @param {string} limit what bounds `room`, for the warning
 * @returns {{ text: string, types: string }} `types` is the JSON of the notes, or ""
 */
function fitTypes(fields, room, { behaviours }, limit) {
  const isLeftOut = behaviours.has("unsavable_keys_are_missing");
  // With an older compatibility, a program may use the other values below the key. So only its collections go.
  /** @type {(field: Field) => TypeNote[]} */
  const removals = ({ key, notes }) =>
    isLeftOut ? [[[key], MISSING]] : notes.filter(isCollection).map(([path]) => [path, MISSING]);
  const typed = fields.filter(({ notes }) => notes.length > 0);
  const choices = typed.map((field) => {
    const isWhole = !field.hasLostNotes && !field.notes.some(([, type]) => type === MISSING);
    const removal = listOf(removals(field));
    return { field, isWhole, removal, list: isWhole || !isLeftOut ? listOf(field.notes) : removal };
  });
  let excess = choices.reduce((sum, { list }) => sum + sizeOf(list), 0) - room;
  const leftOut = new Set();
  for (const choice of excess > 0 ? choices.sort((one, other) => other.list.length - one.list.length) : []) {
    if (excess <= 0) break;
    excess -= sizeOf(choice.list) - sizeOf(choice.removal);
    choice.list = choice.removal;
    choice.isWhole = false;
  }
  for (const choice of choices) {
    // The JSON alone fills the limit.
    if (excess > 0 && choice.list) {
      excess -= sizeOf(choice.list);
      choice.list = "";
      if (removals(choice.field).some(([path]) => path.length === 1)) leftOut.add(choice.field);
    }
    if (!choice.isWhole) warnOfKey("contents", choice.field.key, () => lostContents(isLeftOut, limit));
  }
  const lists = choices.map(({ list }) => list).filter(Boolean);
  const text = textOf(leftOut.size > 0 ? fields.filter((field) => !leftOut.has(field)) : fields);
  return { text, types: lists.length > 0 ? `[${lists.join()}]` : "" };
}

/**
 * @param {boolean} isLeftOut
 * @param {string} limit
 */
function lostContents(isLeftOut, limit) {
  const result = isLeftOut ? "this key is missing" : "such a Set or Map is missing, and other values are JSON";
  return `has a Set or a Map with a function, a timer or a circular value, or its typed values exceed ${limit}. After a recovery or a handover, ${result}`;
}

module.exports = { checkRoot, encodeField, fitTypes, savedField, textOf };
