// The packed `@flotilla/client` in FLOTILLA_DIST, in a Vite project outside the checkout, with the page of the manual.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";

const ROOT = fileURLToPath(new URL("../../..", import.meta.url));
const read = (...path) => readFileSync(join(...path), "utf8");
const block = (language) => read(ROOT, "docs/guides/client-libraries.md").match(`\`\`\`${language}\n([^]*?)\`\`\``)[1];

const MAIN = `import { createRoot } from "react-dom/client";
import { Chat } from "./Chat";
createRoot(document.body).render(<Chat room="doc:7" />);`;

const TYPES = `import { connect, ClientError } from "@flotilla/client";
import { useEvent, usePresence, usePublished, useRoom, useStatus } from "@flotilla/client/react";

interface Emit {
  add(amount: number, ack: (total: number) => void): void;
  note(text?: string): void;
}
type Shapes = { published: { cursor: { x: number } }; info: { name: string } };
const typed = connect<{ said(text: string): void }, Emit, Shapes>(["http://a", "http://b"]);
(await typed.send("add", 1)) satisfies number;
typed.send("note", "hi").id satisfies string;
useEvent(typed, "said", (text) => text.length);
usePublished(typed, "doc:7", "cursor", ({ data }) => data.x);
useRoom(typed, "doc:7").publish("cursor", { x: 1 });
usePresence(typed, "doc:7").members?.[0].info?.name satisfies string | undefined;
useStatus(typed).reason satisfies ClientError | undefined;
// @ts-expect-error
typed.send("add", "1");
// @ts-expect-error
typed.send("subtract", 1);
// @ts-expect-error
typed.send("note");
// @ts-expect-error
useEvent(typed, "said", (text: number) => text);
// @ts-expect-error
typed.join("doc:7").publish("cursor");
// @ts-expect-error
connect("/", { socket: { retries: 3 } });
// @ts-expect-error
connect("/", { token: (_signal: AbortSignal, { rooms }: { rooms: string[] }) => rooms.join() });
connect("/", { token: (signal) => String(signal.aborted) });
connect("/", { privateRooms: true, token: (_signal, { rooms }) => rooms.join() });
useRoom(typed, undefined);

const untyped = connect("/", { socket: { path: "/realtime", query: { version: 2 }, auth: { theme: "dark" } } });
untyped.send("any", 1, "two");
untyped.send("any");
untyped.join("doc:7").publish("any");
useEvent(untyped, "any", (text: string) => text);`;

test("a Vite project installs the package, checks the types of a page, and builds it", (t) => {
  const cwd = mkdtempSync(join(tmpdir(), "flotilla-client-"));
  t.after(() => rmSync(cwd, { recursive: true }));
  const shell = (script) => {
    const { status, stdout, stderr } = spawnSync("bash", ["-euc", script], { cwd, encoding: "utf8" });
    assert.equal(status, 0, stdout + stderr);
  };
  // npm has to add the official client by itself.
  const { "socket.io-client": _official, ...tools } = JSON.parse(
    read(ROOT, "workers/client/package.json"),
  ).devDependencies;
  const compilerOptions = { strict: true, noEmit: true, target: "es2022", module: "preserve", jsx: "react-jsx" };
  const files = {
    "package.json": JSON.stringify({ type: "module", devDependencies: tools }),
    "tsconfig.json": JSON.stringify({ compilerOptions: { ...compilerOptions, skipDefaultLibCheck: true } }),
    "index.html": '<script type="module" src="/main.tsx"></script>',
    "realtime.ts": block("ts"),
    "Chat.tsx": block("tsx"),
    "main.tsx": MAIN,
    "types.ts": TYPES,
  };
  for (const [name, text] of Object.entries(files)) writeFileSync(join(cwd, name), text);

  shell('npm install --prefer-offline --no-audit --no-fund "$FLOTILLA_DIST"/flotilla-client-*.tgz');
  const installed = join(cwd, "node_modules/@flotilla/client");
  assert.deepEqual(readdirSync(installed).sort(), ["LICENSE", "README.md", "dist", "package.json"]);
  assert.equal(read(installed, "LICENSE"), read(ROOT, "LICENSE"));
  assert.equal(JSON.parse(read(installed, "package.json")).dependencies, undefined);

  shell("node_modules/.bin/tsc && node_modules/.bin/vite build");
  const [script] = readdirSync(join(cwd, "dist/assets"));
  assert.match(read(cwd, "dist/assets", script), /flotilla:token/);
});
