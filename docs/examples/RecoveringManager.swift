// Adds connection state recovery to socket.io-client-swift 16.1.

import Foundation
import SocketIO

private let recovery = "flotilla:recovery"

/// Create one for each login. Its sockets fire "reload" after each connect that may have lost events.
final class RecoveringManager: SocketManager {
    override func socket(forNamespace nsp: String) -> SocketIOClient {
        if nsps[nsp] == nil { nsps[nsp] = RecoveringSocket(manager: self, nsp: nsp) }
        return super.socket(forNamespace: nsp)
    }

    // The library also calls this at each reconnect.
    override func connectSocket(_ socket: SocketIOClient, withPayload payload: [String: Any]? = nil) {
        var auth = payload ?? [:]
        if let socket = socket as? RecoveringSocket {
            auth[recovery] = true
            for (key, value) in socket.refreshed { auth[key] = value }
            for (key, value) in socket.claim { auth[key] = value }
        }
        super.connectSocket(socket, withPayload: auth)
    }
}

final class RecoveringSocket: SocketIOClient {
    /// Replaces values of the payload for the same user, such as an expired token.
    var refreshed: [String: Any] = [:]
    fileprivate var claim: [String: String] = [:]
    private var expectsPid = false
    private var hasOffsets = false

    // Only the application's `connect` calls this. It begins a login, which never recovers an earlier socket.
    override func joinNamespace(withPayload payload: [String: Any]? = nil) {
        claim = [:]
        refreshed = [:]
        super.joinNamespace(withPayload: payload)
    }

    // The library does not call this before a reconnect.
    override func didDisconnect(reason: String) {
        claim = [:]
        super.didDisconnect(reason: reason)
    }

    override func didConnect(toNamespace namespace: String, payload: [String: Any]?) {
        claim = [:]
        expectsPid = payload?[recovery] != nil
        hasOffsets = expectsPid || payload?["pid"] != nil
        super.didConnect(toNamespace: namespace, payload: payload)
        if !expectsPid { handleEvent("reload", data: [], isInternalMessage: true) }
    }

    override func handleEvent(_ event: String, data: [Any], isInternalMessage: Bool, withAck ack: Int = -1) {
        var data = data
        if status == .connected, hasOffsets, !isInternalMessage, ack == -1, let last = data.last {
            if expectsPid, event == recovery, let values = data[0] as? [String: Any] {
                return handleRecovery(values)
            }
            if last is String || last is NSNull { data.removeLast() }
            if let offset = last as? String, !claim.isEmpty { claim["offset"] = offset }
        }
        super.handleEvent(event, data: data, isInternalMessage: isInternalMessage, withAck: ack)
    }

    private func handleRecovery(_ values: [String: Any]) {
        expectsPid = false
        if let pid = values["pid"] as? String, let offset = values["offset"] as? String {
            claim = ["pid": pid, "offset": offset]
        }
        if (values["recovered"] as? Bool) != true { handleEvent("reload", data: [], isInternalMessage: true) }
    }
}
