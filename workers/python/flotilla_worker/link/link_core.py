"""The decisions of one link, for asyncio and for threads: counts frames, moves to another node, and hands over.

It does no I/O. `link.py` and `flotilla_socketio.link.blocking_link` read, write and wait for it.
"""

import bisect
import enum
import math
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol

from ..calls.handler_runs import Run
from ..settings import NODE_WAIT, Nodes, drain_seconds, log
from ..sockets.open_events import OpenEvents
from ..standby.role import Role
from .backlog_report import BacklogReport
from .frames import ConnectFrame, Frame
from .liveness import Liveness
from .outbox import Message, Outbox
from .payload import to_json

# Seconds for which clients wait at a handover for running handlers, so that the next worker gets their data.
RELEASE_WAIT = 0.5
# Seconds for which a stopping worker stays for the HTTP requests that it passes on to the active one.
PASS_ON_WAIT = 2
# Seconds for which the next link waits for the `disconnect` handlers of a lost link to begin.
ENDS_WAIT = 1
# A *turn* starts the handlers of at most so many frames. The link reads pings and leases between two turns.
TURN_FRAMES = 64
# The limit of the first turn. As in TCP's slow start, each full turn within `REPORT_SECONDS` doubles the limit.
FIRST_TURN_FRAMES = 8
# After this time without a larger turn, the slow start begins again. The next burst may have slower handlers.
RESTART_SECONDS = 0.5
# After this time, the link also writes between two handlers. The node would give a silent worker up.
REPORT_SECONDS = 0.1
# These begin the handlers that the next worker would run again.
REPEATED_FRAMES = ("connect", "connected", "event", "disconnected")
LEFT_EVENTS = (
    "the connection to the node closed before %d client events were handled. They are lost if that node has died"
)


@dataclass(frozen=True)
class Node:
    """The node at the other end of a WebSocket."""

    url: str
    # This end's IP address.
    local_host: str
    welcome: dict[str, Any]


class Receiver(Protocol):
    """The sockets of one link."""

    events: OpenEvents
    # Whether a handover closes the connections.
    reconnects: bool

    def receive(self, frame: Frame) -> None:
        """Starts the handlers of a frame."""

    def is_local(self, number: int) -> bool:
        """Whether the client of a socket is connected to the node of this link."""

    def look_ahead(self, frame: ConnectFrame) -> None:
        """Gets each frame `connect` that must wait behind a backlog."""

    def save_data(self) -> None:
        """Called before each message to the node, and several times a second."""

    def note_move(self, node: Node) -> None:
        """The link continues at another node, with all its sockets, numbers and open questions."""

    def close_connections(self, waited: float, /) -> bool:
        """Called from the start of a handover until it returns true, with the seconds since then. Events go on."""

    def note_drained(self) -> None:
        """No further event comes."""

    def awaits_rooms(self) -> bool:
        """Whether events still wait for their joins and leaves. The next worker would not get these events."""

    def prepare_release(self) -> None:
        """Called before the last message whose `data` reaches the next worker. With placement, lets the sockets go."""

    def note_release(self, is_stopping: bool) -> None:
        """Called before the frame `release`, after which other workers can have the placement keys."""

    def has_queued_ends(self) -> bool:
        """Whether a socket that has ended with the link waits for the turn of its `disconnect` handler."""

    def is_passing_on(self) -> bool:
        """Whether HTTP requests of the application's port need the link."""

    def let_go(self, is_released: bool, is_stopping: bool) -> None:
        """Ends all sockets in this worker."""

    def end(self, is_released: bool, is_stopping: bool) -> None:
        """Called when the link has closed, after a handover or without one. Closes the outbox. Includes `let_go`."""


OpenReceiver = Callable[[Node, Outbox], Receiver]


class Host(Protocol):
    """The part of a worker that outlasts its links."""

    open_receiver: OpenReceiver
    # Whether the worker stops because its process will exit.
    is_exiting: bool

    @property
    def is_stopping(self) -> bool: ...

    @property
    def running_handlers(self) -> int: ...

    @property
    def submitted_jobs(self) -> int:
        """Counts the calls of handlers that frames have caused."""

    @property
    def started_jobs(self) -> int:
        """Up to this number, all jobs have had their turn."""

    def calling_job(self) -> int:
        """The number of the job that calls, up to its first wait. It is 0 in the tasks and threads of a job."""


