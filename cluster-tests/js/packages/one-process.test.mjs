// Runs an application for one process on the files of `init --app-on`, beside an official server that is restarted.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { obstacle, openShell, path } from "./computer.mjs";
import { CALM, SETUP_STEPS, npmInstall, onAll, page, pipDownload, runFailing, runLoop, status } from "./guide.mjs";

const [INIT_ON_ALL, ADD_NODE_APP, ADD_PYTHON_APP, INSTALL, STATUS, , DEPLOY] = SETUP_STEPS;
const INIT = INIT_ON_ALL.replace("--app-on all", "--app-on 10.0.0.1");
const NAME_FOLDERS = /(?<=`)flotilla init --data db,.* --scratch logs(?=`)/.exec(
  page("operations/deploying-with-systemd"),
)[0];
const DATA = "/var/lib/flotilla-app/db/goals.json";
// By default, uvicorn waits for the open polls of the official server.
const QUICK_STOP = "--timeout-graceful-shutdown 0 --log-level critical";
const OFFICIAL = {
  "Node.js": "node app.js",
  Python: `${path("../../../workers/.venv/bin/python")} -m uvicorn main:app --port 3100 ${QUICK_STOP}`,
};

const ready = (count) => Array(count).fill("is ready");
const median = (numbers) => numbers.toSorted((one, other) => one - other)[Math.floor(numbers.length / 2)];

