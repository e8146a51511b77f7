//! Tells workers which tenure is the latest, in leases and in responses to new links.
//!
//! An active worker that is stopped without a link must not save if another one has served since.
//! It may save if so many nodes are down, or still show its tenure, that the others lack a quorum.

use crate::gateway::Gateway;
use crate::state::Tenure;

/// Names the latest tenure that the node knows, in responses with the status 101 or 503.
pub(crate) const TENURE_HEADER: &str = "flotilla-tenure";

impl Gateway {
    /// The value of [`TENURE_HEADER`].
    pub(crate) fn latest_tenure(&self) -> String {
        token_of(self.io.cluster().raft().read_state(|state| state.tenure()))
    }

    /// The last elements of a `lease`, each after a comma. They are empty unless the latest tenure
    /// belongs to this process, which is also the case just after the process has linked again.
    pub(crate) fn own_tenure(&self, process: u64) -> String {
        let raft = self.io.cluster().raft();
        let tenure = raft.read_state(|state| state.tenure());
        if tenure.process != process {
            return String::new();
        }
        let members = raft.members();
        let voters = members.iter().filter(|member| member.votes).count();
        format!(r#","{}",{}"#, token_of(tenure), witnesses(members.len(), voters))
    }
}

fn token_of(tenure: Tenure) -> String {
    format!("{}.{}", tenure.number, tenure.process)
}

/// The size from which any set of members includes a voter of every quorum.
fn witnesses(members: usize, voters: usize) -> usize {
    members - voters / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_beside_the_witnesses_are_too_few_for_a_quorum() {
        let sizes = [(1, 1), (3, 3), (5, 5), (7, 5)];
        assert_eq!(sizes.map(|(members, voters)| witnesses(members, voters)), [1, 2, 3, 5]);
    }
}
