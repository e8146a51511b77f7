// Pastes the commands of docs/operations/deploying-with-systemd.md#routine-tasks into a shell, unchanged.
// The machines begin with the last release, and with the files of its `init`.

import assert from "node:assert/strict";
import { test } from "node:test";
import { NEWEST_RELEASE, releasedProgram } from "../../../workers/test/lib/releases.mjs";
import { obstacle, openShell } from "./computer.mjs";
import {
  INIT_ON_ALL,
  ROUTINE_TASKS,
  SETUP_STEPS,
  blocks,
  npmInstall,
  onAll,
  packRelease,
  runFailing,
  runLoop,
  status,
  watchClients,
} from "./guide.mjs";

const [, ADD_APP] = SETUP_STEPS;
const [CI, ROLL_BACK, ROOT_KEY, RENEW, REPLACE, ROTATE, UPGRADE, DOWNGRADE, FINISH_UPGRADE, REMOVE] = ROUTINE_TASKS;
const SCP_LOOP = onAll("scp -r flotilla root@$N: && ssh root@$N flotilla/install || break");

const ready = (count) => Array(count).fill("is ready");
/** The computer is the real machine, so root's files must go into the project's folder. */
const inProject = (commands) => commands.replaceAll(/ (?=\/(etc|root)\/)/g, " $PWD/computer");
/** The commands in the numbered steps that `init` has printed. */
const stepsIn = (printed) => printed.split("The machines have changed")[1].match(/(?<=^ {2}).*/gm);

/** Leaves the new program in the `PATH`, and the new package in the project's folder. */
async function installRelease(shell, program) {
  const { paste, write } = shell;
  write("app.js", blocks("getting-started/nodejs", "js")[0]);
  await paste("npm init --yes");
  await npmInstall(shell, "socket.io@4.8 ./flotilla-socket.io-*.tgz");
  // The machines' caches must lack these.
  await paste("npm install --save-optional ./flotilla-node-*.tgz");
  await paste(INIT_ON_ALL.replace("flotilla init", `${program} init --recovery`) + ADD_APP);
  await packRelease(shell, program);
  await runLoop(shell, SCP_LOOP, ["is set up", "is set up", "is ready"]);
}

