"""Decodes the frame `connect` into named fields."""

from typing import Any, NamedTuple

from .frames import ConnectFrame
from .outbox import Outbox
from .payload import SocketRef


class Connect(NamedTuple):
    number: int
    connection_number: int
    sid: str
    namespace: str
    stage: int
    auth: Any
    connection: dict[str, Any]
    rooms: list[str]
    data: dict[str, Any]
    session: dict[str, Any]
    # "optional" or "required" if the node waits for `admit` at a recovery.
    check: str | None
    # Sockets of a connection with equal tags have one session in the cluster.
    session_tag: object
    has_recovery: bool
    claim: str | None

    @classmethod
    def read(cls, frame: ConnectFrame) -> "Connect":
        _, number, connection_number, sid, namespace, stage, auth, connection, rooms, data, *rest = frame
        login = rest[1] if len(rest) > 1 else {}
        return cls(
            number=number,
            connection_number=connection_number,
            sid=sid,
            namespace=namespace,
            stage=stage,
            auth=auth,
            connection=connection,
            rooms=rooms,
            data=data or {},
            session=rest[0] if rest else {},
            check=login.get("check"),
            session_tag=login.get("session"),
            has_recovery=bool(login.get("recovery")),
            claim=login.get("claim"),
        )

    def ref(self, link: Outbox, reconnects: bool) -> SocketRef:
        """`reconnects` says whether a handover closes the connections."""
        name = (self.namespace, self.sid, self.claim)
        is_connected = self.stage > 0 and not self.check
        return SocketRef(link, self.number, name, is_connected, reconnects and self.has_recovery, self.has_recovery)
