// The checks of status and alerts notice a wrong blame. This needs no cluster.

import assert from "node:assert/strict";
import { test } from "node:test";
import { checkAlerts, checkStatuses } from "./blame.mjs";

const ready = (node, ...problems) => ({ node, ready: true, problems });
const down = (name) => `${name} is down. Start it, or read its log. If it never comes back: flotilla remove ${name}`;
const page = (alertname, instance) => ({ alertname, instance, severity: "page" });

test("each ready node must name the node that is out", () => {
  assert.deepEqual(checkStatuses([ready("n1", down("n3")), ready("n2", down("n3")), { node: "n3" }], ["n3"]), []);
  assert.deepEqual(checkStatuses([ready("n1"), ready("n2", down("n3")), { node: "n3" }], ["n2", "n3"]), [
    'n1 does not name n3: ""',
  ]);
});

test("a healthy node must not be out, and nobody may advise removing it", () => {
  assert.deepEqual(checkStatuses([ready("n1", down("n2")), { node: "n2" }, { node: "n3" }], ["n1"]), [
    "not ready: n2, n3",
    "n1 advises removing n2",
    `n1 does not name n1: "${down("n2")}"`,
  ]);
});

test("an alert must fire, and none may page for a healthy node or for the whole cluster", () => {
  assert.deepEqual(checkAlerts([page("FlotillaVoterDown"), page("FlotillaNodeDown", "n1")], ["n1"], true), []);
  assert.deepEqual(checkAlerts([], ["n1"], true), ["a node is out of service, but no alert pages"]);
  assert.deepEqual(checkAlerts([], ["n1"], false), ["no alert names n1"]);
  assert.deepEqual(checkAlerts([page("FlotillaNodeDown", "n2"), page("FlotillaNoLeader")], ["n1"], true), [
    "FlotillaNodeDown pages for n2",
    "FlotillaNoLeader pages for the cluster",
  ]);
});
