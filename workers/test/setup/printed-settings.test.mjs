// A node accepts the settings that a Node.js worker prints for any options.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import * as fc from "fast-check";
import { differingSettings } from "../lib/differing-settings.mjs";
import { Cluster, FLOTILLA } from "../lib/cluster.mjs";

const SEED = Number(process.env.SEED ?? 1);

const oneOf = fc.constantFrom;
const some = (fields) => fc.record(fields, { requiredKeys: [] });
const number = oneOf(undefined, null, NaN, -1, 0, 0.5, 7, 1500.5, "3000", 1e8, 2 ** 31, 1e30, Infinity);
const flag = oneOf(undefined, true, false, 0, 1, "true");
const text = oneOf(undefined, false, "", "/", "live", "/live/", "/a b", "/a/../b", "/ü", "a;b", "None", "High");
const options = some({
  path: text,
  addTrailingSlash: flag,
  connectionStateRecovery: fc.oneof(flag, some({ maxDisconnectionDuration: number, skipMiddlewares: flag })),
});

const print = (given) => differingSettings(given, ["/", "/a.b", "/a,b"], {});

test(`a node accepts the printed settings, SEED=${SEED}`, async (t) => {
  const cluster = new Cluster();
  t.after(() => cluster.stop());
  const file = join(cluster.directory, "printed.toml");
  const isAccepted = fc.property(options, (given) => {
    writeFileSync(file, print(given));
    const { status, stderr } = spawnSync(FLOTILLA, ["--config", file, "--check-config"]);
    assert.equal(status, 0, `${stderr}\n${print(given)}`);
  });
  await fc.assert(isAccepted, { seed: SEED, numRuns: process.env.LONG ? 600 : 40 });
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
