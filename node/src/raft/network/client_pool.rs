//! Keeps the addresses of other nodes and the connections to them, and creates gRPC clients.

use std::collections::HashMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use flotilla_proto::parcels::parcels_client::ParcelsClient;
use flotilla_proto::raft::raft_client::RaftClient;
use tokio::runtime::Handle;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::reply_times::ReplyTimes;
use super::rivals::Rivals;
use super::roles::Roles;
use super::sender_threads::SenderThreads;
use super::transfers::Transfers;
use crate::net::{Dialer, Progress};
use crate::raft::base::agreed_level::AgreedLevel;
use crate::state::NodeId;
use crate::util::lock::Lock as _;

pub(crate) const CLUSTER_KEY: &str = "flotilla-cluster";

pub(crate) const TO_KEY: &str = "flotilla-to";

pub(crate) const FEATURE_LEVEL_KEY: &str = "flotilla-feature-level";

/// The largest message that a node sends or accepts. One entry may be as large as the largest
/// change, and a message carries many entries.
pub(crate) const MAX_MESSAGE_BYTES: usize = 64 << 20;

/// How many channels are kept. When nodes change their addresses, channels to the old ones add up.
const MAX_CHANNELS: usize = 1024;

pub(crate) type MemberChannel = InterceptedService<Channel, CallMetadata>;

pub(crate) type NodeClient = RaftClient<MemberChannel>;

pub(crate) type ParcelClient = ParcelsClient<MemberChannel>;

type WatchedChannel = (Channel, Progress);

/// Adds to each call which cluster and node the caller means, and the feature level that its
/// messages may use.
#[derive(Clone, Debug)]
pub(crate) struct CallMetadata {
    cluster: AsciiMetadataValue,
    to: AsciiMetadataValue,
    feature_level: AsciiMetadataValue,
}

impl Interceptor for CallMetadata {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        request.metadata_mut().insert(CLUSTER_KEY, self.cluster.clone());
        request.metadata_mut().insert(TO_KEY, self.to.clone());
        request.metadata_mut().insert(FEATURE_LEVEL_KEY, self.feature_level.clone());
        Ok(request)
    }
}

/// What a connection is used for. Each kind of call has its own connection, so that no call waits
/// behind the bytes of another kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ConnectionKind {
    Replication,
    /// Heartbeats, votes, and transfers of leadership.
    Heartbeat,
    Snapshot,
    Proposals,
    /// Leases, joining, and other small calls.
    Requests,
    Parcels,
    /// The calls of the health check. They need no thread of consensus on this node.
    Health,
}

/// Knows the address and the role of each node, and keeps the connections.
#[derive(Debug)]
pub(crate) struct ClientPool {
    pub(crate) me: NodeId,
    cluster: AtomicU64,
    takes_part: AtomicBool,
    agreed_level: AgreedLevel,
    roles: Mutex<Roles>,
    reply_times: Mutex<ReplyTimes>,
    rivals: Mutex<Rivals>,
    pub(crate) transfers: Transfers,
    pub(crate) senders: SenderThreads,
    dialer: Dialer,
    /// Addresses that the nodes themselves reported. They are newer than the membership if a node
    /// has moved.
    addresses: Mutex<HashMap<NodeId, String>>,
    channels: Mutex<HashMap<(String, ConnectionKind), WatchedChannel>>,
}

impl ClientPool {
    pub(crate) fn new(me: NodeId, cluster: u64, agreed_level: AgreedLevel, dialer: Dialer) -> Self {
        Self {
            me,
            cluster: AtomicU64::new(cluster),
            takes_part: AtomicBool::new(true),
            agreed_level,
            roles: Mutex::default(),
            reply_times: Mutex::default(),
            rivals: Mutex::default(),
            transfers: Transfers::new(),
            senders: SenderThreads::default(),
            dialer,
            addresses: Mutex::default(),
            channels: Mutex::default(),
        }
    }

    pub(crate) fn cluster(&self) -> u64 {
        self.cluster.load(Ordering::Acquire)
    }

    pub(crate) fn set_cluster(&self, cluster: u64) {
        self.cluster.store(cluster, Ordering::Release);
    }

    /// Whether this node may make and answer calls as a member of its cluster.
    pub(crate) fn takes_part(&self) -> bool {
        self.takes_part.load(Ordering::Acquire)
    }

    pub(crate) fn set_takes_part(&self, takes_part: bool) {
        self.takes_part.store(takes_part, Ordering::Release);
    }

