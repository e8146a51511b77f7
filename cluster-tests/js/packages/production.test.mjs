// Pastes the commands of docs/operations/deploying-with-systemd.md into a shell, unchanged, with the applications of getting-started/nodejs.md and getting-started/python.md.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { obstacle, openShell, path } from "./computer.mjs";
import {
  CALM,
  INIT_ON_ALL,
  SETUP_STEPS,
  assertRefused,
  blocks,
  npmInstall,
  onAll,
  page,
  pipDownload,
  runFailing,
  runLoop,
  status,
  watchClients,
} from "./guide.mjs";

/** A standby takes over by a restart. */
const SUPERVISE = onAll("ssh root@$N touch /run/flotilla-app.supervised");
const [, ADD_NODE_APP, ADD_PYTHON_APP, INSTALL, STATUS, PUSH, DEPLOY, ADD_RUST] = SETUP_STEPS;
const THREE_ALIVE = /(^10\.0\.0\.\d +(leader|voter) +alive .*\n){3}/m;
const CLIENT = `require('${path("../node_modules/socket.io-client")}')`;
/** The code in the text of a page that begins with `start`. */
const inlineCode = (start, name = "operations/deploying-with-systemd") =>
  page(name)
    .split("`")
    .find((code) => code.startsWith(start));
const TURN_RECOVERY_ON = /(?<=^ +)flotilla init.*/m.exec(page("guides/connection-state-recovery"))[0];
const WHO_AM_I =
  "curl -s https://chat.example.com/who -H 'X-Forwarded-For: 192.0.2.1' -H 'SCRIPT_NAME: /forged' " +
  "-H 'X-Forwarded-Ssl: off' -H 'X-Forwarded-Protocol: https'";

/** With `isCutOff`, the third machine reaches the others only after the installation. */
async function installFirst(shell, isCutOff = false) {
  await shell.paste(`echo '${CALM}' >> flotilla/secrets.env`);
  if (isCutOff) await shell.paste("ip link set cable3 down");
  const output = await runLoop(shell, INSTALL, ["is set up", "is set up", isCutOff ? "is set up" : "is ready"]);
  assert.match(output, /status page .* ssh -N -L/);
  assert.equal(/has not formed on 10\.0\.0\.1 [^]*seed 10\.0\.0\.3:5001/.test(output), isCutOff, output);
  await shell.paste("ip link set cable3 up");
  await shell.eventually(STATUS.trim(), /WORKER.*\n(\S+ +10\.0\.0\.\d +alive .*\n){3}/);
  if (isCutOff) await shell.eventually("curl -s https://chat.example.com:8443/v1/emit -d {}", /"code"/);
  assert.equal(await shell.paste(PUSH), "{}");
}

/** Starts an official client, whose lines stay out of the output of later commands. */
const startClient = ({ paste }, options, listeners) =>
  paste(`node - >&2 <<'END' &\n${CLIENT}('https://chat.example.com', ${JSON.stringify(options)}).${listeners}\nEND`);

/** `change` edits the application, and copies it as step 2 does. */
async function assertNoGaps(t, shell, change) {
  const { paste, eventually } = shell;
  const { report, survive } = await watchClients(t, shell);
  const pids = (unit) => paste(onAll(`ssh root@$N cat /run/${unit}.main-pid`)).then((text) => text.trim().split("\n"));

  await survive("a deployment", async () => {
    const nodes = await pids("flotilla");
    await paste(`rm flotilla/app/old-page.html\n${change}`);
    await runLoop(shell, DEPLOY);
    assert.deepEqual(await pids("flotilla"), nodes);
    const files = await paste(
      onAll("ssh root@$N 'cd /opt/flotilla/current/app; grep -ls second-version *.*; find . -name old-page.html'"),
    );
    assert.match(files, /^((app\.js|main\.py)\n){3}$/);
  });
  await survive("a rolling restart", async () => {
    const nodes = await pids("flotilla");
    await runLoop(shell, INSTALL);
    assert.equal(new Set([...nodes, ...(await pids("flotilla"))]).size, 6);
  });
  await survive("kill -9 of a node", async () => {
    const [{ name }] = (await status(shell)).members.sort((one, other) => other.sockets - one.sockets);
    await paste(`ssh root@${name} 'kill -9 $(cat /run/flotilla.main-pid)'`);
    await report();
    await paste(`ssh root@${name} systemctl start flotilla`);
    await eventually(STATUS.trim(), THREE_ALIVE);
  });
  await paste("kill $!");
}

