// Checks session filters and changes of sessions, and gives them the form that they have in the cluster: JSON.
"use strict";

const { inspect } = require("node:util");

/** @typedef {Record<string, unknown>} Values */
/** @typedef {{ set: Values, remove: string[] }} Changes */

const MAX_FILTER_KEYS = 16;

/**
 * @param {unknown} value
 * @returns {value is Values}
 */
const isObject = (value) => Object.prototype.toString.call(value) === "[object Object]";

/**
 * JSON would drop such a value, or turn it into `null`. A filter would then reach other sockets.
 * @param {[string, unknown]} entry
 * @returns {[string, unknown]}
 */
function asJson([key, value]) {
  const text = typeof value === "bigint" ? undefined : JSON.stringify(value);
  if (text === undefined || (text === "null" && value !== null))
    throw new TypeError(`The session key "${key}" needs a JSON value, not ${inspect(value)}`);
  const json = JSON.parse(text);
  return [key.toWellFormed(), typeof json === "string" ? json.toWellFormed() : json];
}

/**
 * Under the key `user`, a whole number equals its decimal string, as in the nodes.
 * @type {(key: string, one: unknown, other: unknown) => boolean}
 */
function isSameValue(key, one, other) {
  const asString = (/** @type {unknown} */ value) => (Number.isSafeInteger(value) ? String(value) : value);
  return one === other || (key === "user" && asString(one) === asString(other));
}

/**
 * @param {Values | undefined} earlier the filter of the same target so far
 * @param {unknown} filter
 * @returns {Values} a filter that demands both
 */
function narrowFilter(earlier, filter) {
  if (!isObject(filter) || Object.keys(filter).length === 0)
    throw new TypeError("session() needs an object with at least one key, such as { team: 7 }");
  const entries = Object.entries(filter).map(asJson);
  for (const [key, value] of entries) {
    if (typeof value === "object" && value !== null)
      throw new TypeError(
        `The filter for "${key}" must be a string, a number, a boolean or null. For one of several values, use rooms`,
      );
    if (earlier && Object.hasOwn(earlier, key) && !isSameValue(key, earlier[key], value))
      throw new TypeError(`The session filter has two values for "${key}". Emit once for each value, or use rooms`);
  }
  const narrowed = { ...earlier, ...Object.fromEntries(entries) };
  if (Object.keys(narrowed).length > MAX_FILTER_KEYS)
    throw new TypeError(`A session filter can have at most ${MAX_FILTER_KEYS} keys`);
  return narrowed;
}

/** @type {(session: Values, filter: Values) => boolean} */
const matchesFilter = (session, filter) =>
  Object.entries(filter).every(([key, value]) => isSameValue(key, session[key], value));

/**
 * @param {unknown} values
 * @returns {Changes}
 */
function readChanges(values) {
  if (!isObject(values)) throw new TypeError("setSession() needs an object, such as { team: 7 }");
  const entries = Object.entries(values);
  return {
    set: Object.fromEntries(entries.filter(([, value]) => value !== undefined).map(asJson)),
    remove: entries.filter(([, value]) => value === undefined).map(([key]) => key),
  };
}

/**
 * The result is frozen, because an assignment to it would not reach the cluster.
 * @param {Values} session
 * @param {Changes} changes
 * @returns {Values}
 */
function applyChanges(session, { set, remove }) {
  const changed = { ...session, ...set };
  for (const key of remove) delete changed[key];
  return Object.freeze(changed);
}

module.exports = { applyChanges, isObject, matchesFilter, narrowFilter, readChanges };
