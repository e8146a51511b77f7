// Test runners work below `flotilla try` without any configuration, and their parallel files do not share a node.

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { FLOTILLA, Process, path } from "../../../workers/test/lib/cluster.mjs";
import { PYTHON_SERVICE, countNodes, javaScriptService } from "../../../workers/test/lib/tested-service.mjs";

/** The directory of prepare.sh. */
const { FLOTILLA_FRAMEWORKS = path("../target/frameworks-test") } = process.env;
const PATH = `${FLOTILLA_FRAMEWORKS}/node_modules/.bin:${FLOTILLA_FRAMEWORKS}/.venv/bin:${process.env.PATH}`;

// Without a flag, the number of processes depends on the machine.
for (const [command, files] of Object.entries({
  "jest --maxWorkers=2": javaScriptService("jest"),
  "jest --runInBand": javaScriptService("jest"),
  "vitest run --maxWorkers=2": javaScriptService("vitest"),
  "vitest run --maxWorkers=2 --pool=threads": javaScriptService("vitest"),
  "pytest -n 2 --dist loadfile": PYTHON_SERVICE,
})) {
  test(`${command} gives each file its own node`, { timeout: 300_000 }, async (t) => {
    const project = mkdtempSync(join(FLOTILLA_FRAMEWORKS, "project-"));
    for (const [name, text] of Object.entries({ ...files, "package.json": "{}" })) {
      mkdirSync(dirname(join(project, name)), { recursive: true });
      writeFileSync(join(project, name), text);
    }
    const tests = new Process(FLOTILLA, ["try", ...command.split(" ")], { PATH }, { cwd: project, detached: true });
    t.after(async () => {
      await tests.stop("SIGTERM");
      rmSync(project, { recursive: true });
    });
    assert.equal(await tests.ended, 0, tests.output);
    assert.equal(countNodes(tests.output), 2);
    assert.doesNotMatch(tests.output, /FlotillaWarning|\bWARN\b|Traceback|did not exit|failed to exit/);
  });
}
