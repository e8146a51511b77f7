// The manual's commands for launchers.

import assert from "node:assert/strict";
import { readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { connect } from "../lib/clients.mjs";
import { path, startCluster } from "../lib/cluster.mjs";
import { launch } from "../lib/launch.mjs";

const SERVER = `const http = require("node:http").createServer().listen(0, "127.0.0.1");
const io = new (require("socket.io").Server)(http);`;

/** Resolves to a function that runs a line of the shell in a project with these files. */
async function project(t, files) {
  const cluster = await startCluster(t, 1);
  for (const [name, text] of Object.entries(files)) writeFileSync(join(cluster.directory, name), text);
  symlinkSync(path("node_modules"), join(cluster.directory, "node_modules"));
  const [{ url }] = cluster.nodes;
  const env = {
    PROJECT: cluster.directory,
    npm_config_update_notifier: "false",
  };
  return { url, run: (line) => launch(t, ["sh", "-c", `cd "$PROJECT" && ${line}`], env, cluster) };
}

test("the guide's command reaches below a loader, and -r alone prints a hint", async (t) => {
  const { url, run } = await project(t, {
    "package.json": '{"scripts": {"start": "node loader.js"}}',
    "loader.js": 'require("node:child_process").fork("server.js", { execArgv: [] });',
    "server.js": SERVER,
  });
  const right = run(/^NODE_OPTIONS=.*/m.exec(readFileSync(path("../docs/getting-started/nodejs.md"), "utf8"))[0]);
  await right.says(/linked to/);
  await connect(t, url);
  await run("node -r @flotilla/socket.io/register loader.js").says(/^FlotillaWarning: .*NODE_OPTIONS/m);
  assert.doesNotMatch(right.output, /Warning/);
});
