// Reads the application's options for a new connection, in the form that a verdict gives to the node.
"use strict";

const { isDeepStrictEqual } = require("node:util");
const official = require("../official");

/** @typedef {Record<string, any>} Table */

const ENGINE_DEFAULTS = new official.Engine().opts;
const DEFAULT_CONNECT_TIMEOUT_MS = 45_000;

/** @param {unknown} value JSON has no infinity, and the node clamps each number. */
function number(value) {
  const converted = Math.min(Number(value ?? NaN), 2 ** 53);
  return Number.isNaN(converted) ? undefined : converted;
}

/** @param {any} option zlib's level 0 does not compress, and -1 is its default */
function compression(option) {
  const level = (option?.zlibDeflateOptions ?? option)?.level;
  if (!option || level === 0) return false;
  return { threshold_bytes: number(option.threshold), level: level > 0 ? number(level) : undefined };
}

/** @type {[option: string, key: string, convert: (value: any) => unknown][]} */
const ENGINE_OPTIONS = [
  ["maxHttpBufferSize", "max_payload_bytes", number],
  ["pingInterval", "ping_interval_ms", number],
  ["pingTimeout", "ping_timeout_ms", number],
  ["upgradeTimeout", "upgrade_timeout_ms", number],
  ["transports", "transports", (names) => ["polling", "websocket"].filter((name) => names.includes(name))],
  ["allowUpgrades", "allow_upgrades", Boolean],
  ["allowEIO3", "allow_eio3", Boolean],
  ["httpCompression", "http_compression", compression],
  ["perMessageDeflate", "websocket_compression", compression],
  // The application's own headers replace those of the node's settings.
  ["cors", "cors", () => false],
  ["cookie", "cookie", () => false],
];

/**
 * Returns the options that the application has passed or has changed since. The node's settings apply to the others.
 * @param {import("../worker").Worker} worker
 * @param {Table} parserLimits those of the application's decoder
 * @returns {Table}
 */
function connectionOptions({ engine, givenOptions, server }, parserLimits) {
  const options = { ...parserLimits };
  for (const [option, key, convert] of ENGINE_OPTIONS) {
    const value = engine.opts[option];
    if (value === undefined || value === null) continue;
    if (givenOptions[option] !== undefined || !isDeepStrictEqual(value, ENGINE_DEFAULTS[option]))
      options[key] = convert(value);
  }
  const connectTimeout = server.connectTimeout();
  if (givenOptions.connectTimeout || connectTimeout !== DEFAULT_CONNECT_TIMEOUT_MS)
    options.connect_timeout_ms = number(connectTimeout);
  return options;
}

module.exports = { connectionOptions };
