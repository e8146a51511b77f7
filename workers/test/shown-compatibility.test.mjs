// Nodes and workers show which `compatibility` is in effect.

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { test } from "node:test";
import { FLOTILLA, path, startCluster } from "./lib/cluster.mjs";
import { NEWEST_COMPATIBILITY } from "./lib/compatibility.mjs";

const NEWEST = NEWEST_COMPATIBILITY;

for (const [setting, inEffect] of [
  [undefined, "0.1.4"],
  ["99.0.0", NEWEST],
]) {
  const isOutdated = inEffect !== NEWEST;

  test(`a node with the value ${setting} and its workers show ${inEffect}`, async (t) => {
    const cluster = await startCluster(t, 1, { compatibility: setting });
    const [node] = cluster.nodes;
    assert.match(node.output, new RegExp(`INFO.* compatibility=${inEffect}${isOutdated ? ` newest=${NEWEST}` : "\n"}`));
    if (isOutdated) await node.until("the weaknesses", () => /INFO.* keeps these weaknesses: /.test(node.output));
    const metrics = await (await fetch(`http://${node.addresses.admin}/metrics`)).text();
    assert.ok(metrics.includes(`\nflotilla_compatibility_info{version="${inEffect}"} 1\n`));
    assert.equal(await node.metric("flotilla_compatibility_outdated"), Number(isOutdated));

    const programs = [
      ["compatibility.py", "flotilla_worker"],
      ["compatibility.py", "flotilla_socketio"],
      ["counter.js", ""],
    ];
    for (const [app, PACKAGE] of programs) {
      const worker = cluster.spawn(path(`test/apps/${app}`), [node], { PACKAGE, FLOTILLA_COMPATIBILITY: NEWEST });
      const line = `linked to the node n1 at ${node.addresses.gateway}, with compatibility ${NEWEST}\n`;
      await worker.until("the first link", () => worker.output.includes(line));
      const warning = `FLOTILLA_COMPATIBILITY is ${NEWEST}, but the node n1 behaves like 0.1.4`;
      if (isOutdated) await worker.until("the warning", () => worker.output.includes(warning));
      else assert.doesNotMatch(worker.output, /behaves like/);
    }

    const { compatibility, newer_compatibility, problems, warnings, degraded } = await node.status();
    assert.deepEqual([compatibility, newer_compatibility], [inEffect, isOutdated ? NEWEST : null]);
    assert.deepEqual([problems, warnings, degraded], [[], [], false]);
    const status = execFileSync(FLOTILLA, ["status", "--check", "--admin", node.addresses.admin], { encoding: "utf8" });
    const rest = isOutdated ? `. A newer value exists: ${NEWEST}` : ", the newest value";
    assert.ok(status.includes(`\nCompatibility: ${inEffect}${rest}\n`) && status.endsWith("\nAll is well\n"), status);
  });
}

test("--check-config names the weaknesses that apply, in one line of standard error", () => {
  const check = (...settings) => {
    const flags = ["--check-config", ...settings.map((it) => `--set=${it}`)];
    const { status, stdout, stderr } = spawnSync(FLOTILLA, flags, { encoding: "utf8", env: {} });
    assert.deepEqual([status, stdout], [0, "the settings are right\n"], stderr);
    return stderr;
  };
  const recovery = ["apps=gateway", "recovery.max_age=2m"];
  assert.match(check("apps=gateway"), RegExp(`^.*0.1.4 keeps.*64-bit.*seamless.*set compatibility = "${NEWEST}"\n$`));
  assert.doesNotMatch(check("apps=gateway", "compatibility=0.1.5"), /seamless|recover/);
  assert.match(check(...recovery, "compatibility=0.1.7"), /weaknesses: a socket can recover without its data[^;]*$/);
  for (const settings of [[], ["apps=gateway", "compatibility=0.1.7"], [...recovery, `compatibility=${NEWEST}`]])
    assert.equal(check(...settings), "");
});
