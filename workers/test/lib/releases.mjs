// The program and the worker packages of the last release. cluster-tests/released/README.md says when they are available.

import { execFileSync, spawnSync } from "node:child_process";
import { cpSync, existsSync, mkdirSync, readFileSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";

const ROOT = fileURLToPath(new URL("../../../", import.meta.url));
const table = readFileSync(join(ROOT, "cluster-tests/released/releases.toml"), "utf8");

/** The commit of each release, from the oldest on. The functions below take a version or its commit. */
export const RELEASES = Object.fromEntries([...table.matchAll(/^"([\d.]+)" = "(\w+)"$/gm)].map((row) => row.slice(1)));

export const NEWEST_RELEASE = Object.keys(RELEASES).at(-1);

function commitOf(release) {
  const commit = RELEASES[release] ?? release;
  if (!Object.values(RELEASES).includes(commit)) throw new Error(`${release} is not a release`);
  return commit;
}

function skip(t, reason) {
  if (process.env.FLOTILLA_REQUIRE_RELEASES === "1") throw new Error(reason);
  t.skip(reason);
}

/** The place of the release's program, which may be missing. */
export const programOf = (release) => join(ROOT, "target/released", commitOf(release), "flotilla");

/** Returns the path of the release's program. If that is missing, this skips the test `t`, which must then return. */
export function releasedProgram(t, release) {
  if (existsSync(programOf(release))) return programOf(release);
  skip(t, `needs the program of the release ${release}: run cluster-tests/released/binary.sh ${commitOf(release)}`);
  return undefined;
}

/** Whether Git has the release. If not, this skips the test `t`, which must then return. */
export function hasSources(t, release) {
  const args = ["--git-dir", join(ROOT, ".git"), "cat-file", "-e", `${commitOf(release)}^{commit}`];
  if (spawnSync("git", args).status === 0) return true;
  skip(t, `needs the release ${release} in the Git history: use a full clone, or run git fetch --unshallow`);
  return false;
}

/** Unpacks the release's packages and test applications. Returns its folder `workers`. Check `hasSources` first. */
export function unpackRelease(release, directory) {
  const archive = execFileSync("git", ["archive", commitOf(release), "workers"], { cwd: ROOT, maxBuffer: 2 ** 26 });
  execFileSync("tar", ["-x", "-C", directory], { input: archive });
  const workers = join(directory, "workers");
  // The released package is found first, and its dependencies one folder above.
  mkdirSync(join(workers, "node_modules/@flotilla"), { recursive: true });
  cpSync(join(workers, "node"), join(workers, "node_modules/@flotilla/socket.io"), { recursive: true });
  symlinkSync(join(ROOT, "workers/node_modules"), join(directory, "node_modules"));
  return workers;
}