test("an application for one process loses no saved data", { skip: obstacle() }, async (t) => {
  const shell = openShell(t);
  const { paste, eventually, write } = shell;
  let home = "10.0.0.1";
  const onHome = (command) => paste(`ssh root@${home} '${command}'`);
  const report = async (port) => JSON.parse((await eventually(`curl -s 127.0.0.1:${port}`, /^\{.*/))[0]);
  const installedOn = async () =>
    (await paste(onAll("ssh root@$N test ! -e /etc/systemd/system/flotilla-app.service || echo $N"))).trim();
  const startOfficial = (language) => paste(`DATA=official PORT=3100 ${OFFICIAL[language]} >&2 & OFFICIAL=$!`);
  const stopOfficial = (signal) => paste(`kill -${signal} $OFFICIAL; wait $OFFICIAL || true`);

  /** Waits until all clients of one side get acks again. Resolves to their report. */
  async function assertSaved(port = 9000, read = () => onHome(`cat ${DATA}`)) {
    const found = await report(port);
    const stored = new Set(JSON.parse(await read()));
    assert.deepEqual(
      ["existing", ...found.acknowledged].filter((goal) => !stored.has(goal)),
      [],
    );
    return found;
  }

  async function assertServesAlone() {
    assert.equal(await installedOn(), home);
    // A killed worker leaves a warning for some minutes.
    const verdict = "(All is well|No problems)";
    await eventually(STATUS.trim(), RegExp(`WORKER.*\n\\S+ +${home} +alive .*\n\n[^]*${verdict}`));
    await eventually("ssh root@10.0.0.1 flotilla status --json | jq .degraded", /^false$/m);
    const pages = onAll("curl -fs --resolve chat.example.com:443:$N https://chat.example.com; echo");
    assert.match(await paste(pages), /^(\d+ goals\n){3}$/);
  }

  /** Each step ends the process of both sides. After a kill, both start again a second later. */
  async function compare(t, language, addApp) {
    const steps = [
      ["a restart", "TERM", () => onHome("systemctl restart flotilla-app")],
      ["kill -9", "KILL", () => onHome("kill -9 $(cat /run/flotilla-app.main-pid)")],
      ["a deployment", "TERM", () => runLoop(shell, `${addApp}echo 2 > flotilla/app/version\n${DEPLOY}`, ready(1))],
      [
        "a rollback",
        "TERM",
        () => runLoop(shell, "rm flotilla/app/version; bash flotilla/deploy --rollback", ready(1)),
      ],
    ];
    await startOfficial(language);
    for (const [name, signal, step] of steps)
      await t.test(`${language}: each acknowledged change outlasts ${name}`, async (t) => {
        const before = await report(9000);
        await step();
        const ours = await assertSaved();
        assert.ok(ours.connects.every((count, index) => count > before.connects[index]));

        await report(9001);
        await stopOfficial(signal);
        if (signal === "KILL") await paste("sleep 1");
        await startOfficial(language);
        const official = await assertSaved(9001, () => paste("cat official/goals.json"));
        const figures = ({ waits }) => `median ${median(waits)} ms, longest ${Math.max(...waits)} ms`;
        t.diagnostic(`waits with Flotilla: ${figures(ours)}; official: ${figures(official)}`);
      });
    await stopOfficial("TERM");
    assert.equal(await onHome("find /opt/flotilla/current/app/ -maxdepth 1 -name version"), "");
    await assertServesAlone();
  }

  for (const name of ["app.js", "main.py"]) write(name, readFileSync(path(`goals/${name}`)));
  await paste(`npm init --yes; rm flotilla-node-*.tgz; flotilla init
    mkdir official; echo '["existing"]' > official/goals.json`);
  await npmInstall(shell, "socket.io@4.8 ./flotilla-socket.io-*.tgz");
  await paste(`${INIT}${ADD_NODE_APP}cp -R official flotilla/app/db; mkdir flotilla/app/logs; touch flotilla/app/logs/old
    printf '%s\\n' '${CALM}' FLOTILLA_DRAIN_DELAY=0s >> flotilla/secrets.env
    ${onAll("ssh root@$N touch /run/flotilla-app.supervised")}`);
  assert.match(
    await runFailing(shell, `${INSTALL.trim()} --wait 10`),
    /not connected as a worker after.*--data for data, or --scratch/,
  );
  assert.match(await runLoop(shell, `${NAME_FOLDERS}\n${INSTALL}`), /copied app\/db to/);
  assert.equal(await onHome("ls /var/lib/flotilla-app/logs /opt/flotilla/current/app/db | grep -v :"), "\nstarts\n");
  await assertServesAlone();
  await paste(`node ${path("goals/clients.mjs")} 9000 https://chat.example.com https://10.0.0.{2,3} >&2 &
    node ${path("goals/clients.mjs")} 9001 http://127.0.0.1:3100{,,} >&2 &`);
  await compare(t, "Node.js", ADD_NODE_APP);

  await t.test("a release that keeps exiting fails long before --wait, and the old one serves again", async () => {
    await paste("cp -R flotilla broken; echo 'exit 1' > broken/start");
    assert.match(await runFailing(shell, "bash broken/deploy --app-only --wait 99999"), /rolled back to the last good/);
    await assertSaved();
  });

  await t.test("the loss of another machine disconnects only its clients, and stops no deployment", async () => {
    const before = await report(9000);
    const onThird = await paste(
      "curl -s 10.0.0.3:4001/status | jq '.members[] | select(.name == \"10.0.0.3\").sockets'",
    );
    await paste("ssh root@10.0.0.3 'kill -9 $(cat /run/flotilla.main-pid)'");
    const { ids } = await assertSaved();
    assert.ok(ids.filter((id, index) => id !== before.ids[index]).length <= Number(onThird));
    await paste("mv $MACHINES/10.0.0.3.pid away.pid");
    await runLoop(shell, DEPLOY, ready(1));
    await paste("mv away.pid $MACHINES/10.0.0.3.pid; ssh root@10.0.0.3 systemctl start flotilla");
    await assertServesAlone();
  });

  await t.test("a move needs --force, leaves the application in place if it fails, and keeps the data", async () => {
    const steps = (await paste("flotilla init --app-on 10.0.0.2"))
      .split("application moves")[1]
      .match(/(?<=^ {2}).*/gm);
    for (const options of ["", "--keep-app", "--app-only --force"]) {
      const output = await runFailing(shell, `bash flotilla/deploy ${options}`);
      assert.match(output, /nothing was replaced.*copy \/var\/lib\/flotilla-app from 10\.0\.0\.1.*--force/);
    }
    assert.match(await runFailing(shell, "bash flotilla/deploy 10.0.0.2 --force"), /still runs on another machine/);
    await paste("rm -r broken; cp -R flotilla broken; echo 'exit 1' > broken/start");
    assert.match(
      await runFailing(shell, "bash broken/deploy --force"),
      /starting the application again on 10\.0\.0\.1/,
    );
    await assertServesAlone();

    await paste("ssh root@10.0.0.2 touch /var/lib/flotilla-app/stale-journal");
    await runLoop(shell, steps.join("\n"));
    home = "10.0.0.2";
    await assertSaved();
    await assertServesAlone();
    assert.doesNotMatch(await onHome("ls /var/lib/flotilla-app"), /stale/);
  });

  await t.test("the printed command moves the application away from a dead machine", async () => {
    await onHome("systemctl disable --now flotilla-app; kill -9 $(cat /run/flotilla.main-pid)");
    await paste(`ssh root@${home} cat ${DATA} | ssh root@10.0.0.1 'cat > ${DATA}'; mv $MACHINES/${home}.pid away.pid`);
    const [, command] = /is dead.*`(.*)`/.exec(await paste("flotilla init --app-on 10.0.0.1"));
    await runLoop(shell, command, ready(2));
    await paste(`mv away.pid $MACHINES/${home}.pid; ssh root@${home} systemctl start flotilla`);
    await runLoop(shell, `bash flotilla/deploy ${home} --force`, ready(1));
    home = "10.0.0.1";
    await assertSaved();
    await assertServesAlone();
  });

  write("requirements.txt", "uvicorn");
  await pipDownload(shell, "uvicorn");
  await runLoop(shell, `rm -r flotilla/app\n${ADD_PYTHON_APP}bash flotilla/deploy --app-only`, ready(1));
  await compare(t, "Python", "");

  await t.test("the ways to all machines and back need --force too", async () => {
    await paste(`flotilla init --backend node --app-on all --data= --scratch db,logs; ${ADD_NODE_APP}`);
    assert.match(await runFailing(shell, INSTALL), /would move from 10\.0\.0\.1 to each machine/);
    await runLoop(shell, "bash flotilla/deploy 10.0.0.3 --force", ready(1));
    await eventually(STATUS.trim(), /for one process, but 2 workers run/);
    await paste("flotilla init --app-on 10.0.0.1");
    assert.match(
      await runFailing(shell, "bash flotilla/deploy 10.0.0.3"),
      /would move from each machine to 10\.0\.0\.1/,
    );
    assert.match(
      await runLoop(shell, "bash flotilla/deploy --force"),
      /stopping the application on 10\.0\.0\.1 10\.0\.0\.3/,
    );
    await assertServesAlone();
    assert.equal((await status(shell)).workers.length, 1);
  });
});
