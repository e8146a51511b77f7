// Encodes `socket.data` key by key, for data that is not plain JSON. One key cannot keep the others from being saved.
"use strict";

const { Encoder, MISSING, classOf, encodeNote, joinNotes } = require("./typed-values");
const { printWarning } = require("../warnings");

/** @import { EncodedNote } from "./typed-values" */

/**
 * One top-level key.
 * @typedef {object} Field
 * @property {string} key
 * @property {string} text the key and its value as JSON
 * @property {EncodedNote[]} notes
 * @property {boolean} [hasLostNotes]
 */

/**
 * @typedef {object} DataRules
 * @property {number} maxDataBytes
 * @property {boolean} hasRecovery
 */

/**
 * A key returns whole, or is missing.
 * @param {Field} field
 */
const removeKey = ({ key }) => [encodeNote([key], MISSING)];

const SHARED =
  "has a Set or a Map that other sockets have too. After a recovery or a handover, the socket has a private copy, " +
  "whose changes no other socket sees. Keep only a name in socket.data, and look the collection up by it";
const LOST_CONTENTS =
  "has a Set or a Map with a function, a timer or a circular value, or its typed values exceed gateway.max_data_bytes. " +
  "After a recovery or a handover, this key is missing";

/** Clients can choose keys, so each kind of warning names only this many. */
const MAX_NAMED_KEYS = 10;
/** @type {Record<"unsavable" | "contents" | "class" | "shared", Set<string>>} */
const namedKeys = { unsavable: new Set(), contents: new Set(), class: new Set(), shared: new Set() };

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
 * @param {import("./shared-collections").CacheLookup} [cache]
 * @returns {Field | undefined} nothing if the value cannot be saved, or if JSON leaves it out
 */
function encodeField(data, key, rules, needsTypes, cache) {
  const { maxDataBytes, hasRecovery } = rules;
  const encoder = new Encoder(needsTypes ? maxDataBytes : 0, cache);
  const sharedBefore = cache?.sharedCount;
  let json;
  try {
    json = JSON.stringify(encoder.encode(data[key], key));
  } catch (error) {
    warnOfKey("unsavable", key, () => {
      const cause =
        error instanceof Error ? `Reading it has failed with ${error}` : "It has a timer or a circular value";
      return `is not saved. ${cause}. After a recovery or a handover, and in fetchSockets(), this key is missing. Keep such values in a variable of the handler`;
    });
    return undefined;
  }
  if (json === undefined) return undefined;
  if (cache?.sharedCount !== sharedBefore) warnOfKey("shared", key, () => SHARED);
  if (hasRecovery && encoder.className) warnOfKey("class", key, () => `has ${lostMethods(encoder.className)}`);
  return { key, text: `${JSON.stringify(key)}:${json}`, notes: encoder.notes, hasLostNotes: encoder.hasLostNotes };
}

/** @param {Field[]} fields */
const textOf = (fields) => `{${fields.map(({ text }) => text).join()}}`;

/** @param {EncodedNote[]} notes each takes one more byte, for a comma */
const sizeOf = (notes) => notes.reduce((sum, { bytes }) => sum + bytes + 1, 0);

/** @param {Field} field */
const isComplete = ({ notes, hasLostNotes }) => !hasLostNotes && !notes.some(({ type }) => type === MISSING);

/**
 * Chooses the notes that fit beside the JSON, the smallest first. A key without its notes must not return as `{}`.
 * @param {Field[]} fields
 * @param {number} freeBytes for the list of notes
 * @returns {{ fields: Field[], types: string }} `types` is the JSON of the notes, or ""
 */
function fitTypes(fields, freeBytes) {
  const choices = fields
    .filter(({ notes }) => notes.length > 0)
    .map((field) => ({ field, notes: isComplete(field) ? field.notes : removeKey(field) }));
  let excess = choices.reduce((sum, { notes }) => sum + sizeOf(notes), 0) - freeBytes;
  if (excess > 0) choices.sort((one, other) => sizeOf(other.notes) - sizeOf(one.notes));
  for (const choice of choices) {
    if (excess <= 0) break;
    excess -= sizeOf(choice.notes);
    choice.notes = removeKey(choice.field);
    excess += sizeOf(choice.notes);
  }
  /** @type {EncodedNote[]} */
  const kept = [];
  /** @type {Set<Field> | undefined} */
  let leftOut;
  for (const { field, notes } of choices) {
    if (notes !== field.notes) warnOfKey("contents", field.key, () => LOST_CONTENTS);
    if (excess <= 0) {
      for (const note of notes) kept.push(note);
      continue;
    }
    // Not even the removal fits, so the key leaves the JSON.
    excess -= sizeOf(notes);
    if (notes.some(({ path }) => path.length === 1)) (leftOut ??= new Set()).add(field);
  }
  const types = kept.length > 0 ? joinNotes(kept) : "";
  return { fields: leftOut ? fields.filter((field) => !leftOut.has(field)) : fields, types };
}

module.exports = { checkRoot, encodeField, fitTypes, textOf };
