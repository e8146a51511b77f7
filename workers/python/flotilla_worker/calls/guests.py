"""The guests of a socket: the other sockets in the room of its id. As a target, the id selects them and the socket.

So Python's calls name one socket as "its id, except its guests".
"""


def guests_of(sid: str) -> str:
    """The nodes' name for the room that has only the guests."""
    return f"flotilla:room:{sid}"
