"""The types of the frames in both directions. PROTOCOL.md describes each frame. At run time, a node's are lists."""

from typing import Any, Literal

Json = dict[str, Any]
ConnectFrame = tuple[Literal["connect"], int, int, str, str, int, Any, Json, list[str], Json, Json, Json]
OutboxFrame = tuple[Literal["outbox"], int, int, int, int, bool]
Frame = (
    ConnectFrame
    | tuple[Literal["warning"], str, str, int, int]
    | tuple[Literal["welcome", "settings"], Json]
    | tuple[Literal["fenced", "moved", "stopping", "drained", "released"]]
    | tuple[Literal["lease"], int, bool | None, int | None]
    | tuple[Literal["settled", "workers", "connected", "admitted", "confirmed"], int]
    | tuple[Literal["request", "session"], int, Json]
    | tuple[Literal["namespace"], int, str, Any]
    | tuple[Literal["event"], int, list[Any], int, int]
    | tuple[Literal["disconnected", "closed", "upgraded", "error"], int, str]
    | tuple[Literal["room"], int, str, bool]
    | tuple[Literal["rooms"], int, list[str]]
    | OutboxFrame
    | tuple[Literal["presence", "sockets_part"], int, list[Any]]
    | tuple[Literal["answer"], int, list[Any], int]
    | tuple[Literal["answered"], int, bool]
    | tuple[Literal["sockets"], int, list[Json], bool]
    | tuple[Literal["server_event"], str, list[Any], int]
    | tuple[Literal["move"], str, str]
    | tuple[Literal["resumed"], list[int]]
)
# The worker's frames for one socket, without its number. Frames with a payload of the application are built as text.
SocketCall = (
    tuple[Literal["accept"]]
    | tuple[Literal["refuse"], Json]
    | tuple[Literal["join", "leave"], list[str]]
    | tuple[Literal["disconnect"], bool]
    | tuple[Literal["set_session"], Json, list[str]]
)