/** Runs `init` and one `deploy`, while clients may get new sockets. Resolves to the number of their recoveries. */
async function switchRecovery(t, shell, init, isOn) {
  const { report } = await watchClients(t, shell);
  assert.deepEqual(new Set((await report()).recoverable), new Set([!isOn]));
  await runLoop(shell, `${init}\n${inlineCode("bash flotilla/deploy", "guides/connection-state-recovery")}`);
  const { gaps, recoveries, recoverable } = await report();
  await shell.paste("kill $!; wait $! || true");
  assert.deepEqual(new Set(recoverable), new Set([isOn]));
  assert.deepEqual(
    gaps.filter((gap) => gap.isInOneSocket),
    [],
  );
  return recoveries;
}

describe(
  "docs/operations/deploying-with-systemd.md leads from three empty machines to production",
  { skip: obstacle(), concurrency: 2 },
  () => {
    test("for Node.js", { concurrency: 1 }, async (t) => {
      const shell = openShell(t);
      const { paste, eventually, shows, write } = shell;
      write("app.js", blocks("getting-started/nodejs", "js")[0]);
      await paste("npm init --yes; rm flotilla-node-*.tgz; flotilla init --recovery");
      await npmInstall(shell, "socket.io@4.8 ./flotilla-socket.io-*.tgz");
      await paste(INIT_ON_ALL + ADD_NODE_APP + "touch flotilla/app/old-page.html");

      await t.test("install takes over no machine that was set up by hand, and no other machine", async () => {
        await paste("ssh root@10.0.0.1 'echo FLOTILLA_CLUSTER__SECRET=mine > /etc/flotilla.env'");
        await assertRefused(shell, "true", /flotilla\.toml.*FLOTILLA_CLUSTER__SECRET in.*--force/s);
        await paste("ssh root@10.0.0.1 rm /etc/flotilla.env");
        await assertRefused(shell, "sed -i /^nodes=/s/10.0.0.1/10.0.0.9/ install", /exactly one of the addresses/);
      });

      await installFirst(shell);
      await t.test("one deploy turns recovery off, and no client recovers with a gap", async () => {
        const recoveries = await switchRecovery(
          t,
          shell,
          inlineCode("flotilla init --no", "guides/connection-state-recovery"),
          false,
        );
        assert.ok(recoveries > 0, "no client has recovered beside a node without recovery");
      });
      await t.test("one deploy turns recovery on, and no client recovers with a gap", () =>
        switchRecovery(t, shell, TURN_RECOVERY_ON, true),
      );
      await assertNoGaps(t, shell, `echo '// second-version' >> app.js\n${ADD_NODE_APP}`);

      await t.test("each port refuses a caller without its key", async () => {
        const code = (request) => paste(`curl -s -o /dev/null -w '%{http_code}' ${request}`);
        assert.equal(await code("https://chat.example.com:8443/v1/emit -d {}"), "401");
        assert.equal(await code("-X POST 10.0.0.1:4001/drain"), "401");
        const upgrade = "-H 'Connection: upgrade' -H 'Upgrade: websocket' -H 'Sec-WebSocket-Version: 13'";
        assert.equal(
          await code(`10.0.0.1:6001/v1/workers ${upgrade} -H 'Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA=='`),
          "401",
        );
      });

      await t.test(
        "only root reads the secrets, systemd accepts the units, and the node warns of no setting",
        async () => {
          const modes = await paste(
            "ssh root@10.0.0.2 stat -c %U:%a /etc/flotilla.env /etc/flotilla/app.env /etc/haproxy/site.pem flotilla",
          );
          assert.equal(modes, "root:600\nroot:600\nroot:600\nroot:700\n");
          const verify =
            "! command -v systemd-analyze > /dev/null || systemd-analyze verify flotilla.service flotilla-app.service 2>&1";
          assert.doesNotMatch(await paste(`ssh root@10.0.0.2 '${verify}'`), /flotilla/);
          assert.doesNotMatch(
            await paste("ssh root@10.0.0.2 cat /run/flotilla.log"),
            /WARN.*(relay|encrypt|admin\.token|FLOTILLA_)/,
          );
        },
      );

      await t.test("a reload does not end the node", async () => {
        assert.match(
          await paste("ssh root@10.0.0.2 'systemctl reload flotilla && flotilla status'"),
          /10\.0\.0\.2 +\w+ +alive/,
        );
      });

      await t.test(
        "install replaces nothing if a file is wrong, or would give the machine another identity",
        async () => {
          await assertRefused(
            shell,
            "printf '[engine]\\nping_intervall = 1\\n' >> settings.toml",
            /ping_intervall: unknown key/,
          );
          await assertRefused(shell, `sed -i '1i compatibility = "0.1.9"' settings.toml`, /compatibility: was removed/);
          await assertRefused(shell, "openssl genrsa -out privkey.pem 2048", /HAProxy rejects/);
          await assertRefused(shell, "rm start", /lacks start/);
          await assertRefused(shell, "sed -i 's/$/\\r/' start", /start has a carriage return/);
          await assertRefused(shell, "true", /choose either/, "--app-only --rollback");
          await assertRefused(shell, "true", /choose either/, "--keep-app --rollback");
          await assertRefused(shell, "echo > fullchain.pem", /not a certificate for/, "--certificate-only");
          await assertRefused(shell, "sed -i s/^FLOTILLA_KEY=/\\&0/ app.env", /FLOTILLA_KEY in app\.env/, "--app-only");
          const others = "sed -i s/TOKEN=/TOKEN=0/ secrets.env && sed -i s,/var/lib/flotilla,/srv/data, cluster.toml";
          await assertRefused(
            shell,
            others,
            /data_dir, from .* to '\/srv\/data'.*FLOTILLA_ADMIN__TOKEN in secrets\.env/s,
          );
        },
      );

      await t.test(
        "install names each line that systemd reads in another way than a shell, without its value",
        async () => {
          const right = ["# export A=1", "A=#fff", 'A="1 # 2"', "A= '1 # 2'", 'A="\\" # 2"', "exported=1"];
          const wrong = [
            "export A=hidden",
            "A=hidden # text",
            'A="hidden" # text',
            " A=it's hidden\t#\r",
            "A= # hidden",
            'A="hidden\\nline"',
            "A=${B}/hidden",
            "\uFEFFA=hidden",
          ];
          write("variables", [...wrong, ...right].join("\n"));
          await paste("cp -R flotilla pasted; cp variables pasted/app.env; scp -r pasted root@10.0.0.1:; rm -r pasted");
          const output = await runFailing(shell, "ssh root@10.0.0.1 pasted/install --app-only");
          assert.deepEqual(output.match(/(?<=^app\.env:)\d+/gm), ["1", "2", "3", "4", "5", "6", "7", "8"]);
          assert.match(output, /correct these lines first/);
          assert.doesNotMatch(output, /hidden/);
        },
      );

      await t.test("the loop stops at a machine whose application does not start", async () => {
        await paste("echo 'exec node app.js' > flotilla/start");
        const output = await runFailing(shell, DEPLOY.replace("--app-only", "--app-only --wait 3"));
        assert.match(output, /application has not connected as a worker/);
        assert.deepEqual(output.match(/restarting .*/g), ["restarting the application on 10.0.0.1"]);
        await paste(`${ADD_NODE_APP}scp -r flotilla root@10.0.0.1:; ssh root@10.0.0.1 flotilla/install --app-only`);
      });

      await t.test("the runbook brings back a node with damaged data, whose directory is a link", async () => {
        const runbook = page("operations/runbook");
        const onSecond = (commands) => paste(`ssh root@10.0.0.2 bash -e <<'END'\n${commands}\nEND`);
        await onSecond("test -L /var/lib/flotilla; systemctl stop flotilla");
        assert.ok(JSON.parse(await onSecond(/flotilla inspect .*/.exec(runbook)[0])).index > 0);
        await onSecond(
          "for file in /var/lib/flotilla/log/*.wal; do echo damage | dd of=$file bs=1 seek=200 conv=notrunc; done; systemctl start flotilla",
        );
        await eventually("ssh root@10.0.0.2 tail /run/flotilla.log", /is damaged/);
        await onSecond(/^## Replace damaged data$.*?^```sh\n(.*?)^```/ms.exec(runbook)[1]);
        await eventually("curl -s -o /dev/null -w '%{http_code}' 10.0.0.2:4001/readyz", /200/);
        await eventually(STATUS.trim(), THREE_ALIVE);
      });

      await t.test("a lost machine raises an alert, the others serve, and install keeps their quorum", async () => {
        const alerts = "curl -s 10.0.0.1:9090/api/v1/alerts";
        await eventually(alerts, /^(?!.*FlotillaNodeDown).*"alerts":/);
        await paste("ip link set cable3 down");
        await eventually(alerts, /"alertname":"FlotillaNodeDown","instance":"10\.0\.0\.3:4001"/);
        await eventually(STATUS.trim(), /10\.0\.0\.3 +\w+ +down/);
        await startClient(
          shell,
          {},
          "on('connect', function () { this.emit('say', 'survived') }).on('said', console.log)",
        );
        await shows(/survived/);
        await eventually("curl -s -o /dev/null -w '%{http_code}' 10.0.0.1:4001/readyz", /200/);
        await assertRefused(shell, "true", /no quorum without 10\.0\.0\.1/, "--force --wait 1");
        await paste("kill $!; ip link set cable3 up");
        await eventually(STATUS.trim(), THREE_ALIVE);
      });

      await t.test(
        "with --shared-state, the sockets of Feathers see all REST writes, also after a restart and a kill -9",
        async () => {
          await npmInstall(shell, "@feathersjs/feathers@6.0.0 @feathersjs/socketio@5.0.57 express@5");
          write("app.js", 'import("./app.mjs");');
          await paste(
            `cp ${path("../../../workers/test/apps/feathers/app.mjs")} flotilla/app/; echo HOST=:: >> flotilla/app.env`,
          );
          await paste(`${SUPERVISE}\nflotilla init --shared-state\n${ADD_NODE_APP}`);
          await runLoop(shell, INSTALL);
          const login =
            "on('connect', function () { this.emit('create', 'logins', {}, (_, { pid }) => console.log('feathers in', pid)) })";
          await startClient(shell, {}, `${login}.onAny((event, { text }) => console.log('saw', text))`);
          /** Resolves to the machine and the process of the active worker, once the client is there. */
          async function writeSix(round) {
            const active = onAll(
              "! curl -fs -o /dev/null $N:3000/socket.io/active || echo $N $(ssh root@$N cat /run/flotilla-app.main-pid)",
            );
            const [, machine, pid] = await eventually(active, /^(\S+) (\d+)\n$/);
            await shows(RegExp(`feathers in \\S*${pid}\\b`));
            for (let id = 0; id < 6; id += 1) {
              const text = `${round}-${id}`;
              const response = await paste(`curl -fsS https://chat.example.com/messages -d '{"text": "${text}"}'`);
              assert.deepEqual(JSON.parse(response), { text, id });
              await shows(RegExp(`saw ${text}`));
            }
            return [machine, pid];
          }
          await writeSix("first");
          await runLoop(shell, DEPLOY);
          const [machine, pid] = await writeSix("restarted");
          await paste(`ssh root@${machine} kill -9 ${pid}`);
          await writeSix("killed");
        },
      );

      await t.test(
        "Express has the client's address also through a standby, and pages have no outage in a deployment",
        async () => {
          write(
            "app.js",
            `const app = require("express")();
          ${inlineCode("app.set(")};
          app.get("/who", ({ protocol, ip }, response) => response.send(protocol + " " + ip));
          new (require("socket.io").Server)(app.listen(3000));`,
          );
          await runLoop(shell, ADD_NODE_APP + DEPLOY);
          const asBalancer = `ssh root@10.0.0.1 "curl -s $N:3000/who -H 'X-Forwarded-For: 192.0.2.1, 192.0.2.2'"; echo`;
          assert.equal(await paste(onAll(asBalancer)), "http 192.0.2.2\n".repeat(3));
          await paste(`until [ -e deployed ]; do ${WHO_AM_I} || true; echo; sleep 0.2; done > pages &`);
          await runLoop(shell, DEPLOY);
          const pages = await paste("touch deployed; wait $!; cat pages");
          // The exit of a process resets the connections that it has not accepted yet, so each can cut one request.
          const uncut = pages.split(/<html>.*502 Bad Gateway[^]*?<\/html>\s*/);
          assert.ok(uncut.length - 1 <= 3, pages);
          assert.ok(!uncut.slice(1, -1).includes(""), `two requests in a row have failed:\n${pages}`);
          assert.match(uncut.join(""), /^(https 10\.0\.0\.100\n)+$/);
        },
      );
    });

    test("for Python, and then for other backends", { concurrency: 1 }, async (t) => {
      const shell = openShell(t);
      const { paste, shows, write } = shell;
      const who = `
async def who(scope, receive, send):
    if scope["type"] == "http":
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": f"{scope['scheme']} {scope['client'][0]}".encode()})
app.other_asgi_app = who
`;
      write("main.py", blocks("getting-started/python", "python")[0] + who);
      write("requirements.txt", "uvicorn");
      await pipDownload(shell, "uvicorn gunicorn flask-socketio");
      await paste(`${INIT_ON_ALL}${ADD_PYTHON_APP}${TURN_RECOVERY_ON}\ntouch flotilla/app/old-page.html`);
      await installFirst(shell, true);
      await assertNoGaps(t, shell, `echo '# second-version' >> main.py\n${ADD_PYTHON_APP}`);

      await t.test("pages get the scheme and the address, but only from a balancer", async () => {
        assert.equal(await paste(WHO_AM_I), "https 10.0.0.100");
        const forged = "-H 'X-Forwarded-For: 192.0.2.1' -H 'X-Forwarded-Proto: https'";
        assert.equal(await paste(`curl -s 10.0.0.1:3000/who ${forged}`), "http 10.0.0.100");
      });

      await t.test("with --shared-state, Flask can count one proxy", async () => {
        await paste(SUPERVISE);
        write("requirements.txt", "gunicorn\nflask-socketio");
        write(
          "main.py",
          `import flask, flask_socketio
from werkzeug.middleware.proxy_fix import ProxyFix
app = flask.Flask(__name__)
flask_socketio.SocketIO(app)
${inlineCode("app.wsgi_app")}
app.get("/who")(lambda: f"{flask.request.scheme} {flask.request.remote_addr}")`,
        );
        const addFlask = ADD_PYTHON_APP.replace(/uvicorn .*3000/, inlineCode("gunicorn "));
        await runLoop(shell, `flotilla init --shared-state\n${addFlask}${INSTALL}`);
        await shell.eventually(`for turn in {1..9}; do ${WHO_AM_I}; echo; done`, /^(https 10\.0\.0\.100\n){9}$/);
        await paste("flotilla init --backend rust");
      });

      await t.test("a Rust program takes the place of the node and of the workers", async () => {
        // No balancer has to notice the next restarts.
        await paste("sed -i '1i drain_delay = \"0s\"' flotilla/settings.toml");
        await paste(
          `mkdir -p target/release; strip -o target/release/chat ${path("../../../target/programs/examples/chat")}`,
        );
        await paste(ADD_RUST);
        await runLoop(shell, INSTALL);
        const running =
          "cat /proc/$(cat /run/flotilla.main-pid)/comm; systemctl is-active flotilla-app || echo no worker";
        assert.equal(await paste(`ssh root@10.0.0.2 '${running}'`), "program\nno worker\n");
        const enter =
          "socket('/chat', { auth: { name: 'Ann' } }).emit('enter', 'hall', (entered) => console.log('entered', entered))";
        await startClient(shell, {}, `io.${enter}`);
        await shows(/entered \S*true/);
        await paste("kill $!");
      });

      await t.test("a failed Rust program stays installed until the operator rolls back", async () => {
        const current = () => paste(onAll("ssh root@$N readlink /opt/flotilla/current"));
        const good = await current();
        write("flotilla/program", '#!/bin/sh\ncase "$*" in *--check-config | settings*) exec flotilla "$@" ;; esac\n');
        await shell.eventually(STATUS.trim(), THREE_ALIVE);
        assert.match(await runFailing(shell, "bash flotilla/deploy --wait 3"), /node has not started/);
        assert.notEqual(await current(), good);
        const output = await runLoop(shell, "bash flotilla/deploy --rollback");
        assert.deepEqual(output.match(/restarting .*/g), ["restarting the node on 10.0.0.1"]);
        assert.equal(await current(), good);
      });

      await t.test("with only the HTTP API, a client needs a token, and HAProxy follows engine.path", async () => {
        const enginePath = "/live/$HOME&";
        await paste(`flotilla init --backend http; mv flotilla/settings.toml{.new,}
        echo "FLOTILLA_AUTH__SECRETS=$(flotilla secret)" >> flotilla/secrets.env
        sed -i '1i drain_delay = "0s"' flotilla/settings.toml
        sed -i '/default_backend/d' flotilla/haproxy.cfg
        cat >> flotilla/settings.toml <<'END'\n[engine]\npath = "${enginePath}"\nEND`);
        await runLoop(shell, INSTALL);
        const call = (name, body) =>
          `curl -fs https://chat.example.com:8443/v1/${name} -H "Authorization: Bearer $KEY" -d '${body}'`;
        const { token } = JSON.parse((await shell.eventually(call("token", '{"sub": "7"}'), /^\{.*/))[0]);
        await startClient(
          shell,
          { path: enginePath },
          "on('connect_error', ({ data }) => console.log('refused', data?.code))",
        );
        await shows(/refused NoToken/);
        await startClient(
          shell,
          { path: enginePath, auth: { token } },
          "on('connect', () => console.log('admitted')).onAny(console.log)",
        );
        await shows(/admitted\n/);
        await shell.eventually(call("emit", '{"to": {"rooms": ["user:7"]}, "event": "paid"}'), /^\{/);
        await shows(/paid \w+-/);
      });

      await t.test("purging the package keeps the data", async () => {
        const purge =
          "dpkg --purge --no-triggers flotilla > /dev/null; ls -d /etc/flotilla.* /usr/*/flotilla* /var/lib/flotilla/addresses.json 2> /dev/null; true";
        assert.equal(
          await paste(`ssh root@10.0.0.3 '${purge}'`),
          "/etc/flotilla.env\n/var/lib/flotilla/addresses.json\n",
        );
      });
    });
  },
);
