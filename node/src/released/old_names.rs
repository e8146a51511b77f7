//! Names that public methods and values had in version 0.1.0, so that programs written for it
//! still compile. Types with a new name have an alias beside it.

use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use bytestring::ByteString;
use tonic::transport::Channel;

use crate::adapter::{
    Adapter, Cluster, Encoded, Local, Outbox, Phase, Plane, Pushed, Recipient, SocketHandler,
};
use crate::net::{Dialer, InvalidAddress};
use crate::peers::{StopNotifier, Tunnel, Tunnels};
use crate::raft::config::ClusterConfig;
use crate::raft::{ChangeResult, ProposalQueue, ProposeError, Raft, RaftStats, Receipt, Waiter};
use crate::socketio::Client;
use crate::state::{Change, NodeId, Outcome, Owner, RoomAction, SocketId, State, WindowStats};

#[allow(non_upper_case_globals, reason = "it was a variant")]
impl Phase {
    #[deprecated(note = "use Phase::Provisional")]
    pub const Welcomed: Self = Self::Provisional;
}

#[allow(non_upper_case_globals, reason = "it was a variant")]
impl Plane {
    #[deprecated(note = "use Plane::Replicated")]
    pub const Agreed: Self = Self::Replicated;
}

#[allow(non_upper_case_globals, reason = "they were variants")]
impl crate::raft::PlantedBug {
    #[deprecated(note = "use PlantedBug::ReplaySkipsFirst")]
    pub const SeamLeftOut: Self = Self::ReplaySkipsFirst;
    #[deprecated(note = "use PlantedBug::ReplayRepeatsLast")]
    pub const SeamRepeated: Self = Self::ReplayRepeatsLast;
    #[deprecated(note = "use PlantedBug::OldConnectionStays")]
    pub const NoYield: Self = Self::OldConnectionStays;
}

impl Adapter {
    #[deprecated(note = "use current_or_create")]
    pub fn current(self: &Arc<Self>) -> Arc<Self> {
        self.current_or_create()
    }

    #[deprecated(note = "use accept_without_commit")]
    pub fn go_on_unknown(&self, recipient: &Recipient) -> bool {
        self.accept_without_commit(recipient)
    }

    #[deprecated(note = "use set_outgoing_listeners")]
    pub fn hear(&self, recipient: &Recipient, hears: bool) {
        self.set_outgoing_listeners(recipient, hears);
    }

    #[deprecated(note = "use flush")]
    pub fn hurry(&self) {
        self.flush();
    }
}

impl Recipient {
    #[deprecated(note = "use is_connecting")]
    pub fn is_coming(&self) -> bool {
        self.is_connecting()
    }

    #[deprecated(note = "use handler")]
    pub fn above(&self) -> Option<Arc<dyn SocketHandler>> {
        self.handler()
    }

    #[deprecated(note = "use set_handler")]
    pub fn set_above(&self, above: Weak<dyn SocketHandler>) {
        self.set_handler(above);
    }
}

impl Local {
    #[deprecated(note = "use Adapter::join or Adapter::leave")]
    pub fn call(&self, id: &SocketId, rooms: &[ByteString], joins: bool) {
        self.begin_room_call(id, rooms, if joins { RoomAction::Join } else { RoomAction::Leave });
    }

    #[deprecated(note = "Adapter::join and Adapter::leave do this")]
    pub fn settle(&self, id: &SocketId, rooms: &[ByteString]) {
        if let Some(recipient) = self.get(id) {
            self.end_room_call(id, recipient.claim, rooms);
        }
    }

    #[deprecated(note = "the delivery task does this")]
    pub fn agree(&self, id: &SocketId, rooms: &[ByteString], joins: bool) {
        self.commit_rooms(id, rooms, if joins { RoomAction::Join } else { RoomAction::Leave });
    }
}

impl Outbox {
    #[deprecated(note = "use push_and_nudge")]
    pub fn push_news(&self, packet: Arc<Encoded>) -> Pushed {
        self.push_and_nudge(packet)
    }

    #[deprecated(note = "use poll_nudge")]
    pub fn poll_news(&self, context: &Context<'_>) -> Poll<()> {
        self.poll_nudge(context)
    }
}

impl Raft {
    #[deprecated(note = "use stats")]
    pub fn numbers(&self) -> RaftStats {
        self.stats()
    }