    pub(crate) fn roles(&self) -> MutexGuard<'_, Roles> {
        self.roles.locked()
    }

    pub(crate) fn reply_times(&self) -> MutexGuard<'_, ReplyTimes> {
        self.reply_times.locked()
    }

    pub(crate) fn rivals(&self) -> MutexGuard<'_, Rivals> {
        self.rivals.locked()
    }

    /// Drops the channels for replication if they must move to or from the sender threads.
    pub(crate) fn note_members(&self, members: usize) {
        let mut channels = self.channels.locked();
        let were_used = self.senders.are_used();
        self.senders.set_members(members);
        if self.senders.are_used() != were_used {
            channels.retain(|(_, kind), _| *kind != ConnectionKind::Replication);
        }
    }

    pub(crate) fn learn(&self, node: NodeId, address: &str) {
        let mut addresses = self.addresses.locked();
        addresses.insert(node, address.to_owned());
    }

    pub(crate) fn has_learned(&self, node: NodeId, address: &str) -> bool {
        let addresses = self.addresses.locked();
        addresses.get(&node).is_some_and(|known| known == address)
    }

    fn address(&self, node: NodeId, otherwise: &str) -> String {
        let addresses = self.addresses.locked();
        addresses.get(&node).map_or_else(|| otherwise.to_owned(), Clone::clone)
    }

    /// A client for `node`. `address` is its address in the membership.
    pub(crate) fn client(
        &self,
        node: NodeId,
        address: &str,
        kind: ConnectionKind,
    ) -> io::Result<NodeClient> {
        Ok(self.watched_client(node, address, kind)?.0)
    }

    /// Like [`client`](Self::client), with the progress of its connection.
    pub(crate) fn watched_client(
        &self,
        node: NodeId,
        address: &str,
        kind: ConnectionKind,
    ) -> io::Result<(NodeClient, Progress)> {
        let (channel, progress) = self.member_channel(node, address, kind)?;
        let client = RaftClient::new(channel)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        Ok((client, progress))
    }

    pub(crate) fn parcel_client(
        &self,
        node: NodeId,
        address: &str,
    ) -> io::Result<(ParcelClient, Progress)> {
        let (channel, progress) = self.member_channel(node, address, ConnectionKind::Parcels)?;
        Ok((ParcelsClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES), progress))
    }

    pub(super) fn member_channel(
        &self,
        node: NodeId,
        address: &str,
        kind: ConnectionKind,
    ) -> io::Result<(MemberChannel, Progress)> {
        if !self.takes_part() {
            return Err(io::Error::other("this node takes no part in its cluster"));
        }
        let (channel, progress) = self.channel(&self.address(node, address), kind)?;
        let identify = CallMetadata {
            cluster: AsciiMetadataValue::from(self.cluster()),
            to: AsciiMetadataValue::from(node),
            feature_level: AsciiMetadataValue::from(self.agreed_level.get().number()),
        };
        Ok((InterceptedService::new(channel, identify), progress))
    }

    /// A client for the node at `address`, whichever node that is.
    pub(crate) fn client_at(&self, address: &str) -> io::Result<RaftClient<Channel>> {
        Ok(RaftClient::new(self.channel(address, ConnectionKind::Requests)?.0))
    }

    /// A client for the node at the address of `node`, whichever node answers there. `address` is
    /// the address of `node` in the membership.
    pub(crate) fn client_of(&self, node: NodeId, address: &str) -> io::Result<RaftClient<Channel>> {
        self.client_at(&self.address(node, address))
    }

    /// All current addresses of a seed. One DNS name may have the addresses of several nodes.
    pub(crate) async fn resolve(&self, seed: &str) -> io::Result<Vec<String>> {
        self.dialer.resolve(seed).await
    }

    /// See [`Dialer::encryption_mismatch`].
    pub(crate) async fn encryption_mismatch(&self, address: &str) -> Option<String> {
        self.dialer.encryption_mismatch(address).await
    }

    fn channel(&self, address: &str, kind: ConnectionKind) -> io::Result<WatchedChannel> {
        let mut channels = self.channels.locked();
        if channels.len() >= MAX_CHANNELS {
            // Channels in use stay open until their clients are dropped.
            channels.clear();
        }
        if let Some(channel) = channels.get(&(address.to_owned(), kind)) {
            return Ok(channel.clone());
        }
        let progress = match kind {
            ConnectionKind::Replication | ConnectionKind::Proposals | ConnectionKind::Parcels => {
                self.transfers.log.child()
            }
            ConnectionKind::Heartbeat
            | ConnectionKind::Snapshot
            | ConnectionKind::Requests
            | ConnectionKind::Health => Progress::default(),
        };
        // A channel runs its connections and their request streams where it was created.
        let sender = (kind == ConnectionKind::Replication).then(|| self.senders.assign()).flatten();
        let _runtime = sender.as_ref().map(Handle::enter);
        let channel = self
            .dialer
            .watched_channel(address, progress.clone())
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        channels.insert((address.to_owned(), kind), (channel.clone(), progress.clone()));
        Ok((channel, progress))
    }
}
