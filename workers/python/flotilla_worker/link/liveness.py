"""Decides when a worker gives its node up, because the node is silent or the lease has ended. No I/O."""

import math
from typing import Any

from ..settings import log
from .death_check import DeathCheck
from .frames import Frame
from .lease import Lease

# The next renewal can wait behind a large message. Its bytes may pause this long: the keys stay for a second more.
TRANSFER_PAUSE = 0.75
# Seconds for which the reader waits for a renewal that has already arrived.
LEASE_SETTLE = 0.005
# Seconds that a silent node still gets after another node has responded. A pause of all nodes must not end the link.
LAST_CHANCE = 1
BLOCKED = (
    "this worker was blocked for %.0f s, and the node waits for %g s. Move long synchronous work to another "
    "thread or process, or raise the option ping_timeout or the setting gateway.worker_timeout"
)


class LeaseExpiredError(TimeoutError):
    def __init__(self) -> None:
        super().__init__("the node has not renewed the lease, so this worker has given up its placement keys")


class Liveness:
    """For the reader of a link. Times are by `time.monotonic`."""

    def __init__(self, welcome: dict[str, Any], now: float) -> None:
        self.lease = Lease()
        self.reads = 0
        # Counts the reads that have completed neither a message nor a ping.
        self.partial_reads = 0
        self._silent_seconds = 0.0
        # The value of `reads` at the start of the last probe.
        self._probed_after = -1
        # The same for the last probe that a node has responded to, and the silent seconds that the link then gets.
        self._last_chance = (-1, math.inf)
        self._pong_at = now
        self._awake_at = now
        self._death_check = DeathCheck({})
        self.note_welcome(welcome)

    def note_welcome(self, welcome: dict[str, Any]) -> None:
        # After a move, the check of the previous node ends.
        self._death_check.is_needed = False
        self._death_check = DeathCheck(welcome)
        self.lease.note_node(bool(welcome.get("confirms_leases")))
        self._heartbeat: float = welcome.get("heartbeat_ms", 0) / 1000
        self._timeout: float = welcome.get("timeout_ms", math.inf) / 1000
        self._doubt_after: float = welcome.get("silence_ms", math.inf) / 1000

    def note_frames(self, frames: list[Frame], now: float) -> None:
        for frame in frames:
            if frame[0] == "lease":
                self.lease.renew(frame[1] / 1000, now)
            elif frame[0] == "confirmed":
                self.lease.confirm(frame[1])
            elif frame[0] == "fenced":
                self._death_check.fenced_at = now
            elif frame[0] == "released":
                self.lease.release()

    def note_read(self, is_partial: bool, now: float) -> bool:
        """Returns whether to send a pong in advance, because the node's pings wait behind its large message."""
        self.reads += 1
        self._silent_seconds = 0
        if not is_partial:
            return False
        self.partial_reads += 1
        self.lease.extend_to(max(self.lease.ends_at, now + TRANSFER_PAUSE), now)
        if now - self._pong_at < self._heartbeat:
            return False
        self._pong_at = now
        return True

    def poll_seconds(self, now: float, longest: float) -> float:
        """How long the reader may wait for bytes before it calls `note_silence`."""
        return min(max(self.lease.ends_at - now, LEASE_SETTLE), longest)

    def note_silence(self, began: float, seconds: float, has_written: bool = False) -> None:
        """Nothing has arrived in a wait that was planned for `seconds`. Raises `TimeoutError` if the link must end."""
        # After a pause of the process, bytes may wait. So only a later wait that finds nothing ends the lease.
        if began >= self.lease.ends_at:
            raise LeaseExpiredError
        # Adds the planned times and reads no clock, so that a pause does not look like a silent node.
        self._silent_seconds = 0 if has_written else self._silent_seconds + seconds
        if self._silent_seconds >= self._timeout:
            raise TimeoutError(f"the node was silent for {round(self._timeout * 1000)} ms")
        reads, limit = self._last_chance
        if reads == self.reads and self._silent_seconds >= limit:
            raise TimeoutError("the node is silent, while another node responds")

    def starts_probe(self) -> bool:
        """True once in a long silence. The caller then dials other nodes, until one responds or `reads` changes."""
        if self._silent_seconds < self._doubt_after or self._probed_after == self.reads:
            return False
        self._probed_after = self.reads
        return True

    def due_death_check(self, now: float) -> DeathCheck | None:
        """Returns a check that the caller must run. Raises `TimeoutError` if the link must end."""
        check = self._death_check
        return check if check.starts(self._silent_seconds, now) else None

    def note_other_node(self, reads: int) -> None:
        """A node has opened a WebSocket for the probe that began at this value of `reads`."""
        self._last_chance = (reads, self._silent_seconds + LAST_CHANCE)

    def note_awake(self, now: float) -> None:
        """Called several times a second by the code that answers pings. Warns if it could not for too long."""
        blocked = now - self._awake_at
        self._awake_at = now
        # The last pong can be one heartbeat older than the block.
        if blocked > max(self._timeout - self._heartbeat, 1):
            log.warning(BLOCKED, blocked, self._timeout)
