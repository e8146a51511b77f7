// Runs the applications of `apps/launched` as a shell would, with all the processes that their launchers start.

import { readFileSync, readdirSync, readlinkSync } from "node:fs";
import { setTimeout as delay } from "node:timers/promises";
import { Process, leanPython, path } from "./cluster.mjs";

const LAUNCHERS = path(".venv/launchers");
const PROBE_INTERVAL_MS = 100;
const TCP_LISTEN = "0A";

function attempt(read, fallback) {
  try {
    return read();
  } catch {
    return fallback; // The process has ended.
  }
}

class Launched extends Process {
  /** The ids of the processes that have not ended. */
  get group() {
    const fieldsOf = (pid) => attempt(() => readFileSync(`/proc/${pid}/stat`, "utf8").split(") ")[1].split(" "), []);
    const isMember = ([state, , group]) => Number(group) === this.pid && state !== "Z";
    return readdirSync("/proc").filter((pid) => /^\d+$/.test(pid) && isMember(fieldsOf(pid)));
  }

  /** The application's own port. The system chooses it, and not every launcher prints it. */
  url() {
    return this.untilStarted("an open port", () => {
      const descriptors = this.group.flatMap((pid) =>
        attempt(() => readdirSync(`/proc/${pid}/fd`), []).map((fd) => `/proc/${pid}/fd/${fd}`),
      );
      const files = descriptors.map((link) => attempt(() => readlinkSync(link)));
      const rows = readFileSync("/proc/net/tcp", "utf8").split("\n");
      const own = rows
        .map((row) => row.trim().split(/\s+/))
        .find((row) => row[3] === TCP_LISTEN && files.includes(`socket:[${row[9]}]`));
      return own && `http://127.0.0.1:${parseInt(own[1].split(":")[1], 16)}`;
    });
  }

  /** Like `until`, but leaves the cores to the processes that start. */
  untilStarted(what, probe) {
    return this.until(what, () => delay(PROBE_INTERVAL_MS).then(probe));
  }

  signalGroup(signal) {
    attempt(() => process.kill(-this.pid, signal));
  }

  says(pattern) {
    return this.until(`${pattern}`, () => pattern.test(this.output));
  }
}

/** `line` is an array, or a command with spaces between its arguments. Without `cluster`, Flotilla has no part. */
export function launch(t, line, env, cluster) {
  const [command, ...args] = Array.isArray(line) ? line : line.split(" ");
  const variables = {
    PATH: [path(".venv/bin"), `${LAUNCHERS}/bin`, path("node_modules/.bin"), process.env.PATH].join(":"),
    PYTHONPATH: `${path("python")}:${LAUNCHERS}`,
    PYTHONUNBUFFERED: "1",
    ...leanPython(env),
    ...(cluster && { FLOTILLA_URL: cluster.nodes[0].workersUrl, FLOTILLA_KEY: cluster.key }),
    ...env,
  };
  const launched = new Launched(command, args, variables, { cwd: path("test/apps/launched"), detached: true });
  t.after(() => launched.signalGroup("SIGKILL"));
  return launched;
}
