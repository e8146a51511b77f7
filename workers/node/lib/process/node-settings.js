// Compares the options that a handshake cannot carry with the settings of a node, and writes those that differ as TOML.
"use strict";

const { parserName } = require("./parsers");
const { warnOfIgnored } = require("../warnings");

/** @typedef {Record<string, any>} Table */
/**
 * @typedef {object} Difference between an option and a setting
 * @property {string} option
 * @property {string} key of the setting
 * @property {string} section of the settings' file
 * @property {string[]} lines of TOML
 * @property {boolean} isRemark whether the lines are a comment on something that no setting can express
 * @property {boolean} [isBinding] whether the application cannot run with the node's value, even if the user wrote it
 */

const DEFAULT_PING_INTERVAL_MS = 25_000;
const DEFAULT_PING_TIMEOUT_MS = 20_000;
const DEFAULT_RECOVERY_MS = 120_000;
const DAY_MS = 24 * 60 * 60 * 1000;
/** The paths that a node accepts. */
const PATH = /^(\/(?!\.\.?(\/|$))([\w.~!$&'()*+,;=:@-]|%[\da-f]{2})*)+$/i;

/** The options without a setting, each with its fix. */
const IGNORED_OPTIONS = {
  httpRequestBodyTimeout: "The nodes have their own limits",
  maxBufferedChunks: "The nodes have their own limits",
  wsEngine: "Remove it",
};

/** @type {(ms: unknown, highest: number) => number | undefined} */
function duration(ms, highest) {
  const whole = Math.floor(Number(ms ?? NaN));
  return Number.isNaN(whole) ? undefined : Math.min(Math.max(whole, 1), highest);
}

/**
 * The keys of the settings that decide on the recovery of these namespaces.
 * @param {string[]} namespaces
 * @param {Table} settings
 * @returns {Set<string>}
 */
function recoveryKeys(namespaces, settings) {
  const keys = new Set();
  // No client can enter a namespace with a comma in its name.
  for (const namespace of namespaces.filter((name) => !name.includes(","))) {
    const own = `namespaces.${JSON.stringify(namespace)}.recovery`;
    if (!settings.recovery_exceptions?.includes(namespace)) keys.add("recovery");
    // Otherwise the namespace has direct delivery.
    else if (settings[own]) keys.add(own);
  }
  return keys;
}

/**
 * @param {Table} option `connectionStateRecovery`
 * @param {string} key of the setting
 * @param {Table | false | undefined} actual the node's value
 * @returns {Difference[]}
 */
function recoveryDifferences(option, key, actual) {
  const maxAge = duration(option.maxDisconnectionDuration, 365 * DAY_MS);
  // No printed block may switch the middleware off. So only a demand for middleware can differ from the node.
  const demandsMiddleware = Object.hasOwn(option, "skipMiddlewares") && !option.skipMiddlewares;
  const { max_age: actualAge = DEFAULT_RECOVERY_MS, skip_middlewares: skips } = actual || {};
  const hasOtherAge = (maxAge ?? DEFAULT_RECOVERY_MS) !== actualAge;
  if (actual && !hasOtherAge && !(demandsMiddleware && skips)) return [];
  const entries = [
    ...(maxAge || hasOtherAge ? [`max_age = "${maxAge ?? DEFAULT_RECOVERY_MS}ms"`] : []),
    ...(demandsMiddleware || skips === false ? ["skip_middlewares = false"] : []),
  ];
  const [section, name] = key.split(/\.(?=\w+$)/);
  const lines = name ? [`${name} = ${entries.length === 0 ? "{}" : `{ ${entries.join(", ")} }`}`] : entries;
  return [{ option: "connectionStateRecovery", key, section, lines, isRemark: false, isBinding: !actual }];
}

/**
 * @param {Table} options of Socket.IO
 * @param {string[]} namespaces with "*" if there are dynamic ones
 * @param {Table} settings of the node. A missing key counts as its default
 * @returns {Difference[]}
 */
function findDifferences(options, namespaces, settings) {
  /** @type {Difference[]} */
  const differences = [];
  /** @type {(option: string, key: string, wanted: unknown, fallback: unknown) => void} */
  const compare = (option, key, wanted, fallback) => {
    if (wanted === (settings[key] ?? fallback)) return;
    const [section, name] = key.split(".");
    const lines = [`${name} = ${JSON.stringify(wanted)}`];
    differences.push({ option, key, section, lines, isRemark: false, isBinding: option === "parser" });
  };
  const { path, addTrailingSlash, parser, connectionStateRecovery: recovery } = options;
  const trimmedPath = String(path ?? "").replace(/\/+$/, "");
  if (PATH.test(trimmedPath)) compare("path", "engine.path", trimmedPath, "/socket.io");
  else if (typeof path === "string" && path !== settings["engine.path"]) {
    const remark = `# path cannot be ${JSON.stringify(path)} at a node. Clients that connect to a node need a path such as "/socket.io"`;
    const lines = [remark.replace(/\p{C}/gu, "?")];
    differences.push({ option: "path", key: "engine.path", section: "engine", lines, isRemark: true });
  }
  if (typeof addTrailingSlash === "boolean")
    compare("addTrailingSlash", "engine.add_trailing_slash", addTrailingSlash, true);
  if (parser) compare("parser", "socketio.parser", parserName(parser), "default");
  for (const key of recovery ? recoveryKeys(namespaces, settings) : [])
    differences.push(...recoveryDifferences(recovery, key, settings[key]));
  return differences;
}

/**
 * Applications raise `pingTimeout` for handlers that block. Those now delay the worker's pongs, and not the client's.
 * @param {Table} options of Socket.IO
 * @returns {number | undefined} how long the clients wait for a ping, in milliseconds, if the application has raised that
 */
function wantedTimeout({ pingInterval, pingTimeout }) {
  const timeout = duration(pingTimeout, DAY_MS) ?? DEFAULT_PING_TIMEOUT_MS;
  if (timeout <= DEFAULT_PING_TIMEOUT_MS) return undefined;
  return timeout + (duration(pingInterval, DAY_MS) ?? DEFAULT_PING_INTERVAL_MS);
}

/**
 * @param {Difference[]} differences
 * @returns {string} TOML, or "" if there is no difference
 */
function blockOf(differences) {
  /** @type {Map<string, string[]>} */
  const sections = new Map();
  for (const { section, lines } of differences) sections.set(section, [...(sections.get(section) ?? []), ...lines]);
  return Array.from(sections, ([section, lines]) => [`[${section}]`, ...lines].join("\n")).join("\n\n");
}

/**
 * Whether any namespace has recovery.
 * @param {Table} settings of a node
 */
const hasRecovery = (settings) => Object.keys(settings).some((key) => /(^|\.)recovery$/.test(key) && settings[key]);

/**
 * Whether this is the server class of the package `ws`, which is the default of `wsEngine`. Frameworks pass their own copy.
 * @param {any} value
 */
const isWsServer = (value) => value.name === "WebSocketServer" && Object.getPrototypeOf(value).name === "EventEmitter";

/** @param {Table} options of Socket.IO */
function warnOfIgnoredOptions(options) {
  for (const [option, fix] of Object.entries(IGNORED_OPTIONS))
    if (options[option] && !isWsServer(options[option])) warnOfIgnored(`The option ${option}`, fix);
}

module.exports = { blockOf, findDifferences, hasRecovery, wantedTimeout, warnOfIgnoredOptions };
