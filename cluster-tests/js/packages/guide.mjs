// What the tests of docs/operations/deploying-with-systemd.md share.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { isDeepStrictEqual } from "node:util";
import { NEWEST_RELEASE } from "../../../workers/test/lib/releases.mjs";
import { path } from "./computer.mjs";

export const page = (name) => readFileSync(path(`../../../docs/${name}.md`), "utf8");
const blocksIn = (text, language) =>
  [...text.matchAll(RegExp(`^\`\`\`${language}\n(.*?)^\`\`\``, "gms"))].map(([, code]) => code);
export const blocks = (name, language) => blocksIn(page(name), language);
const shellBlocksAfter = (heading) =>
  blocksIn(page("operations/deploying-with-systemd").split(`\n## ${heading}\n`)[1], "sh");
/** The guide's shell blocks, starting with the first step of the setup with the `deploy` script. */
export const SETUP_STEPS = shellBlocksAfter("Setup with the `deploy` script");
/** The shell blocks of the guide's section on routine tasks. */
export const ROUTINE_TASKS = shellBlocksAfter("Routine tasks");
/** The first step of the guide, which runs the application on each machine. */
export const [INIT_ON_ALL] = SETUP_STEPS;
// With the default timeouts, six nodes on a busy machine can fail to keep a leader.
export const CALM = `FLOTILLA_RAFT__HEARTBEAT_INTERVAL=200ms
FLOTILLA_RAFT__ELECTION_TIMEOUT_MIN=1500ms
FLOTILLA_RAFT__ELECTION_TIMEOUT_MAX=3s
FLOTILLA_CLUSTER__LEASE=6s`;

export const onAll = (command) => `for N in 10.0.0.1 10.0.0.2 10.0.0.3; do ${command}; done`;
export const status = async ({ paste }) => JSON.parse(await paste("ssh root@10.0.0.1 flotilla status --json"));

/** Edits a copy of the folder on the first machine, and expects that `install` fails there, and changes nothing. */
export async function assertRefused({ paste }, edit, message, options = "") {
  const files = "/etc/flotilla* /etc/haproxy /etc/systemd/system/flotilla* /run/*.main-pid";
  const state = `ssh root@10.0.0.1 'find ${files} -type f -exec cksum {} + 2>&1; readlink /opt/flotilla/current; true'`;
  const before = await paste(state);
  const output = await paste(`scp -r flotilla root@10.0.0.1:
    ssh root@10.0.0.1 bash 2>&1 <<'END' || echo "exit $?"\ncd flotilla && ${edit} && ./install ${options}\nEND`);
  assert.match(output, message);
  assert.match(output, /exit 1\n$/);
  assert.equal(await paste(state), before);
}

/** Runs commands that install machines, and expects these last lines of `install`. Resolves to the output. */
export async function runLoop({ paste }, loop, lastLines = ["is ready", "is ready", "is ready"]) {
  const output = await paste(`bash -e 2>&1 <<'LOOP' || echo "<failed>"\n{\n${loop}\n} < /dev/null\nLOOP`);
  const found = output.match(/(?<=^install: 10\.0\.0\.\d )is (ready|set up)|<failed>/gm);
  const logs = onAll("ssh root@$N 'tail -n 25 /run/flotilla*.log; flotilla status' 2>&1 || true");
  assert.deepEqual(found, lastLines, isDeepStrictEqual(found, lastLines) ? undefined : output + (await paste(logs)));
  return output;
}

/** Resolves to the output of a command that must exit with 1. */
export async function runFailing({ paste }, command) {
  const output = await paste(`${command.trim()} 2>&1 || echo "exit $?"`);
  assert.match(output, /exit 1\n$/);
  return output;
}

/** Puts the last release's program into the folder's .deb, and sets timers that suit a test. */
export const packRelease = ({ paste }, program) =>
  paste(`dpkg-deb --raw-extract flotilla/*.deb released; rm flotilla/*.deb
    strip -o released/usr/bin/flotilla ${program}
    sed -i 's/^Version: .*/Version: ${NEWEST_RELEASE}/' released/DEBIAN/control
    dpkg-deb -Znone --build released flotilla
    echo '${CALM}\nFLOTILLA_ENGINE__PING_INTERVAL=3s\nFLOTILLA_DRAIN_DELAY=3s' >> flotilla/secrets.env`);

/** The machines reach no registry, so they get the computer's cache. */
export const npmInstall = ({ paste }, packages) =>
  paste(`npm install ${packages}
    for N in 10.0.0.{1..4}; do
      scp -r npm-cache root@$N:
      printf 'cache=/tmp/npm-cache\\noffline=true\\n' | ssh root@$N 'cat > .npmrc'
    done`);

/** The machines reach no index, so they get the wheels from the computer. */
export function pipDownload({ paste, write }, packages) {
  const versions = path("../../../workers/requirements.txt");
  const pip = "nsenter --target 1 --net /usr/bin/python3 -m pip";
  write("pip.conf", "[global]\nno-index = true\nfind-links = /tmp/wheels\n");
  return paste(`grep -oE '^[a-zA-Z0-9_-]+==\\S+' ${versions} > versions.txt
    ${pip} download --quiet --dest wheels --constraint versions.txt ${packages} "$(echo ./flotilla_worker-*.whl)[socketio]"
    ${onAll("scp -r wheels root@$N:; ssh root@$N 'cat > /etc/pip.conf' < pip.conf")}`);
}

/** Starts numbered-clients.mjs. `survive` is a subtest in which clients must reconnect, and miss nothing. */
export async function watchClients(t, { paste, eventually }, pauseMs = 200, options = {}) {
  await paste(`node ${path("numbered-clients.mjs")} ${pauseMs} '${JSON.stringify(options)}' >&2 &`);
  const report = async () => JSON.parse((await eventually("curl -s 127.0.0.1:9000", /^\{.*/))[0]);
  const survive = (name, operation) =>
    t.test(`clients have no gap through ${name}`, async () => {
      const before = await report();
      await operation();
      const { gaps, connects } = await report();
      assert.deepEqual(gaps, []);
      assert.ok(connects > before.connects, "no client had to reconnect");
    });
  return { report, survive };
}
