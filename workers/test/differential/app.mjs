// One process of an interpreter in apps/, and the connection on which it takes commands.

import { once } from "node:events";
import { createServer } from "node:net";
import { createInterface } from "node:readline";
import { path, within } from "../lib/cluster.mjs";

const FILES = { node: "interpreter.js", python: "interpreter.py" };

export class App {
  #control;
  #answers = new Map();
  #lastNumber = 0;

  /** Without `node`, the process is an official server. */
  async start(cluster, language, node, env) {
    const server = createServer({ noDelay: true }).listen(0, "127.0.0.1");
    await once(server, "listening");
    const file = path(`test/differential/apps/${FILES[language]}`);
    this.process = cluster.spawn(file, [], {
      FLOTILLA_URL: node?.workersUrl,
      CONTROL_PORT: server.address().port,
      ...env,
    });
    [this.#control] = await this.#whileRunning("its start", once(server, "connection")).finally(() => server.close());
    const lines = createInterface({ input: this.#control });
    // The end of the process says more than its broken connection.
    lines.on("error", () => {});
    lines.on("line", (line) => {
      const { number, result } = JSON.parse(line);
      this.#answers.get(number)(result);
      this.#answers.delete(number);
    });
    this.url = await this.command("start");
    return this;
  }

  /** Resolves to the URL of the application's own port. A worker opens it only now. */
  async listen() {
    return (this.url ??= await this.command("listen"));
  }

  command(command, details = {}) {
    const number = ++this.#lastNumber;
    this.#control.write(`${JSON.stringify({ number, command, details })}\n`);
    return this.#whileRunning(
      `its answer to "${command}"`,
      new Promise((resolve) => this.#answers.set(number, resolve)),
    );
  }

  async #whileRunning(what, promise) {
    const { child } = this.process;
    let fail;
    const ended = new Promise((_, reject) => {
      fail = () => reject(new Error(`a process ended before ${what}:\n${this.process.output}`));
    });
    if (child.exitCode !== null) fail();
    child.once("close", fail);
    try {
      return await within(`a process and ${what}`, Promise.race([promise, ended]), () => this.process.output);
    } finally {
      child.off("close", fail);
    }
  }
}
