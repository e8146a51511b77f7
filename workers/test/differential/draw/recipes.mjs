// Draws the last steps of a program: volatile emits, calls of a job, and clients at the application's port.

import * as fc from "fast-check";
import { PLACES } from "../setups.mjs";
import { NODE_CALLS } from "./node-calls.mjs";
import { pick, weighted } from "./values.mjs";

const place = fc.constantFrom(...PLACES);
const step = (kind, fields) => fc.record({ kind: fc.constant(kind), ...fields });

const proxyHeaders = fc.record(
  {
    "x-forwarded-for": fc.constantFrom("203.0.113.9", "203.0.113.9, 10.0.0.1", "2001:db8::1", "unknown"),
    "x-forwarded-proto": fc.constantFrom("https", "http"),
    "x-forwarded-host": fc.constant("shop.example"),
    forwarded: fc.constant("for=203.0.113.9"),
  },
  { requiredKeys: [] },
);

/** @param {import("../setups.mjs").Setup} setup */
export function recipes({ language }) {
  const visit = step("visit", { place, transport: fc.constantFrom("websocket", "polling"), headers: proxyHeaders });
  // Python has no volatile emits, and each of its emitters is a server that never starts.
  if (language !== "node") return fc.array(visit, { maxLength: 2 });
  const anyStep = weighted(
    [2, step("process", { place, namespace: pick, calls: NODE_CALLS.amongVolatile })],
    [2, step("handler", { socket: pick, hasAck: fc.constant(true), calls: NODE_CALLS.amongVolatileOfSocket })],
    [2, step("process", { place, namespace: pick, calls: NODE_CALLS.ofJob })],
    [1, visit],
  );
  return fc.array(anyStep, { maxLength: 8, size: "max" });
}
