// The package as a bundler and a rendering server see it.

import assert from "node:assert/strict";
import { test } from "node:test";
import { gzipSync } from "node:zlib";
import { build } from "esbuild";
import { createElement } from "react";
import { renderToString } from "react-dom/server";
import { connect } from "@flotilla/client";
import * as hooks from "@flotilla/client/react";
import { path } from "../../test/lib/cluster.mjs";

async function bundle(contents) {
  const stdin = { contents, resolveDir: path("client/dist") };
  const options = { bundle: true, minify: true, format: "esm", packages: "external", write: false, metafile: true };
  const { outputFiles, metafile } = await build({ stdin, ...options });
  const imports = Object.values(metafile.outputs).flatMap((output) => output.imports.map((it) => it.path));
  return { bytes: gzipSync(outputFiles[0].contents).length, imports };
}

test("the package with its hooks takes at most 6 kB, and only the hooks need React", async (t) => {
  const all = await bundle('export * from "./index.js"; export * from "./react.js";');
  t.diagnostic(`${all.bytes} bytes`);
  assert.ok(all.bytes <= 6000, `${all.bytes} bytes`);
  assert.deepEqual(all.imports, ["socket.io-client", "react"]);
  assert.deepEqual((await bundle('export * from "./index.js";')).imports, ["socket.io-client"]);
});

for (const address of ["/", "http://127.0.0.1:3001"]) {
  test(`rendering on a server opens no connection to ${address}`, async () => {
    let connections = 0;
    class CountedTransport {
      constructor() {
        connections++;
      }
    }
    const client = connect(address, { socket: { transports: [CountedTransport] }, onError: assert.fail });
    function Page() {
      hooks.useEvent(client, "said", assert.fail);
      hooks.usePublished(client, "doc:1", "typing", assert.fail);
      const room = hooks.useRoom(client, "doc:1");
      return `${hooks.useStatus(client).status} ${room.status} ${hooks.usePresence(client, "doc:1").members}`;
    }
    assert.equal(renderToString(createElement(Page)), "connecting joining null");
    assert.equal(connections, 0);
  });
}

test("outside a browser, an address without a host ends the client", () => {
  const client = connect("/", { onError() {} });
  assert.deepEqual([client.status, client.reason.code], ["ended", "BadAddress"]);
});
