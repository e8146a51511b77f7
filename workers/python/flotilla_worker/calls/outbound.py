"""Owns the outgoing calls of a worker: numbers them, holds them without a link, and resends the unacknowledged ones.

It does no I/O. See "Calls that outlive a link" in PROTOCOL.md. `outbound.js` passes the same transcripts.
"""

import logging
import math
import os
import threading
from collections import deque
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from ..link.payload import EFFECT, REMOVAL, TRANSIENT, Payload, to_json
from ..standby.role import Role, RoleEvent, next_role
from .handler_runs import HandlerRuns, Run, run_context
from .rules import Caller, Decision, Effect, Target, decide

if TYPE_CHECKING:
    from ..link.outbox import Outbox

# Limits the held and the unacknowledged calls together, unless a healthy link is open.
MAX_BYTES = 16 * 2**20
# Removals may exceed the limit by this much, because a lost removal lets a removed user read on.
RESERVE_BYTES = 4 * 2**20
FULL = (
    "16 MiB of calls are waiting for a node of FLOTILLA_URL that has a quorum. "
    "New emits and joins are dropped, and all clients will then get new sockets"
)
RESERVE_FULL = "the reserve of 4 MiB for leaves and disconnects is full, too. New leaves and disconnects may be lost"
UNACKNOWLEDGED = "emits or changes may be lost, because this worker stops before the cluster has confirmed them"
NO_LINK = "queued emits or changes are lost, because this worker has no link. List several nodes in FLOTILLA_URL"
NOT_ACTIVE = (
    "queued emits or changes were not sent, because this worker was not the active worker when it stopped. "
    "Emit before the disconnect handlers end, and let timers check is_active()"
)
LOST = (
    "an emit or a change is lost, because this worker has stopped and has no link. Only a worker without placement "
    "stays connected from SIGTERM until it exits. Use an Emitter for such calls"
)
GAP = Payload('["gap"]', (), REMOVAL)
# Keeps the place of a sequence number that is not resent.
NOTHING = Payload("")


def with_socket_name(frame: Payload) -> Payload:
    """Replaces the socket's number, which is valid only on its link. It is the first number in the frame."""
    if not frame.socket:
        return frame
    return Payload(frame.text.replace(str(frame.socket.number), to_json(frame.socket.name), 1), *frame[1:3])


