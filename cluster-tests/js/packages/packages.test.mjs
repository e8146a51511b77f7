// What the packages in FLOTILLA_DIST carry beside the program. cluster-tests/tests/packages.rs runs the program in them.

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { cpSync, existsSync, mkdirSync, mkdtempSync, readFileSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { after, before, test } from "node:test";
import { fileURLToPath } from "node:url";

const ROOT = fileURLToPath(new URL("../../..", import.meta.url));
const DIST = process.env.FLOTILLA_DIST;
const work = mkdtempSync(join(tmpdir(), "flotilla-packages-"));
const shell = (script) => execFileSync("bash", ["-euc", script], { cwd: work, encoding: "utf8", env: { ...process.env, DIST, ROOT } });
const read = (...path) => readFileSync(join(...path), "utf8");
const filesIn = (folder, ending) => readdirSync(folder, { recursive: true }).filter((name) => name.endsWith(ending)).map((name) => join(folder, name));

before(() => {
  shell(`mkdir archive deb npm
    tar -xzf "$DIST"/*.tar.gz -C archive --strip-components=1
    tar -xzf "$DIST"/flotilla-socket.io-*.tgz -C npm --strip-components=1
    dpkg-deb --extract "$DIST"/*.deb deb`);
});
after(() => rmSync(work, { recursive: true }));

test("each package has a checksum that fits", () => {
  const checked = shell('cd "$DIST" && sha256sum --check SHA256SUMS').trim().split("\n");
  const packages = readdirSync(DIST).filter((name) => name !== "SHA256SUMS");
  assert.deepEqual(checked.sort(), packages.map((name) => `${name}: OK`).sort());
});

test("lintian finds no error", () => {
  shell('lintian --fail-on error "$DIST"/*.deb');
});

test("the archive, the .deb, the npm package and the wheel carry our licence", () => {
  shell('python3 -m zipfile --extract "$DIST"/flotilla_worker-*.whl wheel');
  for (const name of ["archive", "npm", "wheel"]) {
    assert.deepEqual(filesIn(join(work, name), "LICENSE").map((file) => read(file)), [read(ROOT, "LICENSE")], name);
  }
  assert.match(read(work, "deb/usr/share/doc/flotilla/copyright"), /common-licenses\/Apache-2\.0.*\/usr\/share\/flotilla\/THIRD-PARTY-NOTICES/s);
});

test("the archive and the .deb carry the worker protocol and the stored formats", () => {
  for (const folder of ["archive", "deb/usr/share/doc/flotilla"]) {
    for (const page of ["workers/PROTOCOL.md", "workers/client/PROTOCOL.md", "proto/FORMATS.md"]) {
      assert.equal(read(work, folder, page).split("\n")[0], read(ROOT, page).split("\n")[0]);
    }
  }
});

test("the notices name each crate whose paths are in the program, and the source of those under the MPL", () => {
  const notices = read(work, "archive/THIRD-PARTY-NOTICES");
  assert.equal(read(work, "deb/usr/share/flotilla/THIRD-PARTY-NOTICES"), notices);
  // The places of panics tell which crates the linker has taken, whatever cargo says.
  const folders = shell("LC_ALL=C grep -aoP '/registry/src/[^/]+/\\K[\\w.+-]+(?=/src/)' archive/flotilla | sort -u").trim().split("\n");
  assert.ok(folders.length > 50, folders.join());
  // The tests' build has the features of the whole workspace, and with them a few more crates.
  const shipped = shell('cd "$ROOT" && cargo tree --locked --package flotilla --edges normal --prefix none');
  for (const [name, version] of folders.map((folder) => folder.split(/-(?=\d+\.\d+\.\d)(.*)/))) {
    if (shipped.includes(`\n${name} v${version}`)) assert.ok(notices.includes(`\nFor ${name} ${version}\n`), `${name} ${version}`);
  }
  assert.match(notices, /source code at:\n {4}imbl (\S+): https:\/\/crates\.io\/crates\/imbl\/\1\n/);
  assert.match(notices, /For tikv-jemalloc-sys .*\n\nUnless otherwise specified, files in the jemalloc source/);
});

test("the notices name each npm package in the source maps of the files for browsers", () => {
  const notices = read(work, "archive/THIRD-PARTY-NOTICES");
  const named = new Set(notices.slice(notices.indexOf("The files for browsers"), notices.indexOf("\nFor ")).split(/,? |\n/));
  const maps = ["socket.io-client/dist", "@socket.io/admin-ui/ui/dist"].flatMap((folder) => filesIn(join(ROOT, "node/web/node_modules", folder), ".map"));
  const bundled = maps.flatMap((map) => JSON.parse(read(map)).sources).flatMap((source) => source.match(/.*node_modules\/((?:@[^/]+\/)?[^/]+)/)?.[1] ?? []);
  assert.ok(bundled.includes("vue"));
  assert.deepEqual([...new Set(bundled)].filter((name) => !named.has(name)), []);
});

test("the check of licences refuses a crate that a package cannot carry", () => {
  const project = join(work, "project");
  for (const file of ["deploy/notices.py", "LICENSE", "node/web/NOTICES", "node/web/package.json"]) cpSync(join(ROOT, file), join(project, file));
  function writeCrate(folder, manifest) {
    mkdirSync(join(folder, "src"), { recursive: true });
    writeFileSync(join(folder, "src/lib.rs"), "");
    writeFileSync(join(folder, "Cargo.toml"), `[package]\nversion = "1.0.0"\nedition = "2024"\n${manifest}`);
  }
  function check(licence) {
    writeCrate(join(work, "other"), `name = "other"\n${licence && `license = "${licence}"`}`);
    shell("cd project && cargo generate-lockfile --quiet --offline");
    return spawnSync(join(project, "deploy/notices.py"), { encoding: "utf8" });
  }
  writeCrate(project, 'name = "flotilla"\n[dependencies]\nother.path = "../other"');

  assert.match(check("MIT").stderr, /^other 1\.0\.0 has no file with the text of its licence/);
  writeFileSync(join(work, "other/COPYING"), "The terms of the other crate.");
  for (const licence of ["GPL-3.0-only", "MIT AND GPL-2.0-only", "(MIT OR ISC) AND SSPL-1.0", ""]) {
    const { status, stderr } = check(licence);
    assert.equal(status, 1, licence);
    assert.match(stderr, /^other 1\.0\.0 has the licence/);
  }
  for (const licence of ["GPL-2.0-only OR MIT", "(GPL-2.0-only OR ISC) AND Zlib"]) {
    assert.match(check(licence).stdout, /For other 1\.0\.0\n\nThe terms of the other crate\./);
  }
});

test("no link in a package leads to a file that it lacks", () => {
  let count = 0;
  for (const page of ["archive", "deb", "npm"].flatMap((name) => filesIn(join(work, name), ".md"))) {
    for (const [, link] of read(page).replace(/```.*?```/gs, "").matchAll(/\]\(([^)#:\s]+)[)#]/g)) {
      assert.ok(existsSync(join(dirname(page), link)), `${page}: ${link}`);
      count += 1;
    }
  }
  assert.ok(count > 200, `only ${count} links are left`);
});

test("bash completes commands, and the manual page lists them", () => {
  for (const share of ["archive/share", "deb/usr/share"]) {
    const complete = `. ${share}/bash-completion/completions/flotilla
      COMP_WORDS=(flotilla stat) COMP_CWORD=1
      set +eu; $(complete -p flotilla | grep -oP -- '-F \\K\\S+') flotilla stat flotilla; echo "\${COMPREPLY[*]}"`;
    assert.equal(shell(complete), "status\n");
    assert.match(shell(`zcat ${share}/man/man1/flotilla.1.gz`), /^\.TH "?flotilla"? "?1.*status/ims);
    assert.match(shell(`cat ${share}/zsh/*/_flotilla`), /^#compdef flotilla/);
    assert.match(read(work, share, "fish/vendor_completions.d/flotilla.fish"), /^complete -c flotilla/m);
  }
});

test("the archive and the .deb name the newest glibc that the program asks for", () => {
  const needed = shell("readelf --version-info archive/flotilla | grep -oP 'Name: GLIBC_\\K[0-9.]+' | sort -V | tail -n 1").trim();
  assert.ok(read(work, "archive/README.md").includes(`glibc ${needed} or newer`), needed);
  assert.ok(shell('dpkg-deb --field "$DIST"/*.deb Depends').includes(`libc6 (>= ${needed})`), needed);
});

test("the settings that the packages install do not run the relay", () => {
  for (const file of ["deb/etc/flotilla.toml", "archive/deploy/node.toml"]) {
    assert.match(shell(`archive/flotilla settings --config ${file} --set cluster.allow_plain=true`), /^apps\b.*\[\]/m);
  }
});

test("the .deb refuses an upgrade of a node with a removed setting or value, unless `install` has set it up", () => {
  shell('dpkg-deb --control "$DIST"/*.deb control');
  const removed = 'compatibility = "0.1.9"   # ours\n';
  for (const [files, refused] of [
    [{}],
    [{ "flotilla.toml": `# ${removed}[cluster]\nstall_grace = "500ms"\nmax_feature_level = 11` }],
    [{ "flotilla.env": "FLOTILLA_COMPATIBILITY=0.1.9" }],
    [{ "flotilla.toml": removed, "flotilla/machine.toml": "" }],
    [{ "flotilla.toml": 'cluster.stall_grace = "0s"', "flotilla.env": "FLOTILLA_CLUSTER__STALL_GRACE=2s" }],
    [{ "flotilla.toml": removed }, "flotilla.toml: compatibility was removed"],
    [{ "flotilla.toml": "[cluster]\nrelay_timeout = '8s'" }, "flotilla.toml: cluster.relay_timeout was removed"],
    [{ "flotilla.toml": 'cluster = { stall_grace = "0s", lease = "3s" }' }, "flotilla.toml: cluster.stall_grace can"],
    [{ "flotilla.env": "FLOTILLA_CLUSTER__MAX_FEATURE_LEVEL=10" }, "flotilla.env: cluster.max_feature_level must"],
  ]) {
    const root = mkdtempSync(join(work, "root-"));
    mkdirSync(join(root, "etc/flotilla"), { recursive: true });
    for (const [name, text] of Object.entries(files)) writeFileSync(join(root, "etc", name), text);
    const env = { PATH: process.env.PATH, DPKG_ROOT: root };
    const { status, stderr } = spawnSync(join(work, "control/preinst"), ["upgrade", "0.2.0"], { encoding: "utf8", env });
    assert.equal(status, refused ? 1 : 0, JSON.stringify(files));
    assert.match(stderr, refused ? RegExp(`^/etc/${refused}.*upgrade steps of 0.3.0`) : /^$/);
  }
});
