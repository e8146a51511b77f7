// Which acks a handover waits for.

import assert from "node:assert/strict";
import { test } from "node:test";
import { PendingAcks } from "../../node/lib/sockets/pending-acks.js";

for (const order of ["123", "132", "213", "231", "312", "321"]) {
  test(`acks are pending until they are sent, in the order ${order}`, () => {
    const acks = new PendingAcks();
    for (const ack of [1, 2, 3]) acks.add(ack, ack);
    for (const left = [...order].map(Number); left.length > 0; acks.delete(left.shift())) {
      const newest = Math.max(...left);
      assert.deepEqual([acks.hasAnySince(newest), acks.hasAnySince(newest + 1)], [true, false]);
    }
    assert.equal(acks.hasAnySince(0), false);
  });
}
