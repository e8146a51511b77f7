// When a worker trusts its lease, and when the last active worker may save without a link. These tests need no node.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Lease } from "../../node/lib/link/lease.js";
import { LastTenure } from "../../node/lib/standby/last-tenure.js";

const LATER = 60_000;

/** The active worker of three nodes, whose link has ended. */
function lostLink(workerCount) {
  const tenure = new LastTenure();
  tenure.noteLease(["lease", 3000, true, 1, "4.77", 2]);
  tenure.noteWorkers(workerCount);
  return tenure;
}

test("a worker with a standby saves only with a majority of witnesses", () => {
  const tenure = lostLink(2);
  assert.equal(tenure.maySave, false);
  tenure.noteFailedDial("a", { isRefused: true });
  tenure.noteFailedDial("a", { isRefused: true });
  assert.equal(tenure.maySave, false);
  tenure.noteFailedDial("b", { tenure: "3.11" });
  assert.equal(tenure.maySave, true);
  tenure.noteFailedDial("a", {});
  assert.equal(tenure.maySave, false, "a node that does not respond may be serving");
});

test("a worker without a standby saves until it learns of a successor", () => {
  const tenure = lostLink(1);
  tenure.noteFailedDial("a", { tenure: "5.77" });
  assert.equal(tenure.maySave, true);
  tenure.noteFailedDial("a", { tenure: "5.88" });
  assert.equal(tenure.maySave, false);

  const relinked = lostLink(1);
  relinked.noteLease(["lease", 3000, false, null]);
  assert.equal(relinked.maySave, false);
});

test("a healthy node can report a successor, but is not a witness", () => {
  const tenure = lostLink(2);
  for (const url of ["a", "b"]) tenure.noteFailedDial(url, { status: 101, tenure: "4.77" });
  assert.equal(tenure.maySave, false);

  const alone = lostLink(1);
  alone.noteFailedDial("a", { status: 101, tenure: "4.77" });
  assert.equal(alone.maySave, true);
  alone.noteFailedDial("a", { status: 101, tenure: "5.88" });
  assert.equal(alone.maySave, false);
});

test("after a lease has run out, only one that follows the node's confirmation counts", (t) => {
  const questions = [];
  const lease = new Lease(assert.fail, (question) => questions.push(question));
  t.after(() => lease.cancel());
  lease.noteNode(true);
  lease.renew(0);
  lease.renew(LATER);
  assert.deepEqual([lease.isValid, questions], [false, [1]]);
  lease.confirm(1);
  assert.equal(lease.isValid, false);
  lease.renew(LATER);
  assert.equal(lease.isValid, true);
});
