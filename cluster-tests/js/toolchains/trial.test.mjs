// `make try` uses the project's own package manager, and its printed commands run the application on a cluster.

import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { basename, join } from "node:path";
import { test } from "node:test";
import { ask, connect } from "../../../workers/test/lib/clients.mjs";
import { FLOTILLA, path, within } from "../../../workers/test/lib/cluster.mjs";
import { portReserver } from "../../../workers/test/lib/ports.mjs";
import { PATIENCE, Project, skip } from "./projects.mjs";

const NODE_APP = `const io = new (require("socket.io").Server)(require("node:http").createServer().listen(0, "127.0.0.1"));
io.on("connection", (socket) => socket.on("echo", (text, ack) => ack(text)));`;
const PYTHON_APP = `import socketio, uvicorn
sio = socketio.AsyncServer(async_mode="asgi")
sio.on("echo", lambda sid, text: text)
if __name__ == "__main__":
    uvicorn.run(socketio.ASGIApp(sio), port=0)`;
const PYPROJECT = '[project]\nname = "chat"\nversion = "1"\nrequires-python = ">=3.10"\ndependencies = ["uvicorn"]\n';
const LOCK_FILES = /^(package-lock\.json|pnpm-lock\.yaml|yarn\.lock|bun\.lock|uv\.lock)$/;

/** A server that depends on another package of its workspace. */
const workspace = (shared, start = "node server.js") => ({
  "package.json": { private: true, workspaces: ["apps/*"] },
  "apps/shared/package.json": { name: "shared", version: "1.0.0" },
  "apps/chat/package.json": {
    name: "chat",
    version: "1.0.0",
    scripts: { start },
    dependencies: { shared, "socket.io": "4" },
  },
  "apps/chat/server.js": NODE_APP,
});

const PROJECTS = {
  "a folder with only a script": {
    files: { "app.js": NODE_APP },
    trial: "npx flotilla try node app.js",
    lockFile: "package-lock.json",
  },
  "a workspace of pnpm": {
    files: { ...workspace("workspace:*"), "pnpm-workspace.yaml": "packages: [apps/*]" },
    setUp: "pnpm install",
    trial: "pnpm exec flotilla try pnpm start",
    lockFile: "pnpm-lock.yaml",
  },
  "a workspace of Yarn 1": {
    files: workspace("1.0.0"),
    setUp: "yarn install",
    trial: "yarn run flotilla try yarn start",
    lockFile: "yarn.lock",
  },
  "a workspace of Yarn 4": {
    files: workspace("workspace:*"),
    yarn: 4,
    setUp: "yarn install",
    trial: "yarn run flotilla try yarn start",
    lockFile: "yarn.lock",
  },
  "a workspace of Bun": {
    files: {
      ...workspace("workspace:*", "bun server.js"),
      "apps/chat/server.js": `require("@flotilla/socket.io/register");\n${NODE_APP}`,
    },
    setUp: "bun install",
    trial: "bun run flotilla try bun start",
    lockFile: "bun.lock",
  },
  "a project of uv": {
    files: { "pyproject.toml": PYPROJECT, "main.py": PYTHON_APP },
    setUp: "uv sync",
    afterwards: "uv sync --locked; uv sync --locked --dry-run --python-platform aarch64-apple-darwin",
    trial: "uv run flotilla try python main.py",
    lockFile: "uv.lock",
  },
  "a front end at port 3001, a .env and a reloader, below Yarn 1": {
    files: {
      "package.json": {
        name: "chat",
        scripts: {
          start: 'concurrently "vite --port 3001 --strictPort" "dotenv -- nodemon --watch . --ext \'*\' server.js"',
        },
        dependencies: { concurrently: "9", "dotenv-cli": "8", nodemon: "3", "socket.io": "4", vite: "6" },
      },
      ".env": 'NODE_OPTIONS="--require ./setup.js"\n',
      "setup.js": "globalThis.isSetUp = true;",
      "server.js": `if (!isSetUp) process.exit(1);\n${NODE_APP}`,
    },
    setUp: "yarn install",
    trial: "yarn run flotilla try yarn start",
    lockFile: "yarn.lock",
    output: /^(?![^]*(restarting|NOT on|Warning))(?=[^]*Program +server\.js)/,
  },
  "a Python server in a script of npm, with its own PYTHONPATH": {
    files: {
      "main.py": `import settings\n${PYTHON_APP}`,
      "lib/settings.py": "",
      "run.sh": "PYTHONPATH=lib exec python main.py",
    },
    setUp: "uv venv; uv pip install uvicorn",
    trial: "flotilla try python main.py",
    command: "flotilla try sh run.sh",
  },
  "an environment of uv without a lock file": {
    files: { "main.py": PYTHON_APP },
    setUp: "uv venv; uv pip install uvicorn",
    trial: "flotilla try python main.py",
  },
};

for (const [name, { files, yarn, setUp = "", afterwards = "", trial, lockFile, command, output }] of Object.entries(
  PROJECTS,
))
  test(`${name} runs on a cluster with the printed commands`, { skip }, async (t) => {
    const project = new Project(t, files, yarn);
    const APP = join(project.root, "apps/chat/package.json" in files ? "apps/chat" : "");
    await project.run(setUp);
    const printed = await project.run(`python -B "${path("../deploy/try_in_project.py")}" "${FLOTILLA}"`, { APP });
    await project.run(afterwards);
    const commands = printed.split("Run your application on")[1].match(/(?<=^ {2}).*/gm);
    assert.equal(commands.at(-1), trial);
    const lockFiles = readdirSync(project.root, { recursive: true }).filter(
      (file) => LOCK_FILES.test(basename(file)) && !/node_modules|\.venv/.test(file),
    );
    assert.deepEqual(lockFiles, lockFile ? [lockFile] : []);

    const reserve = await portReserver(t);
    const env = {};
    for (const port of ["LISTEN", "ADMIN", "GATEWAY", "PUSH"])
      env[`FLOTILLA_${port}__ADDRESS`] = `127.0.0.1:${await reserve()}`;
    const running = project.start([...commands.slice(0, -1), command ?? trial].join("\n"), env);
    await running.until("the greeting", () => running.output.includes("kill -9"), PATIENCE);
    const client = await connect(t, `http://${env.FLOTILLA_LISTEN__ADDRESS}`);
    assert.equal(await ask(client, "echo", "ahoy"), "ahoy");
    client.close();
    if (output) assert.match(running.output, output);

    project.signal(running, "SIGINT");
    await within("the end of all processes", running.ended, () => running.output);
  });
