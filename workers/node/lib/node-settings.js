// Compares the options of Socket.IO with the settings of a node, and writes those that differ as TOML.
"use strict";

const { isDeepStrictEqual } = require("node:util");
const values = require("./option-values");
const { parserName } = require("./parsers");
const { warnOfIgnored } = require("./warnings");

/** @typedef {Record<string, any>} Table */
/**
 * @typedef {object} Difference between an option and a setting
 * @property {string} option
 * @property {string} key of the setting
 * @property {string} section of the settings' file
 * @property {string[]} lines of TOML
 * @property {boolean} isRemark whether the lines are a comment on something that no setting can express
 */

const WORKER_TIMEOUT = "gateway.worker_timeout";

/** @param {unknown} value */
const unlessFalse = (value) => value !== false;

/**
 * For each option: its setting, the default of that, and the conversion, which returns nothing if no value fits.
 * @type {Record<string, [string, unknown, (value: any, remark: import("./option-values").Remark) => unknown]>}
 */
const SETTINGS = {
  path: ["engine.path", "/socket.io", values.path],
  addTrailingSlash: ["engine.add_trailing_slash", true, unlessFalse],
  allowEIO3: ["engine.allow_eio3", false, Boolean],
  allowUpgrades: ["engine.allow_upgrades", true, Boolean],
  cookie: ["engine.cookie", false, values.cookie],
  cors: ["engine.cors", false, values.cors],
  httpCompression: ["engine.http_compression", true, values.compression],
  maxHttpBufferSize: ["engine.max_payload_bytes", 1e6, values.payloadBytes],
  perMessageDeflate: ["engine.websocket_compression", false, values.compression],
  pingInterval: ["engine.ping_interval", 25_000, values.timeout],
  pingTimeout: ["engine.ping_timeout", 20_000, values.timeout],
  transports: ["engine.transports", ["polling", "websocket"], values.transports],
  upgradeTimeout: ["engine.upgrade_timeout", 10_000, values.timeout],
  cleanupEmptyChildNamespaces: ["socketio.cleanup_empty_child_namespaces", false, Boolean],
  connectTimeout: ["socketio.connect_timeout", 45_000, (ms) => values.timeout(ms || undefined)],
  parser: ["socketio.parser", "default", parserName],
  serveClient: ["socketio.serve_client", true, unlessFalse],
};

/** The options without a setting, each with its fix. */
const IGNORED_OPTIONS = {
  httpRequestBodyTimeout: "They have their own limits",
  initialPacket: "Emit in the connection handler",
  maxBufferedChunks: "They have their own limits",
  wsEngine: "Remove it",
};

/** @type {Record<string, Table>} The defaults of the settings that are tables, by the last part of their keys. */
const TABLES = {
  cookie: { name: "io", path: "/", http_only: true, secure: false, partitioned: false, same_site: "lax" },
  cors: {
    origin: "*",
    methods: ["GET", "HEAD", "PUT", "PATCH", "POST", "DELETE"],
    allowed_headers: [],
    exposed_headers: [],
    credentials: false,
    preflight_continue: false,
    options_success_status: 204,
  },
  http_compression: { threshold_bytes: 1024, level: 6 },
  recovery: { max_age: 120_000, skip_middlewares: false },
  websocket_compression: { threshold_bytes: 1024, level: 6 },
};

/** @param {Table} table */
const givenEntries = (table) => Object.entries(table).filter(([, value]) => value !== undefined && value !== null);

/**
 * Gives equal values one form: tables with their defaults, and texts as sorted lists.
 * @param {string} name
 * @param {any} value
 * @returns {unknown}
 */
function normalized(name, value) {
  if (typeof value === "string" || Array.isArray(value)) return [value].flat().sort();
  if (!value || !TABLES[name]) return value;
  const table = { ...TABLES[name], ...Object.fromEntries(givenEntries(value)) };
  // Socket.IO has no such option.
  delete table.max_bytes;
  return Object.fromEntries(Object.entries(table).map(([key, item]) => [key, normalized("", item)]));
}

/**
 * @param {string} name
 * @param {any} value
 * @returns {string}
 */
