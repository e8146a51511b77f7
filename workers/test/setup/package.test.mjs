// Installs the result of `npm pack` as a user does, beside the oldest and the newest supported socket.io.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { copyFileSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { ask, connect } from "../lib/clients.mjs";
import { path, startCluster } from "../lib/cluster.mjs";
import { startLoad } from "../lib/load.mjs";

const { devDependencies } = JSON.parse(readFileSync(path("package.json"), "utf8"));

for (const version of ["4.6.0", devDependencies["socket.io"]]) {
  test(`the packed package works with socket.io ${version}: types, require, import and a handover`, async (t) => {
    const cluster = await startCluster(t, 1);
    const file = (name) => join(cluster.directory, name);
    const run = async (command, ...args) =>
      (await promisify(execFile)(command, args, { cwd: file(".") })).stdout.trim();
    const start = async (name) => {
      const worker = cluster.spawn(file(name));
      await worker.until("a linked worker", () => /^ready$/m.test(worker.output));
      return worker;
    };

    writeFileSync(file("package.json"), "{}");
    const packages = [
      file(await run("npm", "pack", "--silent", path("node"))),
      `socket.io@${version}`,
      `@types/node@${devDependencies["@types/node"]}`,
    ];
    await run("npm", "install", "--prefer-offline", "--no-audit", "--ignore-scripts", ...packages);
    const loaded = await run(
      process.execPath,
      "-r",
      "@flotilla/socket.io/emitter",
      "-p",
      "Object.keys(require.cache).join()",
    );
    assert.doesNotMatch(loaded, /node_modules.socket\.io/);
    for (const flag of ["--require", "--import"]) {
      const probe = 'import { Server } from "socket.io"; console.log(typeof new Server().session)';
      assert.equal(
        await run(process.execPath, flag, "@flotilla/socket.io/register", "--input-type=module", "--eval", probe),
        "function",
      );
    }
    for (const name of ["app.cts", "app.mts"]) copyFileSync(path("test/apps/typed.ts"), file(name));
    // The declarations of socket.io 4.6.0 have an error of their own. `npm run check` checks those of this package.
    await run(
      path("node_modules/.bin/tsc"),
      ..."--strict --skipLibCheck --module node16 --lib es2022 app.cts app.mts".split(" "),
    );
    if (version !== "4.6.0") {
      copyFileSync(path("test/apps/own-direct.ts"), file("own.cts"));
      await run(
        path("node_modules/.bin/tsc"),
        ..."--strict --skipLibCheck --noEmit --module node16 own.cts".split(" "),
      );
    }
    for (const name of ["app.cjs", "app.mjs"]) {
      const worker = await start(name);
      assert.equal(await ask(await connect(t, cluster.nodes[0].url), "double", 21), 42);
      assert.equal(await worker.stop("SIGTERM"), 0);
    }

    copyFileSync(path("test/apps/counter.js"), file("counter.js"));
    const first = await start("counter.js");
    const load = await startLoad(t, cluster.nodes);
    await start("counter.js");
    assert.equal(await first.stop("SIGTERM"), 0);
    await load.progress();
    await load.finish();
  });
}
