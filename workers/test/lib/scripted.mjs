// A node whose frames a test reads and writes.

import { once } from "node:events";
import { WebSocketServer } from "ws";
import { until } from "./cluster.mjs";

export const WELCOME = {
  node: "scripted",
  link: "scripted",
  settled: 0,
  port: 1,
  tls: false,
  path: "/socket.io/",
  settings: { "engine.path": "/socket.io" },
  proxy_secret: "secret",
  heartbeat_ms: 60_000,
  timeout_ms: 240_000,
  max_message_bytes: 100_000,
};

/** By default, the cluster has all calls of the earlier links, so the worker resends none. */
const welcomeFor = ({ hello }) => ({ ...WELCOME, settled: hello.calls.sent });

/**
 * A port that takes workers as a node does. The test reads and writes the frames of each link.
 * `link.frames` has no numbers of calls. `link.calls` has all numbered frames as `[number, frame]`.
 */
export async function scriptedNode(t, options) {
  const port = new WebSocketServer({ host: "127.0.0.1", port: 0, ...options });
  t.after(() => port.close());
  await once(port, "listening");
  const links = [];
  port.on("connection", (ws) => {
    const frames = [];
    const calls = [];
    const send = (...list) => ws.send(JSON.stringify([0, ...list]));
    ws.once("message", (hello) => {
      link.hello = JSON.parse(hello);
      links.push(link);
      ws.on("message", (text) => {
        const items = JSON.parse(text).slice(1);
        for (const [at, frame] of items.entries()) {
          if (typeof frame === "number") {
            calls.push([frame, items[at + 1]]);
            continue;
          }
          link.isReleased ||= frame[0] === "release";
          if (frame[0] === "drain") send(["drained"]);
          else if (frame[0] === "release") send(["released"]);
          else frames.push(frame);
        }
      });
    });
    const take = async (kind) => {
      await until(`the frame ${kind}`, () => frames.some(([first]) => first === kind));
      return frames.splice(0, frames.findIndex(([first]) => first === kind) + 1).at(-1);
    };
    const link = { ws, frames, calls, send, take, hello: undefined, isReleased: false };
  });
  /** A worker gives a link up if its `welcome` is late, and opens another one. */
  function nextOpenLink() {
    const link = links.shift();
    return link && link.ws.readyState === link.ws.OPEN && link;
  }
  return {
    workersUrl: `ws://127.0.0.1:${port.address().port}`,
    /**
     * Sends `settings` on the next link, as a node does if the hello has `checks_settings`. `link.take("options")` is
     * the reply, and `link.welcome()` continues. Without this call, the node skips the check.
     * @param {{settings?: object, written?: string[], trial?: boolean, path?: string, timeout_ms?: number}} [offer]
     */
    async offerSettings(offer) {
      const link = await until("a link", nextOpenLink);
      const { settings, timeout_ms } = WELCOME;
      const frame = { path: "/socket.io", timeout_ms, settings, written: [], trial: false, ...offer };
      link.send(["settings", frame]);
      const same = { path: frame.path, timeout_ms: frame.timeout_ms, settings: frame.settings };
      return Object.assign(link, {
        welcome: (more) => link.send(["welcome", { ...welcomeFor(link), ...same, ...more }]),
      });
    },
    async link(welcome, ...frames) {
      const link = await until("a link", nextOpenLink);
      link.send(["welcome", { ...welcomeFor(link), ...welcome }], ...frames);
      return link;
    },
  };
}
