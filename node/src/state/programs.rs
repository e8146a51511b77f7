//! Compares the programs of workers, so that two applications never share clients.
//!
//! Any serving worker can get any client, so all of them must belong to one program. From feature
//! level 12 on, a server without handlers may also link beside another program, and only emit.

use super::change::outcome::Outcome;

/// What a worker says about the code that it runs.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Program {
    pub(super) application: Box<str>,
    /// Empty if the worker may join any program of its application.
    pub(super) name: Box<str>,
    /// The channel or key of the application's Redis adapter. Empty if the worker names none.
    pub(super) channel: Box<str>,
    /// Whether the user has said which workers belong together. The channel then tells only the
    /// emitters of other applications apart, and no workers.
    pub(super) ignores_channel: bool,
}

/// How a listed worker relates to the clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// It takes clients, and has handlers or middleware for them.
    HasHandlers,
    /// It takes clients until another program with handlers connects.
    LacksHandlers,
    /// Such a program has connected. The worker's agent closes the clients, and ends the link.
    Displaced,
    /// It has no handlers and gets no clients, because the cluster serves another program.
    OnlyEmits,
}

impl Standing {
    pub(crate) fn takes_clients(self) -> bool {
        matches!(self, Self::HasHandlers | Self::LacksHandlers)
    }
}

impl Program {
    pub(crate) fn new(application: &str, name: &str, channel: &str, ignores_channel: bool) -> Self {
        Self {
            application: application.into(),
            name: name.into(),
            channel: channel.into(),
            ignores_channel,
        }
    }

    /// Why `other` must not serve beside this program.
    pub(super) fn refusal_of(&self, other: &Self) -> Option<Outcome> {
        if self.application != other.application {
            Some(Outcome::OtherApplication((*self.application).into()))
        } else if differ(&self.name, &other.name) {
            Some(Outcome::OtherProgram((*self.name).into()))
        } else {
            self.refusal_of_channel(other)
        }
    }

    /// Why `other` must not even emit to the clients of this program: it did not share their Redis
    /// channel, or the user has given it another application's name. Only such an explicit name
    /// comes without the name of a program.
    pub(super) fn refusal_of_emits(&self, other: &Self) -> Option<Outcome> {
        let is_named = other.name.is_empty() && !other.application.is_empty();
        if is_named { self.refusal_of(other) } else { self.refusal_of_channel(other) }
    }

    fn refusal_of_channel(&self, other: &Self) -> Option<Outcome> {
        let is_ignored = self.ignores_channel || other.ignores_channel;
        (!is_ignored && differ(&self.channel, &other.channel))
            .then(|| Outcome::OtherChannel((*self.channel).into()))
    }

    /// Takes the names that this program leaves open from an earlier worker of the same program.
    pub(super) fn completed_by(mut self, earlier: Option<&Self>) -> Self {
        if let Some(earlier) = earlier.filter(|earlier| earlier.refusal_of(&self).is_none()) {
            if self.name.is_empty() {
                self.name.clone_from(&earlier.name);
            }
            if self.channel.is_empty() {
                self.channel.clone_from(&earlier.channel);
                self.ignores_channel = earlier.ignores_channel;
            }
        }
        self
    }
}

fn differ(one: &str, other: &str) -> bool {
    !one.is_empty() && !other.is_empty() && one != other
}
