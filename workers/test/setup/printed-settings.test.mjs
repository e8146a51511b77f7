// A node accepts the settings that a Node.js worker prints for any options, and they allow no further origin.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import cors from "cors";
import * as fc from "fast-check";
import { differingSettings } from "../lib/differing-settings.mjs";
import { Cluster, FLOTILLA } from "../lib/cluster.mjs";

const SEED = Number(process.env.SEED ?? 1);
const PAGES = ["https://a.test", "https://b.a.test", "http://localhost:3000", "https://other.test", "null", "file://"];
const PATTERNS = [
  /\.a\.test$/i,
  /^https:\/\/(?!other)/,
  /^https?:\/\/[\w-.]+$/,
  /:\d{1,5}$/,
  /a\.test/y,
  /(t)\1/,
  /[^]/,
  /\w{999}/,
  /a{/,
  /[\w-]{1,63}\.test/,
];

const oneOf = fc.constantFrom;
const some = (fields) => fc.record(fields, { requiredKeys: [] });
const number = oneOf(undefined, null, NaN, -1, 0, 0.5, 7, 1500.5, "3000", 1e8, 2 ** 31, 1e30, Infinity);
const flag = oneOf(undefined, true, false, 0, 1, "true");
const names = oneOf(undefined, "", "*", "GET, POST", [], ["GET, POST"], ["X-A", undefined], ["a b"]);
const entry = oneOf(
  ...PAGES,
  ...PATTERNS,
  undefined,
  null,
  false,
  true,
  "",
  "*",
  "https://a.test/",
  "HTTPS://A.TEST",
  "a.test",
  "/test/",
  "http://localhost:*",
);
const origin = fc.oneof(entry, fc.array(fc.oneof(entry, fc.array(entry, { maxLength: 2 })), { maxLength: 3 }));
const corsOptions = some({
  origin,
  methods: names,
  allowedHeaders: names,
  exposedHeaders: names,
  credentials: flag,
  maxAge: number,
  preflightContinue: flag,
  optionsSuccessStatus: number,
});
const text = oneOf(undefined, false, "", "/", "live", "/live/", "/a b", "/a/../b", "/ü", "a;b", "None", "High");
const cookie = some({
  name: text,
  path: text,
  domain: text,
  maxAge: number,
  httpOnly: flag,
  secure: flag,
  priority: text,
  sameSite: fc.oneof(text, flag),
});
const options = some({
  path: text,
  addTrailingSlash: flag,
  allowEIO3: flag,
  allowUpgrades: flag,
  cookie: fc.oneof(flag, cookie, cookie),
  cors: fc.oneof(flag, corsOptions, corsOptions),
  httpCompression: fc.oneof(flag, some({ threshold: number, level: number })),
  perMessageDeflate: fc.oneof(flag, some({ threshold: number, zlibDeflateOptions: some({ level: number }) })),
  maxHttpBufferSize: number,
  pingInterval: number,
  pingTimeout: number,
  upgradeTimeout: number,
  connectTimeout: number,
  transports: fc.subarray(["polling", "websocket", "webtransport"]),
  cleanupEmptyChildNamespaces: flag,
  serveClient: flag,
  connectionStateRecovery: fc.oneof(flag, some({ maxDisconnectionDuration: number, skipMiddlewares: flag })),
});

const print = (given) => differingSettings(given, ["/", "/a.b", "/a,b"], { "gateway.worker_timeout": 20_000 });

test(`a node accepts the printed settings, SEED=${SEED}`, async (t) => {
  const cluster = new Cluster();
  t.after(() => cluster.stop());
  const file = join(cluster.directory, "printed.toml");
  const isAccepted = fc.property(options, (given) => {
    writeFileSync(file, print(given));
    const { status, stderr } = spawnSync(FLOTILLA, ["--config", file, "--check-config"]);
    assert.equal(status, 0, `${stderr}\n${print(given)}`);
  });
  await fc.assert(isAccepted, {
    seed: SEED,
    numRuns: process.env.LONG ? 600 : 40,
    examples: [[{ cors: { origin: PATTERNS } }]],
  });
});

test("a worker prints the key for all namespaces, and never takes a check away", () => {
  const printed = (option, namespaces, settings) =>
    differingSettings({ connectionStateRecovery: option }, namespaces, settings);
  const [checked, own] = [{ max_age: 120_000, skip_middlewares: false }, 'namespaces."/".recovery'];
  const off = { recovery: false, recovery_exceptions: [] };
  assert.equal(printed({ skipMiddlewares: true }, ["/", "*"], off), "[recovery]");
  assert.equal(printed({ skipMiddlewares: true }, ["/", "*"], { ...off, recovery: checked }), "");
  const skipping = { ...off, recovery: { max_age: 120_000, skip_middlewares: true } };
  assert.equal(printed({}, ["/"], skipping), "");
  assert.equal(printed({ skipMiddlewares: false }, ["/"], skipping), "[recovery]\nskip_middlewares = false");
  assert.equal(printed({}, ["/"], { ...off, recovery_exceptions: ["/"] }), "", "direct delivery");
  const named = { ...off, [own]: checked, recovery_exceptions: ["/"] };
  assert.equal(printed({}, ["/"], named), "");
  assert.equal(printed({ maxDisconnectionDuration: 5 }, ["*"], named), '[recovery]\nmax_age = "5ms"');
  assert.match(printed({ maxDisconnectionDuration: 5, skipMiddlewares: true }, ["/"], named), /middlewares = false/);
});

test("a printed table resets the keys in which only the node differs from the default", () => {
  const settings = { "engine.cors": { origin: "*", credentials: true } };
  const printed = differingSettings({ cors: { origin: "https://a.test" } }, [], settings);
  assert.match(printed, /^cors = \{ credentials = false, origin = .*a\.test/m);
});

test(`the printed settings allow no origin and no credentials that the option refuses, SEED=${SEED}`, async () => {
  const allowsNoMore = fc.property(corsOptions, oneOf(...PAGES), (given, page) => {
    const headers = {};
    const response = { getHeader() {}, setHeader: (name, value) => (headers[name] = value) };
    cors(given)({ method: "GET", headers: { origin: page } }, response, () => {});
    const line = /^cors = \{.*/m.exec(print({ cors: given }))?.[0];
    if (!line) return;
    const printed = [JSON.parse(/origin = (.*?)(, \w+ = | \}$)/.exec(line)[1])].flat();
    const matches = (allowed) => {
      const [, source, flags] = /^\/(.*)\/(i?)$/.exec(allowed) ?? [];
      return source ? new RegExp(source, flags).test(page) : [true, "*", page].includes(allowed);
    };
    if (printed.some(matches)) assert.ok(["*", page].includes(headers["Access-Control-Allow-Origin"]), line);
    if (line.includes("credentials = true")) assert.ok(headers["Access-Control-Allow-Credentials"], line);
  });
  await fc.assert(allowsNoMore, { seed: SEED, numRuns: 1000 });
});
