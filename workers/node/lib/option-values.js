// Converts the values of Socket.IO's options to values that a node accepts, and that allow no more than the option did.
"use strict";

/** @typedef {(remark: string) => undefined} Remark says what no setting can express */

const DAY_MS = 24 * 60 * 60 * 1000;
const YEAR_MS = 365 * DAY_MS;
const TOKEN = /^[\w!#$%&'*+.^`|~-]+$/;
/** As browsers send it. Any other string never matches, and a repaired one would allow a further page. */
const ORIGIN = /^(null|https?:\/\/[a-z\d_.:[\]-]+|(?!https?:)[a-z][a-z\d+.-]*:\/\/((?![/?#,])[!-~])*)$/;
const PATH = /^(\/(?!\.\.?(\/|$))([\w.~!$&'()*+,;=:@-]|%[\da-f]{2})*)+$/i;

/** The parts of a regular expression that mean the same in JavaScript and in a node. */
const ESCAPE = String.raw`\\[dDsSwW./:*+?^$|(){}[\]\\_-]`;
const CLASS = String.raw`\[(?!\^\])(${ESCAPE}|(?!--|&&|~~)[^[\]\\])+\]`;
const PORTABLE = new RegExp(String.raw`^(${ESCAPE}|${CLASS}|\(\?:|\((?!\?)|\{\d+(,\d*)?\}|[^[({\\])*$`);
const RANGE_OF_CLASS = /\[[^\]]*(\\[dsw]-[^\]]|[^[\]\\]-\\[dsw])/i;

/** @type {(value: unknown, lowest: number, highest: number) => number | undefined} */
function whole(value, lowest, highest) {
  const number = Math.floor(Number(value ?? NaN));
  return Number.isNaN(number) ? undefined : Math.min(Math.max(number, lowest), highest);
}

/** @type {(value: unknown, pattern: RegExp) => string | undefined} */
const matching = (value, pattern) => (typeof value === "string" && pattern.test(value) ? value : undefined);

/** @type {(options: any, name: string) => boolean | undefined} An option that is set to `undefined` loses its default. */
const flag = (options, name) => (Object.hasOwn(options, name) ? Boolean(options[name]) : undefined);

/** @param {unknown} list an array, or a string with commas */
const names = (list) =>
  String(list)
    .split(",")
    .map((name) => name.trim())
    .filter((name) => TOKEN.test(name));

/** @param {unknown} ms */
const timeout = (ms) => whole(ms, 1, DAY_MS);

/** @type {(seconds: unknown, lowest: number) => number | undefined} */
const age = (seconds, lowest) => whole(Math.floor(Number(seconds ?? NaN)) * 1000, lowest * 1000, 100 * YEAR_MS);

/** @type {(pattern: RegExp, remark: Remark) => string | undefined} */
function originPattern({ source, flags, ignoreCase }, remark) {
  // A node limits the size of a compiled pattern, in which `\w` is large.
  const repeats = (source.match(/\d+(?=,?\})/g) ?? []).reduce((product, count) => product * (Number(count) || 1), 1);
  const isSmall = repeats <= (/\\w/i.test(source) ? 64 : 1024);
  if (
    isSmall &&
    /^[ -~]*$/.test(source) &&
    PORTABLE.test(source) &&
    !RANGE_OF_CLASS.test(source) &&
    !/[vy]/.test(flags)
  )
    return `/${source}/${ignoreCase ? "i" : ""}`;
  return remark(`lacks the origin /${source}/, whose syntax a node may not have. Add a simpler pattern`);
}

/** @type {(origin: unknown, remark: Remark) => unknown} */
function origins(origin, remark) {
  if (origin === "*" || matching(origin, ORIGIN)) return origin;
  const entries = [origin].flat(Infinity);
  if (entries.includes(true)) return true;
  return entries.flatMap(
    (entry) => (entry instanceof RegExp ? originPattern(entry, remark) : matching(entry, ORIGIN)) ?? [],
  );
}

/** @type {(options: any, remark: Remark) => unknown} the options of the npm package `cors` */
function cors(options, remark) {
  if (typeof options === "function" || typeof options.origin === "function")
    return remark(
      'is a function in the code, and workers run it for each new connection. For polling, also list the origins: cors = { origin = ["https://example.com"] }',
    );
  if (!options || flag(options, "origin") === false) return false;
  const headers = options.allowedHeaders || options.headers;
  // For a node, an empty list allows all headers. Browsers always allow `Accept`.
  const allowedHeaders = names(headers).length > 0 ? names(headers) : ["Accept"];
  return {
    origin: origins(options.origin ?? "*", remark),
    methods: Object.hasOwn(options, "methods") ? names(options.methods ?? "") : undefined,
    allowed_headers: headers ? allowedHeaders : undefined,
    exposed_headers: options.exposedHeaders ? names(options.exposedHeaders) : undefined,
    credentials: flag(options, "credentials") && options.credentials === true,
    max_age: age(options.maxAge, 0),
    preflight_continue: flag(options, "preflightContinue"),
    options_success_status: whole(options.optionsSuccessStatus, 200, 299),
  };
}

/** @type {(options: any, remark: Remark) => unknown} */
function cookie(options, remark) {
  if (!options || age(options.maxAge, 0) === 0) return false;
  const { name, path, domain, priority, sameSite } = options;
  if (name && !matching(name, TOKEN)) return remark("needs a name without spaces and separators");
  if (options.expires) remark("has no date of expiry. Use maxAge");
  const site = sameSite === true ? "strict" : matching(String(sameSite).toLowerCase(), /^(lax|strict|none)$/);
  return {
    name: name || undefined,
    // Browsers ignore a path without a slash at its start.
    path: path === undefined ? undefined : (matching(path, /^\/[ -:<-~]*$/) ?? ""),
    domain: matching(domain, /^[!-:<-~]+$/),
    max_age: age(options.maxAge, 1),
    http_only: flag(options, "httpOnly"),
    secure: flag(options, "secure"),
    partitioned: flag(options, "partitioned"),
    priority: matching(String(priority).toLowerCase(), /^(low|medium|high)$/),
    same_site: flag(options, "sameSite") === false ? "unset" : site,
  };
}

/** @param {any} options zlib's level 0 does not compress, and -1 is its default */
function compression(options) {
  if (typeof options !== "object") return Boolean(options);
  const { level } = options.zlibDeflateOptions ?? options;
  if (level === 0) return false;
  return { threshold_bytes: whole(options.threshold, 0, 2 ** 30), level: level > 0 ? whole(level, 1, 9) : undefined };
}

/** @type {(value: unknown, remark: Remark) => unknown} */
const path = (value, remark) =>
  matching(String(value).replace(/\/+$/, ""), PATH) ??
  remark(
    `cannot be ${JSON.stringify(value)} at a node. Clients that connect to a node need a path such as "/socket.io"`,
  );

/** @type {(bytes: any, remark: Remark) => unknown} */
function payloadBytes(bytes, remark) {
  if (bytes < 1024) remark("cannot be below 1024, so check smaller sizes in your handlers");
  return whole(bytes, 1024, 2 ** 30);
}

/** @type {(list: unknown, remark: Remark) => unknown} */
function transports(list, remark) {
  const known = ["polling", "websocket"].filter((name) => names(list).includes(name));
  if (known.length === 0 || names(list).includes("webtransport")) remark("can only have polling and websocket");
  return known.length > 0 ? known : undefined;
}

/** @param {any} options those of `connectionStateRecovery` */
const recovery = (options) => ({
  max_age: whole(options.maxDisconnectionDuration, 1, YEAR_MS),
  skip_middlewares: flag(options, "skipMiddlewares"),
});

module.exports = { compression, cookie, cors, path, payloadBytes, recovery, timeout, transports };
