// From the packages of all systems, the printed commands choose the one program that fits.

import assert from "node:assert/strict";
import { existsSync, readFileSync, readdirSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { BUILT, OFFLINE, PIP, ROOT, printed, project, shell, unpack } from "./packed.mjs";

for (const [target, archive, npm, wheel] of [
  ["x86_64-unknown-linux-gnu", "linux-x86_64", "linux-x64", "manylinux2014_x86_64"],
  ["x86_64-unknown-linux-musl", "linux-x86_64-musl", "linux-x64-musl", "musllinux_1_1_x86_64"],
  ["aarch64-unknown-linux-gnu", "linux-aarch64", "linux-arm64", "manylinux_2_17_aarch64"],
  ["aarch64-unknown-linux-musl", "linux-aarch64-musl", "linux-arm64-musl", "musllinux_1_1_aarch64"],
  ["x86_64-apple-darwin", "macos-x86_64", "darwin-x64", "macosx_14_0_x86_64"],
  ["aarch64-apple-darwin", "macos-arm64", "darwin-arm64", "macosx_14_0_arm64"],
  ["x86_64-pc-windows-gnu", "windows-x86_64", "win32-x64", "win_amd64"],
]) {
  test(`npm, pip and the archive have the program for ${target}`, () => {
    assert.ok(existsSync(join(BUILT, "programs", target)), "the build has failed: see the output of systems-packages");
    const folder = project();
    const [os, cpu, libc = "glibc"] = npm.split("-");
    shell(folder, `npm ${printed("npm")} --os=${os} --cpu=${cpu} --libc=${libc}`, OFFLINE);
    assert.deepEqual(readdirSync(join(folder, "node_modules/@flotilla")), ["node", `node-${npm}`]);
    shell(folder, `${PIP} ${printed("pip")} --no-deps --platform ${wheel} --target pip`);
    const program = os === "win32" ? "flotilla.exe" : "flotilla";
    for (const place of [`node_modules/@flotilla/node-${npm}`, "pip/bin", unpack(archive)]) {
      shell(folder, `cmp ${place}/${program} ${BUILT}/programs/${target}/${program}`);
    }
  });
}

test("a lock file from Windows installs the program for Linux", () => {
  const script = `npm ${printed("npm")} --os=win32; npm ci; node_modules/.bin/flotilla --version`;
  assert.match(shell(project(), script, OFFLINE), /^flotilla \d/m);
});

test("the production guide copies no program with the application, which still installs", () => {
  const [copy] = readFileSync(join(ROOT, "docs/operations/deploying-with-systemd.md"), "utf8").match(
    /^cp -R app\.js .*/m,
  );
  const folder = project();
  const app = join(folder, "flotilla/app");
  shell(folder, `npm ${printed("npm")}`, OFFLINE);
  shell(folder, "npm install --prefer-offline --no-audit socket.io@4.8 ./flotilla-socket.io-*.tgz");
  shell(folder, `mkdir -p ${app}; touch app.js; ${copy}`);
  assert.doesNotMatch(readdirSync(app).join(), /flotilla-node/);
  // The cache of this machine has the programs, unlike that of a server.
  shell(app, "npm ci --omit=dev --no-audit --cache empty-cache");
  assert.deepEqual(readdirSync(join(app, "node_modules/@flotilla")), ["socket.io"]);
});

test("each package has one checksum", () => {
  const dist = join(BUILT, "dist");
  const expected = readdirSync(dist).flatMap((name) => (name === "SHA256SUMS" ? [] : `${name}: OK`));
  assert.deepEqual(shell(dist, "sha256sum --check SHA256SUMS").trim().split("\n").sort(), expected.sort());
});
