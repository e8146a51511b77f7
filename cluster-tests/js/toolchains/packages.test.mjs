// Each package manager installs the node's packages from files, and asks no registry for them.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { path } from "../../../workers/test/lib/cluster.mjs";
import { Project, skip } from "./projects.mjs";

const OWN = `linux-${process.arch}`;

/** A registry without packages. Resolves to its address, and the list of its requests. */
async function emptyRegistry(t) {
  const requests = [];
  const server = createServer((request, response) => {
    requests.push(request.url);
    response.writeHead(404).end("{}");
  }).listen(0, "127.0.0.1");
  t.after(() => server.close().closeAllConnections());
  await once(server, "listening");
  return { url: `http://127.0.0.1:${server.address().port}/`, requests };
}

/** Packs a script in the program's place. With `isForAll`, also for macOS, as `make dist-all` does. */
function pack(version, isForAll) {
  const command = `python -B "${path("../deploy/pack_node.py")}" parts . ${version}`;
  return `rm -f flotilla-node-*.tgz; mkdir -p parts; touch parts/{LICENSE,THIRD-PARTY-NOTICES}
    printf '#!/bin/sh\\necho program ${version}' > parts/flotilla
    ${isForAll ? `${command} arm64 "" macOS; export NPM_PLATFORMS=darwin-arm64` : ""}
    ${command} $(uname -m) 2.17`;
}

for (const [name, add, run, yarn] of [
  ["npm", "npm install --no-audit --save-optional", "npx --no --"],
  ["pnpm", "pnpm add --save-optional", "pnpm exec"],
  ["Yarn 1", "yarn add --optional", "yarn run", 1],
  ["Yarn 4", "yarn add --optional", "yarn run", 4],
  ["Bun", "bun add --optional", "bun run"],
])
  test(`${name} installs and upgrades the node without a registry`, { skip }, async (t) => {
    const { url, requests } = await emptyRegistry(t);
    const files = { "package.json": { name: "chat" }, ".npmrc": `registry=${url}`, ".yarnrc": `registry "${url}"` };
    if (yarn === 4) files[".yarnrc.yml"] = `npmRegistryServer: ${url}\nunsafeHttpWhitelist: [127.0.0.1]`;
    const project = new Project(t, files, yarn);
    project.env.npm_config_registry = url;
    for (const [version, isForAll] of [
      ["1.0.0", false],
      ["1.1.0", true],
    ]) {
      await project.run(pack(version, isForAll));
      const flag = isForAll && yarn === 1 ? "--ignore-platform" : "";
      const output = await project.run(`${add} ${flag} ./flotilla-node-*${version}.tgz
        rm -rf node_modules; ${add.split(" ")[0]} install; ${run} flotilla`);
      assert.match(output, RegExp(`^program ${version}$`, "m"));
    }
    assert.deepEqual(
      requests.filter((url) => url.includes("flotilla")),
      [],
    );
  });

test("the launcher of a release fetches its program from a registry", { skip }, async (t) => {
  const project = new Project(t, {});
  await project.run(pack("1.0.0"), { FOR_REGISTRY: "1" });
  const launcher = JSON.parse(await project.run("tar -xOf flotilla-node-1.0.0.tgz package/package.json"));
  assert.deepEqual(launcher.optionalDependencies, { [`@flotilla/node-${OWN}`]: "1.0.0" });
  const output = await project.run("echo {} > package.json; npm install --offline ./*.tgz; npx --no -- flotilla");
  assert.match(output, /^program 1\.0\.0$/m);
});
