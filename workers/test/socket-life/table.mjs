// What each worker library does in each phase of a socket, and at each ending.
//
// A row has the `auth` and the origin of a socket, and the steps that follow its `connect` frame. Its result lists:
// - `sent`, `held`: the effects that leave at once, and only after the step "connected". The others are dropped.
// - `frames`: the verdicts and ends that the worker sends. The default is "accept".
// - `reasons`: the argument of each run of the `disconnect` handler.
// - `newest`: what differs with the newest `compatibility`.

/** The first four concern the socket itself or everybody. "others" is a join of other sockets. */
export const EFFECTS = ["reply", "broadcast", "join", "session", "others"];

const ALL = EFFECTS.join(" ");
const WITHOUT_SOCKET = "broadcast others";
const CLOSED = "transport close";

export const LIBRARIES = { node: { app: "app.js" } };

export const ROWS = {
  Admitting: { auth: { acts: "check" }, steps: ["verdict", "connected"], node: { sent: ALL } },
  "Admitting, refused": {
    auth: { acts: "check", verdict: "refuse" },
    steps: ["verdict"],
    node: { sent: ALL, frames: "refuse" },
  },
  "Admitting, disconnected": { auth: { verdict: "never" }, steps: ["disconnected"], node: { frames: "refuse" } },
  "Admitting, handed over": { auth: { verdict: "never" }, steps: ["handed over"], node: { frames: "" } },
  Accepted: { auth: { acts: "event" }, steps: ["verdict", "act", "connected"], node: { sent: ALL } },
  "Accepted, disconnected": { auth: { acts: "connection" }, steps: ["verdict", "disconnected"], node: {} },
  "Resuming, unserved": { origin: "unserved", auth: { acts: "connection" }, steps: ["verdict"], node: { sent: ALL } },
  "Resuming, recovered": { origin: "recovered", auth: { acts: "connection" }, steps: ["verdict"], node: { sent: ALL } },
  "Resuming, recovered and refused": {
    origin: "recovered",
    auth: { verdict: "refuse" },
    steps: ["verdict"],
    node: { frames: "refuse" },
  },
  "Resuming, taken over, in the check": {
    origin: "taken over",
    auth: { acts: "check" },
    steps: ["verdict"],
    node: { sent: ALL, newest: { sent: "reply broadcast" } },
  },
  "Resuming, taken over": {
    origin: "taken over",
    auth: { acts: "connection" },
    steps: ["verdict"],
    node: { sent: ALL, newest: { sent: "reply broadcast" } },
  },
  "Resuming, taken over and refused": {
    origin: "taken over",
    auth: { verdict: "refuse" },
    steps: ["verdict"],
    node: { frames: "close accept" },
  },
  Open: { auth: { acts: "event" }, steps: ["open", "act"], node: { sent: ALL } },
  "Open, taken over": { origin: "taken over", auth: { acts: "event" }, steps: ["verdict", "act"], node: { sent: ALL } },
  "Ending, disconnected": {
    auth: { acts: "disconnect" },
    steps: ["open", "disconnected"],
    node: { sent: WITHOUT_SOCKET, reasons: CLOSED },
  },
  "Ending, disconnected by the application": {
    auth: { acts: "disconnect" },
    steps: ["open", "leave", "disconnected"],
    node: { sent: WITHOUT_SOCKET, frames: "accept disconnect", reasons: "server namespace disconnect" },
  },
  "Ending, replaced": {
    auth: { acts: "disconnect" },
    steps: ["open", "replaced"],
    node: { sent: WITHOUT_SOCKET, reasons: CLOSED },
  },
  "Ending, handed over": {
    auth: { acts: "disconnect" },
    steps: ["open", "handed over"],
    node: { newest: { reasons: "handover" } },
  },
  "Ending, link lost, client of another node": {
    auth: { acts: "disconnect" },
    steps: ["open", "link lost"],
    node: { newest: { reasons: "handover" } },
  },
  "Ending, link lost": {
    remote: false,
    auth: { acts: "disconnect" },
    steps: ["open", "link lost"],
    node: { sent: WITHOUT_SOCKET, reasons: CLOSED },
  },
  "Ended, refused": {
    auth: { acts: "event", verdict: "refuse" },
    steps: ["verdict", "act"],
    node: { sent: WITHOUT_SOCKET, frames: "refuse" },
  },
  "Ended, disconnected": {
    auth: { acts: "event" },
    steps: ["open", "disconnected", "act"],
    node: { sent: WITHOUT_SOCKET, reasons: CLOSED },
  },
  "Ended, handed over": {
    auth: { acts: "event" },
    steps: ["open", "handed over", "act"],
    node: { sent: WITHOUT_SOCKET, newest: { reasons: "handover" } },
  },
};
