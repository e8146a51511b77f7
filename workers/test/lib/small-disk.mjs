// A file system that a test can fill. It needs user namespaces, but no root.

import { spawnSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Process } from "./cluster.mjs";

const OWN_MOUNTS = ["--map-root-user", "--mount"];

/** The reason to skip a test with a small disk, or false. */
export const lacksSmallDisk = () =>
  spawnSync("unshare", [...OWN_MOUNTS, "true"]).status !== 0 && "needs user namespaces";

/**
 * Resolves to a folder on a file system of 20 MB, which only one process has mounted.
 * @param {import("node:test").TestContext} t
 */
export async function smallDisk(t) {
  const folder = mkdtempSync(join(tmpdir(), "flotilla-disk-"));
  const script = 'mount -t tmpfs -o size=20000000 tmpfs "$0" && echo mounted && exec cat';
  const holder = new Process("unshare", [...OWN_MOUNTS, "sh", "-c", script, folder], {}, { stdio: "pipe" });
  t.after(async () => {
    await holder.stop("SIGKILL");
    rmSync(folder, { recursive: true });
  });
  await holder.until("the mount", () => holder.output.includes("mounted"));
  return `/proc/${holder.pid}/root${folder}`;
}
