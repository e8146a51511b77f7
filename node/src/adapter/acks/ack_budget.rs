//! Limits the memory for the acks that the clients of this node have not sent yet.
//!
//! Each socket may have [`GUARANTEED_ACKS`]. A socket with more is *in arrears*, and its further acks
//! count towards a budget of the node. Beyond that budget, the sockets that have been in arrears
//! for the longest time lose their oldest acks. So a burst for a client that answers still fits
//! when other clients ignore their acks. No client is disconnected.
//!
//! A socket in arrears also loses its acks after [`ARREARS_AGE`]. This node does not learn when an
//! emit has timed out, so such acks would otherwise fill the budget over months.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use tokio::time::Instant;
use tracing::warn;

use super::Requester;
use crate::adapter::local::recipient::Recipient;
use crate::metrics::{ACKS_GIVEN_UP_NODE, ACKS_GIVEN_UP_SOCKET};
use crate::state::SocketId;
use crate::util::limits::WarningLimit;
use crate::util::lock::Lock as _;

/// The charge for one pending ack, in bytes.
const ACK_CHARGE: usize = 64;

const GUARANTEED_ACKS: usize = 1024;

/// The most pending acks of one socket.
pub(in crate::adapter) const MAX_PENDING_ACKS: usize = (16 << 20) / ACK_CHARGE;

/// The most pending acks of all sockets together, without their guaranteed ones.
const NODE_ACKS: usize = (128 << 20) / ACK_CHARGE;

/// The budget is checked this often while the node adds as many acks as it allows. Each check
/// visits all sockets in arrears.
const CHECKS_PER_BUDGET: usize = 64;

/// An ack that has [`GUARANTEED_ACKS`] newer ones stays at least this long.
const ARREARS_AGE: Duration = Duration::from_secs(600);

static WARNINGS: WarningLimit = WarningLimit::new();

pub(in crate::adapter) struct AckBudget {
    max_of_socket: usize,
    max_of_node: usize,
    arrears: Mutex<Arrears>,
}

#[derive(Default)]
struct Arrears {
    sockets: HashMap<SocketId, SocketArrears, FixedState>,
    /// How many acks were added to sockets in arrears.
    added: usize,
}

struct SocketArrears {
    recipient: Weak<Recipient>,
    /// The value of `Arrears::added` when the socket last fell into arrears.
    since: usize,
    /// The acks up to this id were pending at `checked_at` already.
    checked_id: u64,
    checked_at: Instant,
}

impl Default for AckBudget {
    fn default() -> Self {
        Self { max_of_socket: MAX_PENDING_ACKS, max_of_node: NODE_ACKS, arrears: Mutex::default() }
    }
}

impl AckBudget {
    /// The socket gets a packet with this ack id. Adds the requesters of the acks that had to be
    /// given up to `given_up`.
    pub(in crate::adapter) fn add(
        &self,
        recipient: &Arc<Recipient>,
        id: u64,
        requester: Requester,
        given_up: &mut Vec<Requester>,
    ) {
        let mut pending = recipient.pending_acks();
        pending.add(id, requester);
        let count = pending.len();
        if count > self.max_of_socket {
            given_up.extend(pending.take_oldest());
            drop(pending);
            ACKS_GIVEN_UP_SOCKET.add(1);
            warn_of(recipient);
        } else if count > GUARANTEED_ACKS {
            drop(pending);
            self.charge(recipient, id, count, given_up);
        }
    }

    /// The socket now has `count` pending acks, of which `id` is the newest.
    fn charge(
        &self,
        recipient: &Arc<Recipient>,
        id: u64,
        count: usize,
        given_up: &mut Vec<Requester>,
    ) {
        let mut arrears = self.arrears.locked();
        arrears.added += 1;
        if count == GUARANTEED_ACKS + 1 {
            let socket = SocketArrears {
                recipient: Arc::downgrade(recipient),
                since: arrears.added,
                checked_id: id,
                checked_at: Instant::now(),
            };
            arrears.sockets.insert(recipient.id, socket);
        } else if let Some(socket) = arrears.sockets.get_mut(&recipient.id)
            && socket.checked_at.elapsed() >= ARREARS_AGE
        {
            give_up_old(recipient, socket.checked_id, given_up);
            socket.checked_id = id;
            socket.checked_at = Instant::now();
        }
        if arrears.added.is_multiple_of(self.max_of_node / CHECKS_PER_BUDGET) {
            arrears.reduce_to(self.max_of_node, given_up);
        }
    }
}

