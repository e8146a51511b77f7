//! The changes that list and remove workers, which need feature level 3.

use bytestring::ByteString;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum WorkerStep {
    /// The worker has connected. `name` is a hash of its name. `program` is empty below feature
    /// level 11, and for a worker that may join any program.
    Up {
        name: u64,
        application: ByteString,
        program: ByteString,
        data: Option<Box<LoadedData>>,
        profile: Option<Box<Profile>>,
    },
    /// The worker gets no further buckets.
    Draining,
    /// With `may_return`, the worker keeps its buckets for a moment, to reach another node.
    Gone { may_return: bool },
}

/// Further facts about a worker's program, from feature level 12 on: see `state/programs.rs`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Profile {
    pub(crate) channel: ByteString,
    pub(crate) ignores_channel: bool,
    pub(crate) has_handlers: bool,
}

impl Profile {
    /// A worker without a profile has handlers, and names no channel.
    pub(crate) fn unless_plain(
        channel: ByteString,
        ignores_channel: bool,
        has_handlers: bool,
    ) -> Option<Box<Self>> {
        (!channel.is_empty() || !has_handlers)
            .then(|| Box::new(Self { channel, ignores_channel, has_handlers }))
    }
}

/// The age of the data that a worker has loaded at its start: see `state/tenure.rs`. Only with the
/// placement `single`, from feature level 11 on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LoadedData {
    /// A hash of the random id of the process.
    pub(crate) process: u64,
    /// The process has started after the end of this tenure.
    pub(crate) after_tenure: u64,
}
