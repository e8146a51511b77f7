// The rule `reordered` of js/comeback/checks.mjs, for the emits that clients.mjs has seen. No I/O and no clock.

/**
 * @typedef {object} Emit
 * @property {number} at when it was sent
 * @property {number} confirmed when its sender has learned of its success, or `Infinity`
 * @property {string} [connection] of the client whose event has caused it
 */

/**
 * The events of two connections have no order, even if one client has sent them.
 * @param {Emit} one
 * @param {Emit} other
 */
const precedes = (one, other) =>
  one.confirmed < other.at ||
  (one.connection !== undefined && one.connection === other.connection && one.at < other.at);

/**
 * An emit follows those that were confirmed before it, and the earlier ones of its connection. All clients see one order.
 * @param {Emit[][]} orders what each client has received
 * @returns {number} how many emits a client has got at a wrong place
 */
export function countReordered(orders) {
  const wrong = new Set();
  for (const order of orders) {
    for (const [place, emit] of order.entries()) {
      if (order.slice(0, place).some((earlier) => precedes(emit, earlier))) wrong.add(emit);
    }
    for (const other of orders) {
      const places = other.map((emit) => order.indexOf(emit)).filter((place) => place >= 0);
      for (const [at, place] of places.entries()) if (place < places[at - 1]) wrong.add(order[place]);
    }
  }
  return wrong.size;
}
