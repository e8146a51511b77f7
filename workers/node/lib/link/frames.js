// The types of the frames in both directions. PROTOCOL.md describes each frame.
"use strict";

/**
 * @typedef {{ heartbeat_ms: number, timeout_ms: number, silence_ms?: number, max_message_bytes: number, max_data_bytes: number }} Limits
 * @typedef {Limits & { node: string, link: string, settled: number, incarnation?: string | null, arrival?: string, port: number, tls: boolean, path: string, proxy_secret: string, settings: Record<string, unknown>, placement?: string | null, takeover?: "restart" | "warn" | null, presence?: boolean, socket_names?: boolean, recovery_window_ms?: number, previous_node_alive?: boolean, takes_clients?: boolean, confirms_leases?: boolean }} Welcome
 * @typedef {{ check?: "optional" | "required" | null, recovery?: boolean, claim?: string | null }} Login
 * @typedef {Record<string, any>} Json
 *
 * @typedef {["event", s: number, args: unknown[], k: number, ack: number] | ["connected", s: number]
 *   | ["disconnected", s: number, reason: string] | ["error", s: number, message: string]
 *   | ["room", s: number, room: string, joined: boolean] | ["rooms", s: number, rooms: string[]] | ["session", s: number, Json]
 *   | ["outbox", s: number, mark: number, packets: number, bytes: number, open: boolean]} SocketFrame
 * @typedef {SocketFrame | ["welcome", Welcome] | ["admitted", s: number]
 *   | ["lease", ms: number, active: boolean | null, epoch?: number | null, tenure?: string, witnesses?: number]
 *   | ["confirmed", question: number] | ["settled", sequence: number]
 *   | ["connect", s: number, c: number, id: string, ns: string, stage: number, auth: Json | null, import("../sockets/engine").ConnectionDetails, rooms: string[], data: Json, session: Json, Login?]
 *   | ["workers", count: number] | ["request", q: number, request: any] | ["namespace", q: number, name: string, auth: unknown]
 *   | ["closed", c: number, reason: string] | ["upgraded", c: number, transport: string] | ["presence", q: number, events: any[]]
 *   | ["answer", ask: number, args: unknown[], k: number] | ["answered", ask: number, complete: boolean]
 *   | ["sockets", ask: number, rows: Json[], complete: boolean] | ["sockets_part", ask: number, rows: Json[]]
 *   | ["server_event", ns: string, args: any[], q: number] | ["warning", message: string, code: string, ask: number, s: number]
 *   | ["move", ticket: string, target?: "preferred"] | ["resumed", connections: number[]]
 *   | ["fenced", passesDone?: boolean] | ["moved"] | ["stopping"] | ["drained"] | ["released"] | ["ignored"]} NodeFrame
 *
 * @typedef {["accept" | "admit"] | ["refuse", error: object] | ["join" | "leave", rooms: string[]] | ["disconnect", close: boolean]
 *   | ["set_session", set: object, remove: string[]] | ["watch_outbox", mark: number]} SocketCall without the socket's number
 * @typedef {["verdict", q: number, refusal: unknown] | ["close", c: number, planned?: true] | ["options", toml: unknown]
 *   | ["server_emit", ns: string, args: unknown[], ask: number] | ["server_answer", q: number, args: unknown[]]
 *   | ["sockets_join", ns: string, rooms: string[], except: string[], joined: string[], ask: number] | ["namespaces", string[]]
 *   | ["dropped", s: number, cause: string, name: string, detail: unknown] | ["backlog", bytes: number, ms: number, dropped: number]
 *   | ["moved", null] | ["confirm", question: number] | ["drain" | "release" | "handlers"]} WorkerFrame Frames with a payload of the application are built as text
 */
/** @template {NodeFrame[0]} K @typedef {Extract<NodeFrame, [K, ...unknown[]]>} FrameOf */

module.exports = {};