function assignment(name, value) {
  if (/(_age|_interval|_timeout)$/.test(name)) return `${name} = "${value}ms"`;
  if (Array.isArray(value)) return `${name} = [${value.map((item) => JSON.stringify(item)).join(", ")}]`;
  if (typeof value !== "object") return `${name} = ${JSON.stringify(value)}`;
  const entries = givenEntries(value).map(([key, item]) => assignment(key, item));
  return `${name} = ${entries.length === 0 ? "{}" : `{ ${entries.join(", ")} }`}`;
}

/**
 * Settings combine key by key. So a key that the option omits needs its default, if the node has another value.
 * @param {string} name
 * @param {any} wanted
 * @param {any} actual
 * @returns {unknown}
 */
function withResetKeys(name, wanted, actual) {
  /** @type {(value: unknown) => boolean} */
  const isTable = (value) => typeof value === "object" && value !== null;
  if (!TABLES[name] || !isTable(wanted) || !isTable(actual)) return wanted;
  const resets = Object.entries(TABLES[name]).filter(
    ([key, value]) => !isDeepStrictEqual(normalized("", actual[key] ?? value), normalized("", value)),
  );
  return { ...Object.fromEntries(resets), ...Object.fromEntries(givenEntries(wanted)) };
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
 * @param {Table} options of Socket.IO
 * @param {string[]} namespaces with "*" if there are dynamic ones
 * @param {Table} settings of the node. A missing key counts as its default
 * @returns {Difference[]}
 */
function findDifferences(options, namespaces, settings) {
  /** @type {Difference[]} */
  const differences = [];
  /** @type {(option: string, key: string, convert: (remark: import("./option-values").Remark) => unknown, actual: unknown) => void} */
  const compare = (option, key, convert, actual) => {
    const [section, name = section] = key.split(/\.(?=\w+$)/);
    const add = (/** @type {string[]} */ lines, isRemark = false) =>
      void differences.push({ option, key, section, lines, isRemark });
    const wanted = convert((remark) => add([`# ${name} ${remark.replace(/\p{C}/gu, "?")}`], true));
    if (wanted === undefined || isDeepStrictEqual(normalized(name, wanted), normalized(name, actual))) return;
    const printed = /** @type {any} */ (withResetKeys(name, wanted, actual));
    const entries = key === section ? givenEntries(printed) : [[name, printed]];
    add(entries.map(([inner, value]) => assignment(inner, value)));
  };
  for (const [option, value] of givenEntries(options)) {
    if (!Object.hasOwn(SETTINGS, option)) continue;
    // Workers run a function for the origin, and only polling would also need the headers of the nodes.
    const hasPolling = options.transports?.includes("polling") !== false;
    if (option === "cors" && !hasPolling && typeof (value.origin ?? value) === "function") continue;
    const [key, fallback, convert] = SETTINGS[option];
    if (value !== settings[key]) compare(option, key, (remark) => convert(value, remark), settings[key] ?? fallback);
  }
  // Applications raise `pingTimeout` for handlers that block. Those now delay the worker's pongs, and not the client's.
  const [, defaultInterval] = SETTINGS.pingInterval;
  const [, defaultTimeout] = SETTINGS.pingTimeout;
  const pingTimeout = Number(options.pingTimeout);
  if (pingTimeout > Number(defaultTimeout) && pingTimeout > settings[WORKER_TIMEOUT]) {
    const wanted = values.timeout(Number(values.timeout(options.pingInterval) ?? defaultInterval) + pingTimeout);
    compare("pingTimeout", WORKER_TIMEOUT, () => wanted, settings[WORKER_TIMEOUT]);
  }
  const recovery = options.connectionStateRecovery;
  for (const key of recovery ? recoveryKeys(namespaces, settings) : []) {
    const wanted = values.recovery(recovery);
    // No printed block may switch the middleware off. So only a demand for middleware can differ from the node.
    const demandsMiddleware = wanted.skip_middlewares === false;
    if (!demandsMiddleware) wanted.skip_middlewares = settings[key]?.skip_middlewares === false ? false : undefined;
    const actual = settings[key] && { ...settings[key], ...(!demandsMiddleware && { skip_middlewares: false }) };
    compare("connectionStateRecovery", key, () => wanted, actual ?? false);
  }
  return differences;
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

module.exports = { WORKER_TIMEOUT, blockOf, findDifferences, hasRecovery, warnOfIgnoredOptions };
