// Decides which calls two handlers can make at once, with the same outcome in either order.

/** @typedef {{ label: string, on: string, method: string, args: any[], chain?: any[][], options?: any }} Call */

/** Handlers that overlap make these changes only for their own sockets. */
const OWN_CHANGES = ["join", "leave", "enter_room", "leave_room"];
const CHANGES = [...OWN_CHANGES, "socketsJoin", "socketsLeave"];

const names = (rooms) => rooms.flat(Infinity).map(String);

/** @param {Call} call */
const changedRooms = ({ method, args }) => (CHANGES.includes(method) ? names(args.slice(-1)) : []);

/** @param {Call} call */
function selectingRooms({ label, on, chain = [], options = {} }) {
  const ofNode = [chain.map((link) => link.slice(1)), on === "socket" ? label : []];
  const ofPython = [options.to?.$tuple ?? options.to, options.room, options.skip_sid];
  return names([...ofNode, ...ofPython]);
}

const intersect = (some, others) => some.some((room) => others.includes(room));

/**
 * @param {Call} first
 * @param {Call} second
 */
export function commute(first, second) {
  if (OWN_CHANGES.includes(first.method) && OWN_CHANGES.includes(second.method)) return true;
  return (
    !intersect(changedRooms(first), [...changedRooms(second), ...selectingRooms(second)]) &&
    !intersect(changedRooms(second), selectingRooms(first))
  );
}
