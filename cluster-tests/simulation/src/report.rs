//! Builds the report that a simulation process prints.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::checks::Violation;
use super::history::{Answer, At, Event};
use super::run::{Coverage, Outcome};

/// The line that `simulate` prints, as JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    pub seed: u64,
    /// The number of events in the history.
    pub events: usize,
    /// The hash of the history. Identical runs have the same hash.
    pub hash: u64,
    pub violations: Vec<Violation>,
    pub coverage: Coverage,
    pub answers: Answers,
    pub returns: Returns,
}

/// The number of emits with each result.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Answers {
    pub agreed: usize,
    pub refused: usize,
    pub unknown: usize,
}

impl Report {
    pub fn new(seed: u64, outcome: Outcome) -> Self {
        let events = outcome.history.events();
        Self {
            seed,
            events: events.len(),
            hash: outcome.history.hash(),
            violations: outcome.violations,
            coverage: outcome.coverage,
            answers: Answers::of(&events),
            returns: Returns::of(&events),
        }
    }
}

/// Statistics of socket recoveries.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Returns {
    pub recovered: usize,
    pub refused: usize,
    /// Missed packets that clients received during a recovery.
    pub replayed: usize,
    /// Packets sent to connections that the clients had lost.
    pub wasted: usize,
}

impl Returns {
    fn of(events: &[At]) -> Self {
        let mut returns = Self::default();
        let mut returning = BTreeSet::new();
        for at in events {
            match &at.event {
                Event::Returning { client, .. } => {
                    returning.insert(*client);
                }
                Event::Away { client } | Event::Ended { client } => {
                    returning.remove(client);
                }
                Event::Connected { client } => {
                    returns.recovered += usize::from(returning.remove(client));
                }
                Event::Heard { client, .. } => {
                    returns.replayed += usize::from(returning.contains(client));
                }
                Event::Refused { .. } => returns.refused += 1,
                Event::Wasted { .. } => returns.wasted += 1,
                _ => {}
            }
        }
        returns
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        self.recovered += other.recovered;
        self.refused += other.refused;
        self.replayed += other.replayed;
        self.wasted += other.wasted;
    }
}

impl Answers {
    fn of(events: &[At]) -> Self {
        let mut answers = Self::default();
        for at in events {
            let Event::Emitted { answer, .. } = at.event else { continue };
            match answer {
                Answer::Agreed => answers.agreed += 1,
                Answer::Refused => answers.refused += 1,
                Answer::Unknown => answers.unknown += 1,
            }
        }
        answers
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        self.agreed += other.agreed;
        self.refused += other.refused;
        self.unknown += other.unknown;
    }
}
