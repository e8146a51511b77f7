// Follows the changelog's upgrade steps and the commands of docs/operations/deploying-with-systemd.md#routine-tasks, while clients send.
// The machines begin with the folder, the program and the worker package of the last release.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { NEWEST_RELEASE, RELEASES, hasSources, releasedProgram } from "../../../workers/test/lib/releases.mjs";
import { obstacle, openShell, path } from "./computer.mjs";
import {
  INIT_ON_ALL,
  ROUTINE_TASKS,
  SETUP_STEPS,
  blocks,
  npmInstall,
  onAll,
  packRelease,
  runLoop,
  status,
  watchClients,
} from "./guide.mjs";

const [, ADD_APP, , INSTALL, , , DEPLOY_APP] = SETUP_STEPS;
const [UPGRADE, DOWNGRADE, FINISH_UPGRADE] = ROUTINE_TASKS.slice(6);
/** `init` writes a `.new` file only beside an edited one. */
const EDIT = "sed -i 's/timeout server 90s/timeout server 120s/' flotilla/haproxy.cfg";
const MERGE = `flotilla init; for file in $(find flotilla -maxdepth 1 -name '*.new'); do mv $file \${file%.new}; done; ${EDIT}`;

/** The number of workers for each flag of `init`. */
const WORKERS = { "--app-on all": 3, "--app-on 10.0.0.1": 1, "--shared-state": 3, "--backend rust": 0 };

const ready = (count) => Array(count).fill("is ready");

async function addReleasedWorker(shell) {
  shell.write("app.js", blocks("getting-started/nodejs", "js")[0]);
  await shell.paste(`git -C ${path("../../..")} archive --prefix=package/ ${RELEASES[NEWEST_RELEASE]}:workers/node |
      gzip > flotilla-socket.io-${NEWEST_RELEASE}.tgz
    npm init --yes; ${onAll("ssh root@$N touch /run/flotilla-app.supervised")}`);
  await npmInstall(shell, `socket.io@4.8 ./flotilla-socket.io-${NEWEST_RELEASE}.tgz`);
  await shell.paste(ADD_APP);
}

async function followSteps(t, flag) {
  const program = releasedProgram(t, NEWEST_RELEASE);
  if (!program || !hasSources(t, NEWEST_RELEASE)) return;
  const shell = openShell(t);
  const { paste, eventually } = shell;
  const count = WORKERS[flag];
  const old = NEWEST_RELEASE;
  const current = (await paste("flotilla --version")).trim().split(" ")[1];

  /** Waits for these versions of the nodes and of the workers, and for a status without problems. */
  function untilRunning(nodes, worker) {
    const filter = `[(.members | sort_by(.name) | map(.version | split("+")[0])),
      (.workers | map(.version | split(" ")[-1])), .problems]`;
    const expected = JSON.stringify([nodes, Array(count).fill(worker), []]).replaceAll(/[[\].]/g, "\\$&");
    return eventually(`ssh root@10.0.0.1 flotilla status --json | jq -c '${filter}'`, RegExp(expected));
  }

  // The program `flotilla` stands in for a user's own, because it has the same `main` and the handlers of the relay.
  const isRust = flag === "--backend rust";
  const withProgram = (file, commands) =>
    isRust ? `strip -o flotilla/program ${file}\n${commands.replace(" --keep-app", "")}` : commands;
  const upgrade = withProgram("$(command -v flotilla)", UPGRADE);

  await paste(INIT_ON_ALL.replace("flotilla", program).replace("--app-on all", `${flag} --recovery`) + EDIT);
  await packRelease(shell, program);
  // The machines keep this removed setting until their upgrade.
  await paste(`sed -i '1i compatibility = "0.1.9"' flotilla/settings.toml`);
  if (isRust) await paste("echo FLOTILLA_APPS=relay >> flotilla/secrets.env");
  else await addReleasedWorker(shell);
  await runLoop(shell, withProgram(program, INSTALL), ["is set up", "is set up", "is ready"]);
  await untilRunning([old, old, old], old);
  const { feature_level: level } = await status(shell);
  const pushKey = (await paste("sed -n s/^FLOTILLA_PUSH__KEYS=//p flotilla/secrets.env")).trim();
  const { survive } = await watchClients(t, shell, 500, { pushKey, isRelay: isRust });

  async function deployNewWorker() {
    await npmInstall(shell, "./flotilla-socket.io-*.tgz");
    await runLoop(shell, ADD_APP + DEPLOY_APP, ready(count));
  }

  // The `haproxy.cfg` that the new `init` writes does not retry the requests that an old worker rejects.
  const isWorkerFirst = flag === "--shared-state";
  const worker = isWorkerFirst ? current : old;
  if (isWorkerFirst)
    await survive("the new worker package, before `init`", async () => {
      await deployNewWorker();
      await untilRunning([old, old, old], current);
    });

  await survive("the upgrade of two machines", async () => {
    await paste(`sed -i '/^compatibility/d' flotilla/settings.toml\n${MERGE}`);
    await runLoop(shell, upgrade.replace("flotilla/deploy", "$& 10.0.0.1 10.0.0.2"), ready(2));
    await untilRunning([current, current, old], worker);
  });

  await survive("the rollback before the last machine", async () => {
    await runLoop(shell, withProgram(program, DOWNGRADE));
    await untilRunning([old, old, old], worker);
  });

  await survive("the upgrade of all machines", async () => {
    await runLoop(shell, upgrade);
    await untilRunning([current, current, current], worker);
    assert.equal((await status(shell)).feature_level, level);
  });

  await survive("the final upgrade, and the new worker package", async () => {
    await runLoop(shell, FINISH_UPGRADE);
    if (!isRust && !isWorkerFirst) await deployNewWorker();
    await untilRunning([current, current, current], current);
    assert.ok((await status(shell)).feature_level > level);
  });
}

describe("the upgrade steps lead from the last release to this one", { skip: obstacle(), concurrency: 4 }, () => {
  for (const flag of Object.keys(WORKERS)) test(`with ${flag}`, { concurrency: 1 }, (t) => followSteps(t, flag));
});