class Outbound:
    """Any thread may call it. `mutes_standby` is false if the calls of a standby reach the cluster."""

    def __init__(self, mutes_standby: bool, log: logging.Logger) -> None:
        self.role = Role.UNKNOWN
        # Whether the last `welcome` had the placement "single".
        self.is_single = False
        # Whether the node takes the name of a socket in a new call. Nodes of 0.2.0 take it only in a resent call.
        self.takes_names = False
        self.is_stopped = False
        # The end of the drain timeout by `time.monotonic`, once the worker stops.
        self.overdue_at = math.inf
        # The calls and frames that were dropped since the last report to a node.
        self.dropped = 0
        # Also guards the outbox. A signal handler can emit while its thread holds the lock.
        self.lock = threading.RLock()
        self._link: Outbox | None = None
        # The calls that wait for a link or a role.
        self.held: list[tuple[Payload, Run | None]] = []
        self._held_bytes = 0
        # The bytes of removals beyond the limit, or `None` if no call has met the limit.
        self._used_reserve: int | None = None
        self._reported: set[str] = set()
        self._mutes_standby = mutes_standby
        self._log = log
        self._begin_process()

    def _begin_process(self) -> None:
        self._pid = os.getpid()
        self._process = os.urandom(16).hex()
        self._link_count = self._last_sequence = self._unacknowledged_bytes = 0
        self._has_link_failed = self.is_fenced = False
        self._unacknowledged = deque[tuple[Payload, int]]()
        # Whether calls were dropped, and the node does not know that yet.
        self._has_gap = False
        # Whether a `done` counts without the calls before it, so that no worker would repeat an immediate effect.
        self._passes_done = False
        self._runs = HandlerRuns()

    @property
    def is_linked(self) -> bool:
        return self._link is not None and not self._link.is_closed

    @property
    def is_muted(self) -> bool:
        return self.role is Role.STANDBY and self._mutes_standby

    @property
    def is_full(self) -> bool:
        is_healthy = self.is_linked and not self.is_fenced
        return self._held_bytes + (0 if is_healthy else self._unacknowledged_bytes) > MAX_BYTES

    def decide(self, effect: Effect, caller: Caller = "other", target: Target = "cluster") -> Decision:
        role = self.role if self.is_single and self._mutes_standby else Role.ACTIVE
        return decide(effect, caller, target, role, self.is_linked)

    def send(self, frame: Payload, is_immediate: bool = False) -> bool:
        """Sends or holds a call. Returns false if it was dropped. `is_immediate` is for effects that no job writes."""
        with self.lock:
            link, socket = self._link, frame.socket
            caller = run_context.get()
            if caller and frame.kind == REMOVAL:
                for call in caller.note_removal(frame):
                    self.send(call)
            run = caller if caller and caller.is_running and frame.kind == EFFECT else None
            if run and run.withhold(frame):
                return False
            is_stale = socket is not None and socket.is_stale
            if socket and not is_stale and socket.link.is_closed:
                return socket.link is link and self._add_for_resend(frame, run)
            decision = "send" if socket and not is_stale else self.decide("emit")
            if decision != "send" or not link:
                return decision == "hold" and self.hold(frame, run)
            # The next worker would repeat an immediate effect, whose `done` cannot leave while the lock is held.
            is_immediate = frame.kind == EFFECT and not is_stale and (is_immediate or link.is_immediate())
            is_transient = is_immediate and not self._passes_done and not (caller and caller.must_keep(frame))
            kind = TRANSIENT if is_transient else frame.kind
            is_first = self._write(link, frame, kind, run)
        if is_first:
            link.wake()
        return True

    def hold(self, frame: Payload, run: Run | None = None) -> bool:
        self.report_loss()
        if has_room := self._has_room(frame):
            self.held.append((frame, run))
            self._held_bytes += frame.size
        return has_room

    def _write(self, link: "Outbox", frame: Payload, kind: int, run: Run | None = None) -> bool:
        if (socket := frame.socket) and socket.is_stale:
            # Only a resent `data` may have a name.
            if self.takes_names and not frame.text.startswith('["data'):
                frame = with_socket_name(frame)
            elif socket.link is not link:
                return False
        size = link.check(frame)
        if kind == TRANSIENT:
            return link.append(frame, size, 0)
        has_room = not self.is_fenced or self._has_room(frame)
        return has_room and link.append(frame, size, self._add_unacknowledged(frame, size, run))

    def _add_for_resend(self, frame: Payload, run: Run | None) -> bool:
        """For a socket whose link has just closed. The next link resends the call."""
        if not self._has_room(frame):
            return False
        # The call must not overtake held calls.
        for call, caller in [*([] if self.is_single and self._mutes_standby else self._take_held()), (frame, run)]:
            if call.kind == TRANSIENT:
                self.hold(call)
            else:
                self._add_unacknowledged(call, call.size, caller)
        return True

    def _add_unacknowledged(self, frame: Payload, size: int, run: Run | None = None) -> int:
        self._unacknowledged.append((frame, size))
        self._unacknowledged_bytes += size
        self._last_sequence += 1
        if run and run.calls is not None:
            run.calls.append(self._last_sequence)
        return self._last_sequence

    def follow(self, run: Run) -> None:
        """Called before the `done` of the run's event leaves. Without a quorum, no sequence number shows its fate."""
        with self.lock:
            if self.takes_names and not self.is_fenced:
                self._runs.add(run)

    def number_done(self, position: int) -> int:
        """Needs the lock. Returns the sequence number for the `done` of the frames up to `position`, or 0."""
        return self._add_unacknowledged(NOTHING, 0) if self._runs.report(self._last_sequence + 1, position) else 0

    def _has_room(self, frame: Payload) -> bool:
        """The reserve has its own count, because a healthy link may have left any amount of unacknowledged calls."""
        if not self.is_full:
            self._used_reserve = None
            return True
        if self._used_reserve is None:
            self._used_reserve = 0
            self._log.warning(FULL)
        if frame.kind != REMOVAL or self._used_reserve > RESERVE_BYTES:
            self.dropped += 1
            self._has_gap |= frame.kind != TRANSIENT
            return False
        self._used_reserve += frame.size
        if self._used_reserve > RESERVE_BYTES:
            self._log.warning(RESERVE_FULL)
        return True

    def _take_held(self) -> list[tuple[Payload, Run | None]]:
        held, self.held, self._held_bytes = self.held, [], 0
        return held

    def next_hello(self) -> dict[str, object]:
        """Returns the field `calls` for the hello of a new link."""
        if self._pid != os.getpid():
            self._begin_process()
        self._link_count += 1
        return {"process": self._process, "link": self._link_count, "sent": self._last_sequence}

    def note_welcome(self, welcome: Mapping[str, Any], link: "Outbox") -> None:
        """Called for a new link, and after a move."""
        self.takes_names = bool(welcome.get("socket_names"))
        link.recovery_seconds = welcome.get("recovery_window_ms", 0) / 1000

    def begin_link(self, welcome: Mapping[str, Any], link: "Outbox") -> None:
        with self.lock:
            self._link, self._has_link_failed, self._used_reserve = link, False, None
            self.overdue_at = math.inf
            self.note_welcome(welcome, link)
            self._forget(welcome["settled"])
            # A dead node passes the events of its own clients to no other worker.
            callers = self._runs.resolve(lambda run: not run.is_local or welcome.get("previous_node_alive", False))
            for sequence in range(self._last_sequence - len(self._unacknowledged) + 1, self._last_sequence + 1):
                frame, size = self._unacknowledged.popleft()
                if sequence in callers and callers[sequence].withhold(frame):
                    frame = NOTHING
                self._unacknowledged.append((frame, size))
                if frame is not NOTHING and link.fits(named := with_socket_name(frame)):
                    link.append(named, named.size, sequence)
            self.is_single = welcome.get("placement") == "single"
            self.role = next_role(self.role, "reset")
            self.change_role("reset" if self.is_single else "activate")

    def fail_link(self, is_released: bool = False) -> None:
        """Called when the link has failed. `is_released` says that the node had confirmed a handover before."""
        self._has_link_failed = True
        if not is_released:
            self.change_role("reset")

    def acknowledge(self, sequence: int) -> None:
        """Takes the number of the last committed call. Only a node with a lease reports it."""
        with self.lock:
            self._forget(sequence)
            self._release()

    def _forget(self, sequence: int) -> None:
        self.is_fenced = self._passes_done = False
        self._runs.acknowledge(sequence)
        while len(self._unacknowledged) > max(self._last_sequence - sequence, 0):
            self._unacknowledged_bytes -= self._unacknowledged.popleft()[1]

    def fence(self, passes_done: bool = False) -> None:
        """Called at the frame `fenced`: the node has no lease, so it commits nothing."""
        with self.lock:
            self.is_fenced, self._passes_done = True, passes_done
            # Without a quorum, a `done` can count although its sequence number is not committed.
            self._runs.resolve(lambda _run: False)

    def change_role(self, event: RoleEvent) -> None:
        """The held calls may then leave, or are dropped. The link writes at the end of its turn."""
        with self.lock:
            self.role = next_role(self.role, event)
            self._release()

    def _release(self) -> None:
        if not (self._link and self.is_linked) or (decision := self.decide("emit")) == "hold":
            return
        for frame, run in self._take_held():
            if decision == "send" and not (run and run.withhold(frame)) and self._link.fits(with_socket_name(frame)):
                self._write(self._link, frame, frame.kind, run)
        if self._has_gap and not self.is_fenced:
            self._has_gap = False
            if decision == "send" and self.takes_names:
                self._write(self._link, GAP, REMOVAL)

    def unacknowledged_removals(self) -> set[str]:
        with self.lock:
            return {frame.text for frame, _ in self._unacknowledged if frame.kind == REMOVAL}

    def losses(self) -> list[str]:
        """Describes the calls that are lost if the worker stops now. A healthy node still commits the sent ones."""
        is_in_doubt = (self.is_fenced or self._has_link_failed) and self._pid == os.getpid()
        held = NOT_ACTIVE if self.is_single and self._mutes_standby else NO_LINK
        calls = sum(frame is not NOTHING for frame, _ in self._unacknowledged.copy()) if is_in_doubt else 0
        counts = {held: len(self.held), UNACKNOWLEDGED: calls}
        return [f"{count} {text}" for text, count in counts.items() if count]

    def note_stop(self) -> None:
        self.is_stopped = True
        for loss in self.losses():
            self.warn_once(loss)
        if self._link and self._link.has_lost_calls and not self.held:
            self.report_loss()

    def report_loss(self) -> None:
        if self.is_stopped:
            self.warn_once(LOST)

    def warn_once(self, message: str) -> None:
        if message not in self._reported:
            self._reported.add(message)
            self._log.warning(message)