class Wait(NamedTuple):
    """The caller writes all frames, serves until `is_over` or for `seconds`, and writes all frames again."""

    is_over: Callable[[], bool]
    seconds: float


class Move(enum.Enum):
    NONE = enum.auto()
    DIALLING = enum.auto()
    # The worker writes to the next node, and still handles frames of the previous one.
    SWITCHING = enum.auto()


class LinkCore:
    """The reader of a link uses only `liveness` and `look`. All other calls must not overlap."""

    def __init__(
        self, host: Host, nodes: Nodes, node: Node, wake: Callable[[], None], clock: Callable[[], float]
    ) -> None:
        """`wake` is called when `take_messages` has something to return."""
        self.liveness = Liveness(node.welcome, clock())
        # A *lingering* link has handed its sockets over, and only carries the calls of a process that will exit.
        self.is_lingering = False
        self._host = host
        self._nodes = nodes
        self._outbound = nodes.outbound
        self._clock = clock
        self._has_placement = bool(node.welcome.get("placement"))
        self._ended_at = -math.inf
        nodes.placement = node.welcome.get("placement")
        nodes.takeover.note_link(node.welcome)
        nodes.note_standing(node.welcome)
        nodes.lease = self.liveness.lease
        self._outbox = Outbox(node.welcome["max_message_bytes"], wake, nodes.outbound, host.calling_job)
        nodes.packet_limits.note_welcome(node.welcome)
        self._outbox.packet_limits = nodes.packet_limits
        self._backlog = BacklogReport(self._outbox)
        self._welcome = node.welcome
        # The node limits the frames that are not done.
        self._inbox = deque[Frame]()
        # The unhandled `request` frames in the inbox.
        self._requests = deque[Frame]()
        self._added_frames = self._passed_frames = 0
        # The events of the node's own clients that have not run, because the node had closed the link.
        self._skipped_events = 0
        # For each frame of the running turn that is not reported as done: the number of jobs before it.
        self._turn: list[int] = []
        self._turn_frames = FIRST_TURN_FRAMES
        self._turn_began = 0.0
        self._turn_size = 0
        self._large_turn_at = 0.0
        # How long the last turn has taken.
        self.turn_seconds = 0.0
        self._report_at = math.inf
        # The frames of ended turns that are not reported as done.
        self._handled = 0
        # Which of the frames `stopping`, `drained` and `released` have come.
        self._steps: set[str] = set()
        self._has_released = False
        # The number of the last frame `confirm`.
        self._confirmation = 0
        self._move = Move.NONE
        # Whether the last `move` was only for the preferred node.
        self.is_return = False
        self._outbound.begin_link(node.welcome, self._outbox)
        self._receiver = host.open_receiver(node, self._outbox)

    @property
    def is_leaving(self) -> bool:
        """Whether the handover is due or has begun."""
        return self._host.is_stopping or "stopping" in self._steps

    def look(self) -> None:
        """Called several times a second."""
        now = self._clock()
        self.liveness.note_awake(now)
        self._backlog.look(now)

    @property
    def has_frames(self) -> bool:
        return bool(self._inbox)

    @property
    def has_output(self) -> bool:
        return self._outbox.backlog(0)[0] > 0

    @property
    def progress(self) -> tuple[int, int]:
        """Changes while a large message arrives, and while the worker catches up with a backlog."""
        return self.liveness.partial_reads, self._host.submitted_jobs

    def receive(self, frames: list[Frame]) -> str | None:
        """Returns a ticket if the caller must dial the next node, and then call `switch` or `stay`.

        A node that stops cannot wait for a backlog, so its requests do not wait for their turn.
        """
        ticket = None
        lease = self.liveness.lease
        last_tenure = self._nodes.takeover.last_tenure
        if (question := lease.question) > self._confirmation:
            self._confirmation = question
            self._outbox.send("confirm", question)
        for frame in frames:
            if frame[0] == "settled":
                self._outbound.acknowledge(frame[1])
            elif frame[0] == "fenced":
                self._outbound.fence(True in frame[1:2])
            elif frame[0] == "workers":
                last_tenure.note_workers(frame[1])
            elif frame[0] == "lease" and lease.is_valid(self._clock()):
                last_tenure.note_lease(frame)
            elif frame[0] == "move" and self._move is Move.NONE and not self.is_leaving:
                self._move = Move.DIALLING
                ticket = frame[1]
                self.is_return = "preferred" in frame[2:3]
            elif frame[0] == "moved":
                self._move = Move.NONE
            elif frame[0] == "stopping" and self._move is not Move.SWITCHING:
                self._steps.add("stopping")
            elif frame[0] == "connect" and len(self._inbox) > FIRST_TURN_FRAMES:
                self._receiver.look_ahead(frame)
            elif frame[0] == "request":
                self._requests.append(frame)
            self._inbox.append(frame)
        self._added_frames += len(frames)
        return ticket

    def note_close_frame(self) -> None:
        """Called before each turn that follows this frame. No `done` can leave, so the next worker gets the events."""
        if self._receiver.reconnects:
            return
        self._skipped_events += self._count_local_events()
        self._inbox = deque(frame for frame in self._inbox if frame[0] not in REPEATED_FRAMES)

    def begin_turn(self) -> None:
        """Submits the jobs of the next frames. The caller runs each up to its first wait, and then calls `end_turn`."""
        self._turn_began = self._clock()
        self._report_at = self._turn_began + REPORT_SECONDS
        if self._turn_frames > FIRST_TURN_FRAMES and self._turn_began > self._large_turn_at + RESTART_SECONDS:
            self._turn_frames = FIRST_TURN_FRAMES
        # A standby would drop the emits of HTTP middleware. An earlier frame will make it active.
        if self._requests and len(self._inbox) > self._turn_frames and self._outbound.role is Role.ACTIVE:
            return self._begin_handshakes()
        previous = "connected"
        has_events = False
        # Without a quorum, an ack waits for the calls in its message, so each event gets a message of its own.
        for _ in range(min(1 if self._outbound.is_fenced else self._turn_frames, len(self._inbox))):
            frame = self._inbox[0]
            kind = frame[0]
            # This frame releases a greeting at once, which must not leave with the `done` of an earlier frame.
            if kind == "connected" and previous != "connected":
                break
            # The handler of a socket's last event must run while the socket can still leave a room.
            if kind == "disconnected" and has_events:
                break
            previous = kind
            has_events |= kind == "event"
            self._turn.append(jobs := self._host.submitted_jobs)
            if kind in ("connect", "lease") and not self._has_released:
                # A socket can come before the lease that makes this worker active.
                is_active = frame[0] != "lease" or frame[2]
                self._outbound.change_role("activate" if is_active else "stand by")
            elif kind in ("drained", "released"):
                self._steps.add(kind)
            self._passed_frames += 1
            if frame[0] == "event" and not self._receiver.reconnects:
                self._outbox.run = Run(self._receiver.is_local(frame[1]), self._passed_frames)
                self._outbound.follow(self._outbox.run)
            self._inbox.popleft()
            if kind != "request":
                self._pass_on(frame)
            elif self._requests and self._requests[0] is frame:
                self._pass_on(self._requests.popleft())
            # Only the last job counts: a `connect` may first end an older socket, which no other worker would do.
            if kind in REPEATED_FRAMES and not self._receiver.reconnects and self._host.submitted_jobs > jobs:
                self._outbox.immediate_jobs.add(self._host.submitted_jobs)
        self._turn_size = len(self._turn)

    def _begin_handshakes(self) -> None:
        """Handshakes overtake a backlog in a turn of their own, because a client's handshake times out after 20 s.

        Their frames also stay in the inbox, because `done` counts frames in their order.
        """
        self._turn_size = 0
        for _ in range(min(self._turn_frames, len(self._requests))):
            self._pass_on(self._requests.popleft())

    def end_turn(self) -> None:
        self._handled += len(self._turn)
        self._turn.clear()
        self._outbox.immediate_jobs.clear()
        self.turn_seconds = self._clock() - self._turn_began
        if self._turn_size >= FIRST_TURN_FRAMES:
            self._large_turn_at = self._turn_began
        if self.turn_seconds > REPORT_SECONDS:
            self._turn_frames = int(self._turn_size * REPORT_SECONDS / self.turn_seconds) + 1
        elif self._turn_size == self._turn_frames:
            self._turn_frames = min(2 * self._turn_frames, TURN_FRAMES)

    def drop_backlog(self) -> None:
        """Called after the link has failed. Warns of the events that may be lost.

        Each client's node gives its events to the next worker. But the node of this link may be dead, and then no
        other worker gets the events of its clients.
        """
        self.note_failure()
        for frame in self._inbox:
            if frame[0] == "resumed":
                self._pass_on(frame)
        if count := self._skipped_events + self._count_local_events():
            log.warning(LEFT_EVENTS, count)
        self._inbox.clear()
        self._requests.clear()

    def note_failure(self) -> None:
        """A node that stops has read all calls before its `released`, and may then close the link."""
        if not {"stopping", "released"} <= self._steps:
            self._outbound.fail_link(is_released="released" in self._steps)
        if self.is_lingering:
            self._outbound.note_stop()

    def _count_local_events(self) -> int:
        return sum(frame[0] == "event" and self._receiver.is_local(frame[1]) for frame in self._inbox)

    def needs_report(self) -> bool:
        """Called between two handlers that block the link. If true, the caller writes all messages and a pong."""
        if (now := self._clock()) < self._report_at:
            return False
        self._report_at = now + REPORT_SECONDS
        self.liveness.note_awake(now)
        return True

    def _pass_on(self, frame: Frame) -> None:
        try:
            self._receiver.receive(frame)
        except Exception:
            # The node would give the frame to the next link or worker, which would fail too.
            log.exception("the frame %r of the node cannot be handled", frame[0])

    def take_messages(self) -> Iterator[Message]:
        """The effects, `data` and `done` so far. The caller writes each message before it takes the next."""
        if not self.is_lingering:
            self._receiver.save_data()
            if "takes_clients" in self._welcome and self._nodes.take_first_handler():
                self._outbox.send("handlers")
        started = bisect.bisect_left(self._turn, self._host.started_jobs) if self._turn and not self.is_lingering else 0
        del self._turn[:started]
        if started:
            # The later effects of these jobs leave after their `done`.
            last = self._turn[0] if self._turn else math.inf
            self._outbox.immediate_jobs = {job for job in self._outbox.immediate_jobs if job > last}
        handled, self._handled = self._handled + started, 0
        return self._with_reports(self._outbox.take_messages(handled))

    def take_small_messages(self) -> Iterable[Message]:
        """For a caller that cannot wait for the network. A pile stays in the outbox, where senders notice it."""
        return () if self._outbox.is_full and not self.is_lingering else self.take_messages()

    def take_early_messages(self, holds_done: bool) -> Iterable[Message]:
        """With `holds_done`, no `done` leaves during a turn, because it could release the CONNECT of the caller."""
        return self.take_calls() if holds_done and self._turn else self.take_small_messages()

    def take_calls(self) -> Iterable[Message]:
        """Like `take_small_messages`, for the thread of a handler. Without a `done`, no immediate effect may leave."""
        if not self._receiver.reconnects or self._outbox.is_full:
            return ()
        return self._with_reports(self._outbox.take_messages(0))

    def _with_reports(self, messages: list[tuple[Message, int]]) -> Iterator[Message]:
        for message, size in messages:
            if report := self._backlog.take_message():
                yield [report]
            yield message
            self._outbox.note_written(size)
        if report := self._backlog.take_message():
            yield [report]

    def switch(self, node: Node) -> list[Message] | None:
        """Returns the last messages for the previous node. `None` means that the caller must close the new WebSocket.

        The caller reads the previous WebSocket up to the frame `moved`, and then closes it.
        """
        if self.is_leaving:
            return None
        messages = list(self.take_messages())
        messages.append([to_json([0, ["moved", node.welcome["arrival"]]])])
        self._move = Move.SWITCHING
        self._welcome = node.welcome
        self._outbound.note_welcome(node.welcome, self._outbox)
        self._outbox.max_bytes = node.welcome["max_message_bytes"]
        self._nodes.packet_limits.note_welcome(node.welcome)
        self.liveness.note_welcome(node.welcome)
        self._nodes.moved(node.url)
        self._receiver.note_move(node)
        return messages

    def stay(self) -> None:
        """No other node has taken the link."""
        self._move = Move.NONE
        if not self.is_leaving:
            self._outbox.send("moved", None)

    def hand_over(self) -> Iterator[Wait]:
        """Passes the sockets to other workers. Raises `TimeoutError` if the node does not respond."""
        receiver, clock = self._receiver, self._clock
        if receiver.reconnects:
            # The events that have arrived get their acks before their connections close.
            last = self._added_frames
            yield Wait(lambda: self._added_frames - len(self._inbox) >= last, math.inf)
        began = clock()
        yield Wait(lambda: receiver.close_connections(clock() - began), math.inf)
        # The time that the node takes does not count for the handlers.
        remaining = drain_seconds() - (clock() - began)
        yield from self._ask("drain", "drained")
        deadline = clock() + remaining
        if self._host.is_stopping:
            self._outbound.overdue_at = clock() + drain_seconds()
        receiver.note_drained()
        yield Wait(lambda: not receiver.awaits_rooms(), remaining)
        seconds = max(deadline - clock(), min(RELEASE_WAIT, drain_seconds()))
        waits = placement_waits(seconds, clock) if self._has_placement else plain_waits(seconds)
        yield self._for_handlers(next(waits))
        receiver.prepare_release()
        yield self._for_handlers(next(waits))
        receiver.note_release(self._host.is_stopping)
        self._has_released = True
        self._outbound.change_role("release")
        yield from self._ask("release", "released")
        takeover = self._nodes.takeover
        if self._host.is_stopping:
            takeover.note_release()
        else:
            self._outbound.change_role("reset")
        yield self._for_handlers(next(waits))
        if self._host.is_stopping and not takeover.is_awaited:
            # No shutdown code of a process with old data waits for its requests.
            patience = max(drain_seconds(), PASS_ON_WAIT) if takeover.may_have_old_data else PASS_ON_WAIT
            yield Wait(lambda: not receiver.is_passing_on(), patience)
        # If the process lives on, only the handlers of events lose something: their acks.
        receiver.events.cut(self._host.running_handlers if self._host.is_stopping else 0)
        yield Wait(lambda: True, 0)

    @property
    def should_linger(self) -> bool:
        # With placement, the memory of a released worker is stale.
        sends_last_calls = not self._has_placement and self._host.is_exiting and "stopping" not in self._steps
        return sends_last_calls or (self._nodes.takeover.is_awaited and self._host.is_stopping)

    def linger(self) -> None:
        """Called after the handover. From now on, `wake` must write at once, because the exit can come at any time."""
        self._receiver.let_go(is_released=True, is_stopping=True)
        self.is_lingering = True
        self._outbox.wake()

    def close_outbox(self) -> None:
        self._outbox.close()

    def _for_handlers(self, seconds: float) -> Wait:
        return Wait(lambda: not self._host.running_handlers, seconds)

    def _ask(self, request: str, response: str) -> Iterator[Wait]:
        """Waits as long as the link makes progress."""
        self._outbox.send(request)
        before = None
        while before != (before := self.progress):
            yield Wait(lambda: response in self._steps, NODE_WAIT)
            if response in self._steps:
                return
        raise TimeoutError(f"the node has not answered {request}")

    def end(self) -> None:
        """Called when the reader has stopped."""
        self._ended_at = self._clock()
        self.liveness.note_awake(self._ended_at)
        self.liveness.lease.note_end_of_link()
        self._nodes.lost_link = None if "released" in self._steps else self._welcome["link"]
        self._receiver.events.note_end_of_link()
        self._receiver.end("released" in self._steps, self._host.is_stopping)

    @property
    def delays_next_link(self) -> bool:
        """Nodes take `replaces` in the next hello as the sign that this link's `disconnect` handlers have begun."""
        may_wait = self._nodes.lost_link is not None and not self._host.is_stopping
        return may_wait and self._clock() < self._ended_at + ENDS_WAIT and self._receiver.has_queued_ends()


def plain_waits(seconds: float) -> Iterator[float]:
    """Yields the seconds that handlers still get: before `prepare_release`, before `release`, and after it."""
    yield from (min(RELEASE_WAIT, seconds), 0, seconds - RELEASE_WAIT)


def placement_waits(seconds: float, clock: Callable[[], float]) -> Iterator[float]:
    """Applications save a document when its last client has gone. The next worker must not load it before that."""
    deadline = clock() + seconds
    yield seconds
    yield max(deadline - clock(), RELEASE_WAIT)
    yield deadline - clock()


def ends_move(frames: list[Frame]) -> bool:
    """Whether these are the last frames of the previous node."""
    return any(frame[0] == "moved" for frame in frames)
