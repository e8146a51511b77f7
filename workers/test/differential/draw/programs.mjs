// Draws programs. A step names sockets by picks, which plan.mjs resolves, so any part of a program is a program.

import * as fc from "fast-check";
import { PLACES, hasHandovers } from "../setups.mjs";
import { NODE_CALLS } from "./node-calls.mjs";
import { PYTHON_CALLS } from "./python-calls.mjs";
import { recipes } from "./recipes.mjs";
import { pick, rarely, values, weighted } from "./values.mjs";

const place = fc.constantFrom(...PLACES);
const step = (kind, fields) => fc.record({ kind: fc.constant(kind), ...fields });

/** @param {import("../setups.mjs").Setup} setup */
export function programs(setup, lastSteps = recipes(setup)) {
  const calls = setup.language === "node" ? NODE_CALLS : PYTHON_CALLS;
  const connect = step("connect", {
    place,
    via: place,
    namespace: pick,
    sharesConnection: rarely(2),
    transport: setup.transport === "mixed" ? fc.constantFrom("websocket", "polling") : fc.constant("websocket"),
    scripts: calls.scripts,
  });
  const inProcess = (script) => step("process", { place, namespace: pick, calls: script });
  const overlapping = fc
    .tuple(calls.ownRoomChange, fc.array(calls.overlapping, { maxLength: 3 }))
    .map(([change, rest]) => [{ ...change, awaits: true }, ...rest]);
  const lastCalls = weighted([1, fc.constant([])], [4, calls.afterHandover]);
  const anyStep = weighted(
    [30, inProcess(calls.ofProcess)],
    [24, step("handler", { socket: pick, hasAck: rarely(5).map((lacks) => !lacks), calls: calls.ofSocket })],
    [6, step("timer", { socket: pick, calls: calls.ofSocket })],
    [10, inProcess(calls.ofEmitter)],
    [5, inProcess(fc.tuple(calls.alone))],
    [6, step("relay", { socket: pick, change: calls.ownRoomChange, place, emit: calls.emit })],
    // A server would emit to its own clients before Redis has brought it the change. An emitter has no clients.
    [3, step("relay", { socket: pick, change: calls.roomChange, place, emit: calls.emitterEmit })],
    [8, connect],
    [2, step("leave", { socket: pick })],
    [2, step("close", { socket: pick })],
    [2, step("echo", { socket: pick, args: values })],
    [hasHandovers(setup) ? 3 : 0, step("handover", { place, namespace: pick, calls: lastCalls })],
    [8, step("overlap", { pair: pick, scripts: fc.tuple(overlapping, overlapping) })],
    [setup.recovery === "off" ? 0 : 16, step("recovery", { socket: pick, via: place, place, calls: calls.replayed })],
  );
  // A failure shrinks in this order, and fewer steps make each further attempt quicker.
  const program = fc.record({
    steps: fc.array(anyStep, { maxLength: 40, size: "max" }),
    first: fc.array(connect, { minLength: 1, maxLength: 6, size: "max" }),
    delivery: rarely(setup.recovery === "off" ? 2 : 4).map((isDirect) => (isDirect ? "direct" : "replicated")),
    namespaces: weighted(
      [3, fc.constant(["main"])],
      [1, fc.constant(["dynamic"])],
      [2, fc.constant(["main", "dynamic"])],
    ),
    // These are drawn and run last, so that the other steps of a seed do not depend on them.
    lastSteps,
  });
  return program.map(({ steps, lastSteps: last, ...rest }) => ({ steps: [...steps, ...last], ...rest }));
}
