// Compares the options of Socket.IO with the settings of a node, and writes those that differ as TOML.
"use strict";

const { isDeepStrictEqual } = require("node:util");

/** @typedef {Record<string, any>} Table */

/** Stands for a function in the options. No setting can express it. */
const FUNCTION = Symbol("function");

/** The highest value of `gateway.worker_timeout`. */
const DAY_MS = 24 * 60 * 60 * 1000;

/** @param {string | string[] | undefined} value */
const list = (value) => (typeof value === "string" ? value.split(",").map((item) => item.trim()) : value);

/** @param {number | string | undefined} seconds */
const milliseconds = (seconds) => (seconds === undefined ? undefined : Number(seconds) * 1000);

/** @param {unknown} origin */
const originEntry = (origin) =>
  origin instanceof RegExp ? `/${origin.source}/${origin.ignoreCase ? "i" : ""}` : origin;

/** @param {any} options those of the npm package `cors` */
function cors(options) {
  if (typeof options === "function" || typeof options.origin === "function") return FUNCTION;
  if (!options || options.origin === false) return false;
  const { origin = "*" } = options;
  return {
    origin: origin instanceof Object ? [origin].flat().map(originEntry) : origin,
    methods: list(options.methods),
    allowed_headers: list(options.allowedHeaders ?? options.headers),
    exposed_headers: list(options.exposedHeaders),
    credentials: options.credentials,
    max_age: milliseconds(options.maxAge),
    preflight_continue: options.preflightContinue,
    options_success_status: options.optionsSuccessStatus,
  };
}

/** @param {any} options */
function cookie(options) {
  if (!options) return false;
  const { name, path, domain, maxAge, httpOnly, secure, partitioned, priority, sameSite } = options;
  return {
    name,
    path: path === false ? "" : path,
    domain,
    max_age: milliseconds(maxAge),
    http_only: httpOnly,
    secure,
    partitioned,
    priority,
    same_site: { true: "strict", false: "unset" }[String(sameSite)] ?? sameSite,
  };
}

/** @param {any} options */
const compression = (options) =>
  typeof options === "object" ? { threshold_bytes: options.threshold, level: options.level } : Boolean(options);

/** @param {any} options those of `perMessageDeflate` */
const deflate = (options) =>
  compression(options instanceof Object ? { ...options.zlibDeflateOptions, threshold: options.threshold } : options);

/**
 * For each option: its setting, the default of that, and the conversion if it needs one.
 * @type {Record<string, [string, unknown, ((value: any) => unknown)?]>}
 */
const SETTINGS = {
  path: ["engine.path", "/socket.io", (path) => path.replace(/(.)\/$/, "$1")],
  addTrailingSlash: ["engine.add_trailing_slash", true],
  allowEIO3: ["engine.allow_eio3", false],
  allowUpgrades: ["engine.allow_upgrades", true],
  cookie: ["engine.cookie", false, cookie],
  cors: ["engine.cors", false, cors],
  httpCompression: ["engine.http_compression", true, compression],
  maxHttpBufferSize: ["engine.max_payload_bytes", 1e6, (bytes) => Math.min(bytes, 2 ** 30)],
  perMessageDeflate: ["engine.websocket_compression", false, deflate],
  pingInterval: ["engine.ping_interval", 25_000],
  pingTimeout: ["engine.ping_timeout", 20_000],
  transports: [
    "engine.transports",
    ["polling", "websocket"],
    (names) => ["polling", "websocket"].filter((name) => names.includes(name)),
  ],
  upgradeTimeout: ["engine.upgrade_timeout", 10_000],
  cleanupEmptyChildNamespaces: ["socketio.cleanup_empty_child_namespaces", false],
  connectTimeout: ["socketio.connect_timeout", 45_000],
  parser: ["socketio.parser", "default", (parser) => (parser.PacketType?.BINARY_EVENT ? "default" : "msgpack")],
  serveClient: ["socketio.serve_client", true],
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
  recovery: { max_age: 120_000, skip_middlewares: true },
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
  if (!value || value === FUNCTION || !TABLES[name]) return value;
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
  if (value === FUNCTION)
    return `# ${name} is a function in the code, and workers run it for each new connection. For polling, also list the origins: ${name} = { origin = ["https://example.com"] }`;
  if (/(_age|_interval|_timeout)$/.test(name)) return `${name} = "${Math.ceil(value)}ms"`;
  if (Array.isArray(value)) return `${name} = [${value.map((item) => JSON.stringify(item)).join(", ")}]`;
  if (typeof value !== "object") return `${name} = ${JSON.stringify(value)}`;
  const entries = givenEntries(value).map(([key, item]) => assignment(key, item));
  return `${name} = ${entries.length === 0 ? "{}" : `{ ${entries.join(", ")} }`}`;
}

/**
 * @param {Table} options of Socket.IO
 * @param {string[]} namespaces
 * @param {Table} settings of the node. A missing key counts as its default
 * @returns {string} TOML, or "" if the node agrees with all options
 */
function differingSettings(options, namespaces, settings) {
  /** @type {Map<string, string[]>} */
  const sections = new Map();
  /** @type {(key: string, wanted: unknown, fallback: unknown) => void} */
  const compare = (key, wanted, fallback) => {
    const [section, name] = key.split(/\.(?=\w+$)/);
    if (isDeepStrictEqual(normalized(name, wanted), normalized(name, settings[key] ?? fallback))) return;
    sections.set(section, [...(sections.get(section) ?? []), assignment(name, wanted)]);
  };
  for (const [option, value] of givenEntries(options)) {
    if (!Object.hasOwn(SETTINGS, option)) continue;
    const [key, fallback, convert] = SETTINGS[option];
    compare(key, convert ? convert(value) : value, fallback);
  }
  // Applications raise `pingTimeout` for handlers that block. Those now delay the worker's pongs, and not the client's.
  const [, defaultInterval] = SETTINGS.pingInterval;
  const [, defaultTimeout] = SETTINGS.pingTimeout;
  const pingTimeout = Number(options.pingTimeout);
  if (pingTimeout > Number(defaultTimeout) && pingTimeout > settings["gateway.worker_timeout"]) {
    const wanted = Math.min(Number(options.pingInterval ?? defaultInterval) + pingTimeout, DAY_MS);
    compare("gateway.worker_timeout", wanted, undefined);
  }
  const recovery = options.connectionStateRecovery;
  for (const namespace of recovery ? namespaces : []) {
    const wanted = { max_age: recovery.maxDisconnectionDuration, skip_middlewares: recovery.skipMiddlewares };
    compare(`namespaces.${JSON.stringify(namespace)}.recovery`, wanted, false);
  }
  return Array.from(sections, ([section, lines]) => [`[${section}]`, ...lines].join("\n")).join("\n\n");
}

/**
 * @param {Table} settings of a node
 * @returns {string | undefined} the key of a setting that enables recovery
 */
const recoverySetting = (settings = {}) =>
  Object.keys(settings).find((key) => key.endsWith(".recovery") && settings[key]);

module.exports = { differingSettings, recoverySetting };
