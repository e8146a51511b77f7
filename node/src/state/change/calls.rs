//! The changes that let a worker's numbered calls outlive its link. They need feature level 11.

/// One link of a worker's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CallerLink {
    /// A hash of the random id of the process.
    pub(crate) process: u64,
    /// Grows with each link of the process. A move keeps it.
    pub(crate) number: u64,
}

/// Shuts out the earlier links of a process. Precedes the `WorkerStep::Up` of its agent.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CallerUp {
    pub(crate) link: CallerLink,
    pub(crate) agent: u64,
    /// The number of the last call on the earlier links.
    pub(crate) sent: u64,
    /// With placement: the name that holds the worker's keys.
    pub(crate) holder: Option<u64>,
}

/// Says that the next `count` changes come from `link`. The state skips them if a later link has
/// replaced that one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Calls {
    pub(crate) link: CallerLink,
    /// The number of the last call among them, or 0.
    pub(crate) last: u64,
    pub(crate) count: u32,
}