impl Arrears {
    fn reduce_to(&mut self, max: usize, given_up: &mut Vec<Requester>) {
        let mut sockets = Vec::new();
        let mut total = 0;
        self.sockets.retain(|_, SocketArrears { recipient, since, .. }| {
            let Some(recipient) = recipient.upgrade() else { return false };
            let charged = recipient.pending_acks().len().saturating_sub(GUARANTEED_ACKS);
            total += charged;
            sockets.push((*since, recipient));
            charged > 0
        });
        let mut excess = total.saturating_sub(max);
        sockets.sort_unstable_by_key(|(since, _)| *since);
        for (_, recipient) in sockets {
            let mut pending = recipient.pending_acks();
            let count = excess.min(pending.len().saturating_sub(GUARANTEED_ACKS));
            given_up.extend((0..count).map_while(|_| pending.take_oldest()));
            drop(pending);
            if count > 0 {
                excess -= count;
                ACKS_GIVEN_UP_NODE.add(count as u64);
                warn_of(&recipient);
            }
        }
    }
}

/// Gives up the acks up to `last_id`, except the guaranteed ones.
fn give_up_old(recipient: &Recipient, last_id: u64, given_up: &mut Vec<Requester>) {
    let mut pending = recipient.pending_acks();
    let count = pending.count_up_to(last_id).min(pending.len().saturating_sub(GUARANTEED_ACKS));
    given_up.extend((0..count).map_while(|_| pending.take_oldest()));
    drop(pending);
    if count > 0 {
        ACKS_GIVEN_UP_SOCKET.add(count as u64);
        warn_of(recipient);
    }
}

fn warn_of(recipient: &Recipient) {
    if WARNINGS.admit("given up") {
        warn!(socket = %recipient.id, "giving up the oldest acks of a client, because too many are pending");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::adapter::packets::outbox::{Outbox, OutboxLimits};

    fn budget() -> AckBudget {
        AckBudget { max_of_socket: 5000, max_of_node: 6400, ..AckBudget::default() }
    }

    fn socket() -> Arc<Recipient> {
        Arc::new(Recipient::new(SocketId::random(), Arc::new(Outbox::new(OutboxLimits::default()))))
    }

    /// Returns the ids of the acks that were given up, of any socket.
    fn emit(budget: &AckBudget, socket: &Arc<Recipient>, count: u64) -> Vec<u64> {
        let mut given_up = Vec::new();
        for id in 0..count {
            budget.add(socket, id, Requester { node: 1, key: id }, &mut given_up);
        }
        given_up.iter().map(|requester| requester.key).collect()
    }

    #[test]
    fn socket_that_never_answers_loses_its_oldest_acks_and_stays_connected() {
        let socket = socket();
        assert_eq!(emit(&budget(), &socket, 5002), [0, 1]);
        assert_eq!(socket.pending_acks().len(), 5000);
        assert_eq!(socket.outbox.closing(), None);
    }

    #[test]
    fn burst_fits_although_other_sockets_have_filled_the_budget() {
        let budget = budget();
        let sockets = [socket(), socket(), socket(), socket()];
        for socket in &sockets {
            emit(&budget, socket, 4224);
        }
        let pending = sockets.map(|socket| socket.pending_acks().len());
        assert_eq!(pending, [GUARANTEED_ACKS, GUARANTEED_ACKS, 4224, 4224]);
    }

    #[tokio::test(start_paused = true)]
    async fn acks_that_are_ignored_for_hours_do_not_pile_up() {
        let budget = budget();
        let socket = socket();
        let mut given_up = Vec::new();
        for id in 0..4000 {
            budget.add(&socket, id, Requester { node: 1, key: id }, &mut given_up);
            tokio::time::advance(ARREARS_AGE / 100).await;
            assert!(socket.pending_acks().len() <= GUARANTEED_ACKS + 102, "at {id}");
        }
        assert!(socket.pending_acks().len() >= GUARANTEED_ACKS);
        assert!(given_up.iter().map(|it| it.key).eq(0..given_up.len() as u64));
    }

    #[test]
    fn ended_sockets_leave_the_budget() {
        let budget = budget();
        for _ in 0..4 {
            assert!(emit(&budget, &socket(), 4224).is_empty());
        }
        assert_eq!(budget.arrears.lock().unwrap().sockets.len(), 1);
    }
}
