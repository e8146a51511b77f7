// The script of `make try` installs a program and the worker package into a project, and its printed commands work.

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { mkdirSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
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
    // cluster-tests/js/toolchains runs the trial itself, with each package manager.
    const commands = stdout.match(/^ {2}.*/gm).join("\n");
    assert.match(commands, file === "main.py" ? /flotilla try uvicorn main:app$/ : /npx flotilla try node server\.js$/);
    const steps = spawnSync(
      "bash",
      ["-ec", `${commands.replace(/(?<=flotilla try) .*/, " --help")}\n${load}`],
      OPTIONS,
    );
    assert.equal(steps.status, 0, steps.stderr);
    assert.match(steps.stdout, /^Usage: flotilla try/m);
    assert.match(steps.stderr, /not optimised/);
  });

test("a version that the project has pinned is not raised", (t) => {
  const APP = newProject(t, "main.py");
  writeFileSync(join(APP, "requirements.txt"), "Python_SocketIO[client]==5.10.0\r\n");
  const { status, stderr } = install({ APP, APP_PYTHON: PYTHON });
  assert.equal(status, 1);
  assert.match(stderr, /has python-socketio 5\.10\.0, but a worker needs 5\.11/);
  assert.deepEqual(readdirSync(APP), ["main.py", "requirements.txt"]);
});

test("each mistake names its fix", (t) => {
  for (const [env, fix] of [
    [{ APP: "" }, /make try APP=/],
    [{ APP: join(newProject(t), "typo") }, /is not a directory/],
    [{ APP: newProject(t, "package.json", "main.py") }, /BACKEND=node/],
    [{ APP: newProject(t), BACKEND: "go" }, /node or python/],
    [{ APP: newProject(t, "main.py") }, /APP_PYTHON=/],
    [{ APP: newProject(t, "main.py", "page.js") }, /APP_PYTHON=/],
    [{ APP: newProject(t, "notes.txt") }, /no package\.json, script or Python file/],
  ]) {
    const { status, stderr } = install(env);
    assert.equal(status, 1);
    assert.match(stderr, fix);
  }
});

test("a project gets its own package manager, and a start command that exists", (t) => {
  const script = `import os, project_tools, pathlib, sys
project = pathlib.Path(sys.argv[1])
os.environ["PATH"] = str(project.parent / "bin")
manager = project_tools.find_manager(project)
print(manager.add, "|", project_tools.node_start(project, manager), end="")`;
  const start = '{ "scripts": { "start": "" } }';
  const workspace = '{ "workspaces": ["app"] }';
  const twoLocks = { "app/package.json": "{}", "app/bun.lock": "", "app/package-lock.json": "", "app/app.ts": "" };
  for (const [files, expected] of [
    [{ "app/util.js": "", "app/index.mjs": "" }, /^npm .* node index\.mjs$/],
    [{ "app/package.json": '{ "main": "src/my app.js" }', "app/src/my app.js": "" }, / node 'src\/my app\.js'$/],
    [{ "app/package.json": '{ "packageManager": "yarn@4.1.0", "scripts": { "dev": "" } }' }, /^yarn .* yarn run dev$/],
    [{ ...twoLocks, "bin/bun": "", "bin/npm": "" }, / bun app\.ts$/],
    [{ ...twoLocks, "bin/npm": "" }, /^npm /],
    [{ "app/package.json": start, "pnpm-workspace.yaml": "" }, /^pnpm add \| pnpm start$/],
    [{ "app/package.json": start, "app/pnpm-workspace.yaml": "" }, /^pnpm add --workspace-root /],
    [{ "app/package.json": start, "package.json": workspace, "yarn.lock": "" }, /^yarn add \|/],
    [{ "app/package.json": start, "package.json": "{}", "yarn.lock": "" }, /^npm /],
    [{ "app/package.json": start, "app/package-lock.json": "", "pnpm-workspace.yaml": "" }, /^npm /],
  ]) {
    const folder = newProject(t);
    for (const [name, content] of Object.entries(files)) {
      mkdirSync(dirname(join(folder, name)), { recursive: true });
      writeFileSync(join(folder, name), content, { mode: 0o755 });
    }
    const options = { ...OPTIONS, cwd: path("../deploy") };
    assert.match(execFileSync(PYTHON, ["-B", "-c", script, join(folder, "app")], options), expected);
  }
});
