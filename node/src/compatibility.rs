//! The behaviours that the setting `compatibility` selects.
//!
//! The table is closed: 0.1.9 is the last value. Each row of [`Behaviour`] has one in
//! `docs/compatibility.md`. Other code asks for the behaviour, never for a version.

use std::fmt;

/// Declares each behaviour with the release that has introduced it.
macro_rules! behaviours {
    ($($(#[$doc:meta])* $name:ident = [$($number:literal),*],)*) => {
        /// A way in which the node differs from earlier releases.
        #[derive(Clone, Copy, Debug)]
        pub(crate) enum Behaviour {
            $($(#[$doc])* $name,)*
        }

        impl Behaviour {
            const ALL: &[Self] = &[$(Self::$name),*];

            const fn since(self) -> Compatibility {
                match self {
                    $(Self::$name => Compatibility([$($number),*]),)*
                }
            }
        }
    };
}

behaviours! {
    /// A client that no worker takes is disconnected instead of refused, so that it retries.
    RetryWithoutWorker = [0, 1, 3],
    /// The same for a client beyond `session.max_total_bytes`.
    RetryAtSessionLimit = [0, 1, 3],
    /// An offline client receives the application's disconnect when it returns.
    OfflineDisconnect = [0, 1, 3],
    /// Presence waits as long as the webhook's `Retry-After` asks, up to an hour.
    LongRetryAfter = [0, 1, 4],
    /// An event for the webhook waits as long as the earlier events of its socket make progress.
    WebhookBacklog = [0, 1, 4],
    /// A single word or value in the webhook's response counts as an empty body.
    WebhookIgnoresWords = [0, 1, 4],
    /// `sockets` with a key for `/` is refused until a worker has named its namespaces.
    SocketsAwaitNamespaces = [0, 1, 4],
    /// After `reconnect`, a client gets a new socket unless its token grants each room that a call
    /// gave. Otherwise it recovers its socket without these rooms.
    ReconnectUndoesCalls = [0, 1, 4],
    /// `reconnect` ends the sockets, and older tokens are asked for once more.
    ReconnectGivesNewSocket = [0, 1, 5],
    /// A node does not start with a URL or a file's path as a signing secret.
    GuessableSecretsRefused = [0, 1, 5],
    /// New clients spread over all workers, unless `gateway.prefer_own_workers` is set.
    EvenWorkers = [0, 1, 5],
    /// A worker that stops gets the last events of its slowest client, and not only of most.
    HandoverAwaitsClients = [0, 1, 5],
    /// A worker may leave a silent node before `gateway.worker_timeout`.
    SilentNodeIsLeft = [0, 1, 5],
    /// One end of a broken link goes out of service, even if no client has needed that link.
    EveryLinkCounts = [0, 1, 5],
    /// The close for an expiring token begins early, so that the client's last events are handled.
    CloseBeforeExpiry = [0, 1, 5],
    /// A planned close lets a client close its WebSocket first, if the client asks for that.
    ClientClosesFirst = [0, 1, 5],
    /// With direct delivery, a worker's acks do not wait for joins and leaves at its own node.
    DirectJoinsAckAtOnce = [0, 1, 5],
    /// An event that meets a temporary failure waits, and then gets no ack.
    TemporaryFailuresWait = [0, 1, 5],
    /// A client with `auth.flotilla = 1` gets an ack of one shape for each failure.
    ErrorAcksOnRequest = [0, 1, 5],
    /// Workers that have not started yet keep the status from saying that all is well.
    StatusNeedsWorkers = [0, 1, 5],
    /// A placement key that has had no client for an hour can go to another worker.
    UnusedKeysAreFreed = [0, 1, 5],
    /// Unused empty sessions end early when sessions take half of `session.max_total_bytes`.
    EmptySessionsEndFirst = [0, 1, 5],
    /// In a Node.js worker, a seamless handover changes neither rooms nor the session.
    HandoverDropsWrites = [0, 1, 5],
    /// A Python worker that cannot find its path runs the HTTP middleware at `engine.path`.
    MiddlewareAtEnginePath = [0, 1, 6],
    /// Session filters compare integers of 64 bits without rounding them.
    ExactIntegers = [0, 1, 6],
    /// A client's `join` of a room that its socket is in succeeds without `may_join`.
    GrantedRoomsJoin = [0, 1, 6],
    /// Each socket without a token has a session of its own, if its worker asks for that.
    SeparateSessions = [0, 1, 6],
    /// A worker's server-side events and their answers wait for its earlier joins and leaves.
    ServerEventsFollowRooms = [0, 1, 6],
    /// New clients get a worker of their own node, as long as the workers stay about even.
    OwnWorkersWhileEven = [0, 1, 6],
    /// Open ports, sample secrets and namespace patterns change the verdict of `--check-config`.
    AllWarningsCount = [0, 1, 6],
    /// A worker's volatile packet follows its earlier packets through the log, or is dropped.
    VolatileKeepsOrder = [0, 1, 7],
    /// A recovery, and new sockets after a node has fallen silent, wait for the ends of old sockets.
    EndsComeFirst = [0, 1, 7],
    /// The clients of a lost worker with the handover `reconnect` are disconnected at once.
    LostWorkerCloses = [0, 1, 7],
    /// A worker whose logins fail or hang gets at most its share of the new clients. A small burst
    /// of clients keeps the workers of its node.
    FailingWorkersAvoided = [0, 1, 7],
    /// Other changes pass between the slices of a call for many sockets.
    LargeCallsHaveSlices = [0, 1, 7],
    /// A worker's emit to its own sockets is not kept for recovery.
    LocalEmitsNotReplayed = [0, 1, 7],
    /// Other tasks and changes pass between the ends of many connections.
    EndsArePaced = [0, 1, 7],
    /// With the placement `single`, the HAProxy of `init` sends pages to the active worker.
    PagesAvoidStandbys = [0, 1, 8],
    /// The unit of `init` lets the application trust the balancers' `X-Forwarded-*`.
    PagesTrustBalancers = [0, 1, 8],
    /// The `install` of `init` keeps a newer certificate, and refuses a `start` with CR LF.
    InstallIsCautious = [0, 1, 8],
    /// The `socket.data` of a worker's socket is replicated, so that it outlives the client's node.
    DataIsCopied = [0, 1, 8],
    /// When a node refuses connections, workers with the handover `reconnect` do not wait for its
    /// lease to end.
    RefusalEndsChannels = [0, 1, 8],
    /// Recoveries wait until the worker of a silent node can have learned of its death.
    RecoveryAwaitsCutOffWorker = [0, 1, 8],
    /// Other workers take the new clients until a new worker has given its first verdict.
    ProvenWorkersFirst = [0, 1, 8],
    /// A `set_session` for many sockets has smaller slices, and so more rounds of replication.
    SessionSlicesAreSmall = [0, 1, 8],
    /// A ping may leave up to 50 ms early, together with those of other connections.
    PingsLeaveTogether = [0, 1, 8],
    /// A client whose worker could not save its newest `socket.data` gets a new socket at each
    /// reconnect and handover, and not only after a crash.
    UnsavedDataEndsSocket = [0, 1, 9],
    /// `flotilla status` begins with its problems and warnings.
    StatusWarnsFirst = [0, 1, 9],
    /// The HAProxy of `init` disconnects the clients of a node that responds to no check.
    BalancerClosesSilentNodes = [0, 1, 9],
    /// `/readyz` responds at once while the threads for clients are busy, after 3 s with 503.
    ReadinessHasOwnThread = [0, 1, 9],
    /// The HAProxy of `init` deletes the headers that can contradict its `X-Forwarded-Proto`.
    PagesHaveOneScheme = [0, 1, 9],
    /// The HAProxy of `init` keeps idle HTTP connections for 75 s. They count towards `maxconn`.
    BalancerKeepsIdleConnections = [0, 1, 9],
    /// `dev --nodes` hides the start of its nodes also from a pipe, where a script may wait for it.
    DevStartsQuietly = [0, 1, 9],
    /// A planned stop causes no warning, and a change of the membership that keeps failing only one.
    LogHasFewerWarnings = [0, 1, 9],
}

/// The release whose behaviour the application expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Compatibility([u32; 3]);

/// Never changes: programs without the setting rely on it.
impl Default for Compatibility {
    fn default() -> Self {
        Self([0, 1, 4])
    }
}

impl Compatibility {
    /// Reads a version such as `0.1.5`.
    pub(crate) fn parse(version: &str) -> Option<Self> {
        let number = |part: &str| part.parse().ok().filter(|_| !part.starts_with('+'));
        let numbers = version.split('.').map(number).collect::<Option<Vec<_>>>()?;
        numbers.try_into().ok().map(Self)
    }

    /// The last value that selects a behaviour.
    pub(crate) fn newest() -> Self {
        Behaviour::ALL.iter().map(|it| it.since()).max().expect("the table has rows")
    }

    /// Whatever its setting says, no node has the behaviour of a later release.
    pub(crate) fn in_effect(self) -> Self {
        self.min(Self::newest())
    }

    /// The newest value that this version knows, unless it is this one.
    pub(crate) fn newer(self) -> Option<Self> {
        Some(Self::newest()).filter(|newest| *newest > self)
    }

    /// For people: the value, and whether a newer one exists.
    pub(crate) fn describe(self) -> String {
        describe(self, self.newer())
    }

    pub(crate) fn has(self, behaviour: Behaviour) -> bool {
        self >= behaviour.since()
    }
}

/// Like [`Compatibility::describe`], for the values of another node.
pub(crate) fn describe(value: impl fmt::Display, newer: Option<impl fmt::Display>) -> String {
    match newer {
        Some(newer) => format!("{value}. A newer value exists: {newer}"),
        None => format!("{value}, the newest value"),
    }
}

impl fmt::Display for Compatibility {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        write!(f, "{major}.{minor}.{patch}")
    }
}
