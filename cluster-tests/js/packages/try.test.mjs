// The script of `make try` installs a program and the worker package into a project, and its printed commands work.

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { FLOTILLA, path } from "../../../workers/test/lib/cluster.mjs";

const PYTHON = path(".venv/bin/python");
const OPTIONS = {
  encoding: "utf8",
  env: { ...process.env, FLOTILLA_BIN: undefined, FLOTILLA_DIST: undefined, VIRTUAL_ENV: undefined },
};
const install = (env) =>
  spawnSync(PYTHON, ["-B", path("../deploy/try_in_project.py"), FLOTILLA], {
    ...OPTIONS,
    env: { ...OPTIONS.env, ...env },
  });

function newProject(t, ...files) {
  const folder = mkdtempSync(join(tmpdir(), "ann's app "));
  t.after(() => rmSync(folder, { recursive: true }));
  for (const file of files) writeFileSync(join(folder, file), "{}");
  return folder;
}

for (const [file, load, packed] of [
  ["package.json", "node -e 'require(\"@flotilla/socket.io\")'", /^flotilla-socket\.io-[\d.]+tgz$/],
  ["main.py", "python -c 'import flotilla_socketio'", /^flotilla_worker-[\w.-]+whl$/],
])
  test(`a project with ${file} gets both packages, but none of the program that production would copy`, (t) => {
    const APP = newProject(t, file);
    if (file === "main.py") execFileSync(PYTHON, ["-m", "venv", "--without-pip", join(APP, ".venv")]);
    const { status, stdout, stderr } = install({ APP });
    assert.equal(status, 0, stderr);
    assert.match(
      readdirSync(APP)
        .filter((name) => name.startsWith("flotilla"))
        .join(),
      packed,
    );
    const [enter, init] = stdout.match(/^ {2}.*/gm);
    const steps = spawnSync("bash", ["-ec", [enter, init, load].join("\n")], OPTIONS);
    assert.equal(steps.status, 0, steps.stderr);
    assert.match(steps.stdout, /Wrote into flotilla/);
    assert.match(steps.stderr, /not optimised/);
  });

test("each mistake names its fix", (t) => {
  for (const [env, fix] of [
    [{ APP: "" }, /make try APP=/],
    [{ APP: join(newProject(t), "typo") }, /is no folder/],
    [{ APP: newProject(t, "package.json", "main.py") }, /BACKEND=node/],
    [{ APP: newProject(t), BACKEND: "go" }, /node or python/],
    [{ APP: newProject(t, "main.py") }, /APP_PYTHON=/],
  ]) {
    const { status, stderr } = install(env);
    assert.equal(status, 1);
    assert.match(stderr, fix);
  }
});