    #[deprecated(note = "use proposals")]
    pub fn pump(&self) -> &ProposalQueue {
        self.proposals()
    }

    #[deprecated(note = "use is_single_node")]
    pub fn is_alone(&self) -> bool {
        self.is_single_node()
    }

    #[deprecated(note = "use may_skip_log")]
    pub fn may_act_alone(&self, change: &Change) -> bool {
        self.may_skip_log(change)
    }
}

impl ProposalQueue {
    #[deprecated(note = "use propose_without_receipt")]
    pub fn propose_quiet(&self, change: Change) -> Result<(), ProposeError> {
        self.propose_without_receipt(change)
    }

    #[deprecated(note = "use propose_while_fenced")]
    pub fn propose_ahead(&self, change: Change, waiter: Waiter) {
        self.propose_while_fenced(change, waiter);
    }

    #[deprecated(note = "use propose_deferrable")]
    pub fn propose_lingering(&self, change: Change, waiter: Waiter) {
        self.propose_deferrable(change, waiter);
    }

    #[deprecated(note = "use try_propose_deferrable")]
    pub fn try_propose_lingering(&self, change: Change) -> Result<Receipt, ProposeError> {
        self.try_propose_deferrable(change)
    }

    #[deprecated(note = "use flush")]
    pub fn hurry(&self) {
        self.flush();
    }
}

impl State {
    #[deprecated(note = "use window_stats")]
    pub fn window_numbers(&self) -> WindowStats {
        self.window_stats()
    }

    #[deprecated(note = "use has_departure_listener")]
    pub fn hears_departed(&self, owner: Owner) -> bool {
        self.has_departure_listener(owner)
    }

    #[deprecated(note = "use hook_node")]
    pub fn teller(&self, leader: Option<NodeId>) -> Option<NodeId> {
        self.hook_node(leader)
    }
}

impl Client {
    #[deprecated(note = "use handle_server_disconnect")]
    pub fn handle_left(&mut self, namespace: &str) {
        self.handle_server_disconnect(namespace);
    }

    #[deprecated(note = "use handle_provisional")]
    pub fn handle_welcomed(&mut self, namespace: &str) {
        self.handle_provisional(namespace);
    }

    #[deprecated(note = "use has_queued_events")]
    pub fn holds_events(&self) -> bool {
        self.has_queued_events()
    }
}

impl Dialer {
    #[deprecated(note = "use relay_channel")]
    pub fn channel_of_many(&self, address: &str) -> Result<Channel, InvalidAddress> {
        self.relay_channel(address)
    }
}

impl Tunnels {
    #[deprecated(note = "use peers_known")]
    pub async fn introduced(&self) {
        self.peers_known().await;
    }
}

impl Tunnel {
    #[deprecated(note = "use poll_send_ready")]
    pub fn poll_room(&mut self, context: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        self.poll_send_ready(context)
    }

    #[deprecated(note = "use stop_notifier")]
    pub fn leaver(&self) -> StopNotifier {
        self.stop_notifier()
    }

    #[deprecated(note = "use on_stopping")]
    pub fn on_leaving(&mut self, call: impl FnOnce() + Send + 'static) {
        self.on_stopping(call);
    }
}

impl ClusterConfig {
    #[deprecated(note = "use is_single_node")]
    pub fn is_alone(&self, address: &str) -> bool {
        self.is_single_node(address)
    }
}

impl Cluster {
    #[deprecated(note = "use propose_postponed_ends")]
    pub fn settle(self: &Arc<Self>) {
        self.propose_postponed_ends();
    }

    #[deprecated(note = "use is_connected_to")]
    pub fn is_in_reach(&self, node: NodeId) -> bool {
        self.is_connected_to(node)
    }
}

impl Receipt {
    #[deprecated(note = "use done_yielding")]
    pub fn at_once() -> Self {
        Self::done_yielding()
    }

    #[deprecated(note = "use on_answer")]
    pub fn act(self, callback: impl FnOnce(Result<Outcome, ProposeError>) + Send + 'static) {
        self.on_answer(callback);
    }
}

impl Waiter {
    #[deprecated(note = "use before_answer")]
    pub fn then(self, on_outcome: impl FnOnce(&ChangeResult) + Send + 'static) -> Self {
        self.before_answer(on_outcome)
    }
}

impl StopNotifier {
    #[deprecated(note = "use announce_stop")]
    pub async fn leave(&self) {
        self.announce_stop().await;
    }
}