test("docs/operations/deploying-with-systemd.md works as printed", { skip: obstacle() }, async (t) => {
  const program = releasedProgram(t, NEWEST_RELEASE);
  if (!program) return;
  const shell = openShell(t);
  const { paste, eventually } = shell;
  const onEach = (command) => paste(onAll(`ssh root@$N '${command}'`));
  const installedApps = () =>
    onEach("readlink /opt/flotilla/current; cat /etc/flotilla/app.env /etc/systemd/system/flotilla-app.service");
  const members = async (field) => (await status(shell)).members.map((member) => member[field]).sort();

  await installRelease(shell, program);
  // A program that was built from the Git history has a suffix.
  const released = (await paste(`${program} --version`)).trim().split(" ")[1];
  // Clients trust all certificates from their start on, and try the machine that will die first.
  await paste(`certify() {
      mkdir $1
      openssl req -x509 -key privkey.pem -days $2 -subj /CN=$1 -addext subjectAltName=DNS:chat.example.com |
        tee $1/fullchain.pem >> $CURL_CA_BUNDLE
      cp privkey.pem $1/
    }
    certify expiring 5; certify renewed 90
    hosts=$(tac /etc/hosts); echo "$hosts" > /etc/hosts`);
  const { report, survive } = await watchClients(t, shell, 500);

  await t.test("the released install refuses a removed setting, and takes the new package without it", async () => {
    await paste(`cp -R flotilla older; rm older/*.deb; cp flotilla_*.deb older/
      sed -i '1i compatibility = "0.1.9"' older/settings.toml`);
    assert.match(
      await runFailing(shell, "bash older/deploy --keep-app"),
      /compatibility: was removed.*Nothing was replaced/s,
    );
    assert.equal(await onEach("flotilla --version"), `flotilla ${released}\n`.repeat(3));
    await runLoop(shell, "cp flotilla/settings.toml older/; bash older/deploy 10.0.0.1 --keep-app", ready(1));
    assert.equal(await paste("ssh root@10.0.0.1 flotilla --version"), await paste("flotilla --version"));
  });

  await survive("an upgrade, the way back, and the final upgrade", async () => {
    const { feature_level: level } = await status(shell);
    const version = (await paste("flotilla --version")).trim().split(" ")[1];
    await paste("printf '# A last line without a line end' >> flotilla/settings.toml; rm -r flotilla/app");
    await runLoop(shell, UPGRADE);
    assert.deepEqual(await members("version"), Array(3).fill(version));
    assert.match(
      await onEach("cat /etc/flotilla/settings.toml"),
      RegExp(`^cluster.max_feature_level = ${level}$`, "m"),
    );
    assert.equal(await onEach("grep -c 'on-marked-down' /etc/haproxy/haproxy.cfg"), "1\n1\n1\n");
    await runLoop(shell, DOWNGRADE);
    assert.deepEqual(await members("version"), Array(3).fill(released));
    await paste(`mkdir old-package && mv flotilla/*.deb old-package/; cp flotilla_*.deb flotilla/
      cp flotilla/haproxy.cfg .; sed -i 's/hard-stop-after .*/hard-stop-after 3s/' flotilla/haproxy.cfg`);
    await runLoop(shell, FINISH_UPGRADE);
    assert.doesNotMatch(await onEach("cat /etc/flotilla/settings.toml"), /max_feature_level/);
  });

  await t.test("commands on a machine find the token, or say where it is", async () => {
    await paste(`ssh root@10.0.0.1 flotilla rebalance --dry-run
      echo '{"rooms": ["lobby"]}' | ssh root@10.0.0.1 flotilla explain -`);
    for (const command of [
      "setpriv --reuid nobody flotilla drain",
      "flotilla drain --admin 10.0.0.2",
      "FLOTILLA_ADMIN__TOKEN=the-token-of-another-cluster flotilla drain",
    ])
      assert.match(await runFailing(shell, `ssh root@10.0.0.1 ${command}`), /ADMIN__TOKEN.*\/etc\/flotilla\.env/);
    for (const command of ["flotilla settings", "flotilla --check-config"]) {
      assert.equal(
        await paste(`ssh root@10.0.0.1 ${command} 2> notice`),
        await paste(`env -i PATH="$PATH" ${command}`),
      );
      assert.match(await paste("cat notice"), /\/etc\/flotilla\.env.*\/etc\/flotilla\/machine\.toml/);
    }
  });

  const first = await installedApps();
  await survive("a deployment from a checkout by Git for Windows, without secrets", async () => {
    await paste(`echo '// second-version' >> app.js
      git init --quiet; git -c core.fileMode=false add flotilla app.js package*.json flotilla-[cs]*.tgz
      git -c core.autocrlf=true checkout-index --all --prefix=checkout/`);
    assert.doesNotMatch(await runLoop(shell, `cd checkout\n${CI}`), /corrupted|warning/);
    assert.equal(await onEach("grep -c second-version /opt/flotilla/current/app/app.js"), "1\n1\n1\n");
    const peers = await onEach("ss -Htn state established dport = :6001");
    assert.deepEqual(peers.match(/[\d.]+(?=:6001\b)/g), ["10.0.0.1", "10.0.0.2", "10.0.0.3"]);
    // The operator's copy stays at the first version.
    await paste("cp checkout/flotilla/app/* flotilla/app/; sed -i /second-version/d flotilla/app/app.js");
  });

  await t.test("a failed release gives way to the last good one, with its variables and its unit", async () => {
    const before = await installedApps();
    await paste(`cp -R flotilla broken; echo 'exit 1' > broken/start; echo BROKEN=1 >> broken/app.env
      sed -i s/PORT=3000/PORT=1/ broken/flotilla-app.service`);
    assert.match(await runFailing(shell, "bash broken/deploy --app-only --wait 5"), /rolled back/);
    assert.equal(await installedApps(), before);
    await eventually("ssh root@10.0.0.1 flotilla status", /WORKER.*\n(\S+ +10\.0\.0\.\d +alive .*\n){3}/);
    assert.deepEqual((await report()).gaps, []);
  });

  await survive("a rotation of all secrets", async () => {
    const all = ROTATE.replaceAll("GATEWAY__KEYS", "(GATEWAY__KEYS|PUSH__KEYS|CLUSTER__SECRET)");
    await paste(`OLD=$(sed -n s/^FLOTILLA_PUSH__KEYS=//p flotilla/secrets.env)
      sed -i "s/ADMIN__TOKEN=.*/ADMIN__TOKEN=$(flotilla secret)/" flotilla/secrets.env`);
    await runLoop(shell, all.replace("FLOTILLA_KEY", "FLOTILLA_(PUSH_)?KEY"), ready(9));
    assert.match(await paste('curl -s 10.0.0.1:7001/v1/emit -H "Authorization: Bearer $OLD" -d {}'), /BadKey/);
    assert.equal(await onEach("grep -c second-version /opt/flotilla/current/app/app.js"), "1\n1\n1\n");
  });

  await survive("a rollback, which keeps the new keys and can be retried", async () => {
    const key = (await paste("sed -n s/^FLOTILLA_KEY=//p flotilla/app.env")).trim();
    await runLoop(shell, ROLL_BACK);
    assert.equal(await installedApps(), first.replaceAll(/(?<=_KEY=).*/g, key));
    assert.doesNotMatch(await runLoop(shell, ROLL_BACK), /restarting/);
  });

  await t.test("links survive the copy, scp only causes a warning, and a rollback evens the machines", async () => {
    await paste(`cp -R flotilla linked; ln -sf "$PWD/flotilla/app.env" linked/; cp -a node_modules linked/app/
      (cd linked/app/node_modules; rm -r @flotilla/node* .bin/flotilla; ln -s ../../app.js .bin/chat)`);
    const before = await installedApps();
    assert.doesNotMatch(await runLoop(shell, "bash linked/deploy 10.0.0.1 --app-only", ready(1)), /warning/);
    await paste("ssh root@10.0.0.1 test -L /opt/flotilla/current/app/node_modules/.bin/chat");
    const byScp = "scp -r linked root@10.0.0.2: && ssh root@10.0.0.2 linked/install --app-only";
    assert.match(await runLoop(shell, byScp, ready(1)), /warning: .*instead of symbolic links/);
    await paste(`cp -R flotilla fourth; sed -i "/^nodes=/s/)/ '10.0.0.4')/" fourth/{deploy,install}`);
    assert.match(await runFailing(shell, "bash fourth/deploy 10.0.0.4 --keep-app"), /run different releases/);
    await paste("ssh root@10.0.0.4 test ! -e /etc/flotilla");
    assert.equal((await runLoop(shell, ROLL_BACK)).match(/restarting/g).length, 2);
    assert.equal(await installedApps(), before);
  });

  const served = onAll("openssl s_client -connect $N:443 2> /dev/null | grep ^subject");
  await survive("a renewal and HAProxy's hard stop, and the alert ends", async () => {
    const pids = await onEach("cat /run/flotilla*.main-pid");
    const { connects } = await report();
    const alerts = "curl -s 10.0.0.1:9090/api/v1/alerts";
    await runLoop(shell, "cp expiring/* flotilla/; bash flotilla/deploy --certificate-only --force");
    await eventually(alerts, /FlotillaCertificateExpiresSoon/);
    // The job must go on after a machine that is down, and reach that machine at its next run.
    await paste(`mkdir -p computer/{root/.ssh,etc/cron.daily}; ${onAll("ssh root@$N 'mkdir .ssh; printf old-key > .ssh/authorized_keys'")}
      ${inProject(ROOT_KEY)}
      mv $MACHINES/10.0.0.2.pid away.pid`);
    assert.match(await runLoop(shell, inProject(RENEW), ["<failed>"]), /failed on 10\.0\.0\.2$/m);
    await eventually(served, /renewed\n.*expiring\n.*renewed\n/);
    await paste(
      `mv away.pid $MACHINES/10.0.0.2.pid; env --chdir=/ "$PWD/computer/etc/cron.daily/flotilla-certificate"`,
    );
    assert.match(await onEach("cat .ssh/authorized_keys"), /^(old-key\nssh-ed25519 .*\n){3}$/);
    await eventually(served, /(.*renewed\n){3}/);
    await eventually(alerts, /^(?!.*FlotillaCertificate).*"alerts":/);
    await eventually("curl -s 127.0.0.1:9000", RegExp(`"connects":(?!${connects}\\})`));
    assert.equal(await onEach("cat /run/flotilla*.main-pid"), pids);
  });

  await survive("the replacement of a dead machine that DNS still lists", async () => {
    // `init` updates only an unedited haproxy.cfg.
    await paste("ip link set cable3 down; cp fullchain.pem haproxy.cfg flotilla/; rm -r flotilla/{app,start}");
    await eventually("ssh root@10.0.0.1 flotilla status", /10\.0\.0\.3 +\w+ +down/);
    const output = await runLoop(shell, REPLACE);
    const printed = stepsIn(output).filter((step) => !step.includes("flotilla leave"));
    assert.deepEqual(printed.slice(0, 3), REPLACE.trim().split("\n").slice(1));
    assert.deepEqual(await members("name"), ["10.0.0.1", "10.0.0.2", "10.0.0.4"]);
    const release = (machine) =>
      paste(`ssh root@${machine} 'readlink /opt/flotilla/current; cat /opt/flotilla/current/app/app.js'`);
    assert.equal(await release("10.0.0.4"), await release("10.0.0.1"));
    assert.match(await paste("ssh root@10.0.0.4 ls flotilla/app"), /^(?!.*node_modules).*package\.json/s);
    // The folder has the older certificate again.
    assert.match(await paste("ssh root@10.0.0.1 openssl x509 -noout -subject -in /etc/haproxy/site.pem"), /renewed/);
  });

  await survive("the printed steps that add a machine, and remove a running one", async () => {
    await paste(`ssh root@10.0.0.3 'bash flotilla/uninstall --delete-data && test ! -e /var/lib/private/flotilla'
      ip link set cable3 up`);
    const adding = stepsIn(await paste("flotilla init --nodes 10.0.0.1,10.0.0.2,10.0.0.3,10.0.0.4"));
    await runLoop(shell, adding.join("\n"), ready(4));
    assert.equal((await members("name")).length, 4);
    const removing = stepsIn(await paste("flotilla init --nodes 10.0.0.1,10.0.0.2,10.0.0.3"));
    await runLoop(shell, removing.filter((step) => !step.includes("flotilla remove")).join("\n"));
    assert.deepEqual(await members("name"), ["10.0.0.1", "10.0.0.2", "10.0.0.3"]);
  });

  await t.test("the removal leaves only the data", async () => {
    await paste(`kill $!; ssh root@10.0.0.1 flotilla drain --wait\n${REMOVE}`);
    const places = "{/etc,/etc/systemd/system,/etc/prometheus,/opt,/usr/bin}/flotilla* flotilla /etc/haproxy/*.pem";
    const left = await onEach(`ls -d ${places} /var/lib/flotilla/log 2> /dev/null; ss -Hltn`);
    assert.equal(left, "/var/lib/flotilla/log\n".repeat(3));
  });
});
