// What each worker library does in each phase of a socket, and at each ending.
//
// A row has the `auth` and the origin of a socket, and the steps that follow its `connect` frame. Its result lists:
// - `sent`, `held`: the effects that leave at once, and only after the step "connected". The others are dropped.
// - `frames`: the verdicts and ends that the worker sends. The default is "accept".
// - `reasons`: the argument of each run of the `disconnect` handler.

/** The first four concern the socket itself or everybody. "others" is a join of other sockets. */
export const EFFECTS = ["reply", "broadcast", "join", "session", "others"];

const ALL = EFFECTS.join(" ");
const WITHOUT_SOCKET = "broadcast others";
const WITHOUT_SESSION = "reply broadcast join others";
const CLOSED = "transport close";

const PYTHON = { FLOTILLA_WORKER_DRAIN_TIMEOUT: "0", FLOTILLA_SESSION_KEYS: "mark" };

/** `socketio` is python-socketio, whose `connect` is both the check and the `connection` handler. */
export const LIBRARIES = {
  node: { app: "app.js" },
  socketio: { app: "app.py", env: { ...PYTHON, LIBRARY: "socketio" } },
  worker: { app: "app.py", env: { ...PYTHON, LIBRARY: "worker" } },
};

export const ROWS = {
  Admitting: {
    auth: { acts: "check" },
    steps: ["verdict", "connected"],
    node: { sent: ALL },
    socketio: { sent: "join session others", held: "reply broadcast" },
    worker: { sent: ALL },
  },
  "Admitting, refused": {
    auth: { acts: "check", verdict: "refuse" },
    steps: ["verdict"],
    node: { sent: ALL, frames: "refuse" },
    socketio: { sent: ALL, frames: "refuse" },
    worker: { sent: ALL, frames: "refuse" },
  },
  "Admitting, disconnected": {
    auth: { verdict: "never" },
    steps: ["disconnected"],
    node: { frames: "refuse" },
    socketio: { frames: "" },
    worker: { frames: "" },
  },
  "Admitting, handed over": {
    auth: { verdict: "never" },
    steps: ["handed over"],
    node: { frames: "" },
    socketio: { frames: "" },
    worker: { frames: "" },
  },
  Accepted: {
    auth: { acts: "event" },
    steps: ["verdict", "act", "connected"],
    node: { sent: ALL },
    socketio: { sent: ALL },
    worker: { sent: ALL },
  },
  "Accepted, disconnected": {
    auth: { acts: "connection" },
    steps: ["verdict", "disconnected"],
    node: {},
    socketio: { sent: ALL, reasons: CLOSED },
    worker: {},
  },
  "Resuming, unserved": {
    origin: "unserved",
    auth: { acts: "connection" },
    steps: ["verdict"],
    node: { sent: ALL },
    socketio: { sent: ALL },
    worker: { sent: ALL },
  },
  "Resuming, recovered": {
    origin: "recovered",
    auth: { acts: "connection" },
    steps: ["verdict"],
    node: { sent: ALL },
    socketio: { sent: ALL },
    worker: { sent: ALL },
  },
  "Resuming, recovered and refused": {
    origin: "recovered",
    auth: { verdict: "refuse" },
    steps: ["verdict"],
    node: { frames: "refuse" },
    socketio: { frames: "refuse" },
    worker: { frames: "close accept" },
  },
  "Resuming, taken over, in the check": {
    origin: "taken over",
    auth: { acts: "check" },
    steps: ["verdict"],
    node: { sent: "reply broadcast" },
    socketio: { sent: "session" },
    worker: { sent: ALL },
  },
  "Resuming, taken over": {
    origin: "taken over",
    auth: { acts: "connection" },
    steps: ["verdict"],
    node: { sent: "reply broadcast" },
    socketio: { sent: "session" },
    worker: { sent: ALL },
  },
  "Resuming, taken over and refused": {
    origin: "taken over",
    auth: { verdict: "refuse" },
    steps: ["verdict"],
    node: { frames: "close accept" },
    socketio: { frames: "close accept" },
    worker: { frames: "close accept" },
  },
  Open: {
    auth: { acts: "event" },
    steps: ["open", "act"],
    node: { sent: ALL },
    socketio: { sent: ALL },
    worker: { sent: ALL },
  },
  "Open, taken over": {
    origin: "taken over",
    auth: { acts: "event" },
    steps: ["verdict", "act"],
    node: { sent: ALL },
    socketio: { sent: ALL },
    worker: { sent: ALL },
  },
  "Ending, disconnected": {
    auth: { acts: "disconnect" },
    steps: ["open", "disconnected"],
    node: { sent: WITHOUT_SOCKET, reasons: CLOSED },
    socketio: { sent: ALL, reasons: CLOSED },
    worker: { sent: ALL, reasons: CLOSED },
  },
  "Ending, disconnected by the application": {
    auth: { acts: "disconnect" },
    steps: ["open", "leave", "disconnected"],
    node: { sent: WITHOUT_SOCKET, frames: "accept disconnect", reasons: "server namespace disconnect" },
    socketio: { sent: ALL, frames: "accept disconnect", reasons: "server disconnect" },
    worker: { sent: ALL, frames: "accept disconnect", reasons: CLOSED },
  },
  "Ending, replaced": {
    auth: { acts: "disconnect" },
    steps: ["open", "replaced"],
    node: { sent: WITHOUT_SOCKET, reasons: CLOSED },
    socketio: { sent: ALL, reasons: CLOSED },
    worker: {},
  },
  "Ending, handed over": {
    auth: { acts: "disconnect" },
    steps: ["open", "handed over"],
    node: { reasons: "handover" },
    socketio: { reasons: "handover" },
    worker: { reasons: "handover" },
  },
  "Ending, link lost, client of another node": {
    auth: { acts: "disconnect" },
    steps: ["open", "link lost"],
    node: { reasons: "handover" },
    socketio: { reasons: "handover" },
    worker: { reasons: "handover" },
  },
  "Ending, link lost": {
    remote: false,
    auth: { acts: "disconnect" },
    steps: ["open", "link lost"],
    node: { sent: WITHOUT_SOCKET, reasons: CLOSED },
    socketio: { sent: WITHOUT_SESSION, reasons: CLOSED },
    worker: { sent: WITHOUT_SOCKET, reasons: CLOSED },
  },
  "Ending, handed over with placement": {
    placement: "query",
    auth: { acts: "disconnect" },
    steps: ["open", "handed over"],
    node: { reasons: "handover" },
    socketio: { reasons: "handover" },
    worker: { sent: ALL, reasons: "handover" },
  },
  "Ending, link lost with placement": {
    placement: "query",
    auth: { acts: "disconnect" },
    steps: ["open", "link lost"],
    node: { reasons: "handover" },
    socketio: { reasons: "handover" },
    worker: { sent: WITHOUT_SOCKET, reasons: "handover" },
  },
  "Ended, refused": {
    auth: { acts: "event", verdict: "refuse" },
    steps: ["verdict", "act"],
    node: { sent: WITHOUT_SOCKET, frames: "refuse" },
    socketio: { sent: WITHOUT_SESSION, frames: "refuse" },
    worker: { sent: ALL, frames: "refuse" },
  },
  "Ended, disconnected": {
    auth: { acts: "event" },
    steps: ["open", "disconnected", "act"],
    node: { sent: WITHOUT_SOCKET, reasons: CLOSED },
    socketio: { sent: WITHOUT_SESSION, reasons: CLOSED },
    worker: { sent: ALL, reasons: CLOSED },
  },
  "Ended, handed over": {
    auth: { acts: "event" },
    steps: ["open", "handed over", "act"],
    node: { sent: WITHOUT_SOCKET, reasons: "handover" },
    socketio: { sent: WITHOUT_SESSION, reasons: "handover" },
    worker: { sent: WITHOUT_SOCKET, reasons: "handover" },
  },
};
