// The worker packages of a release, from the Git history.

import { execFileSync } from "node:child_process";
import { cpSync, mkdirSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import { path } from "./cluster.mjs";

/** Unpacks the release's packages and test applications. Returns its folder `workers`. */
export function unpackRelease(commit, directory) {
  const archive = execFileSync("git", ["archive", commit, "workers"], { cwd: path(".."), maxBuffer: 2 ** 26 });
  execFileSync("tar", ["-x", "-C", directory], { input: archive });
  const workers = join(directory, "workers");
  // The released package is found first, and its dependencies one folder above.
  mkdirSync(join(workers, "node_modules/@flotilla"), { recursive: true });
  cpSync(join(workers, "node"), join(workers, "node_modules/@flotilla/socket.io"), { recursive: true });
  symlinkSync(path("node_modules"), join(directory, "node_modules"));
  return workers;
}
