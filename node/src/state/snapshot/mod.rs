//! Encodes the state as a snapshot, and decodes it.
//!
//! Equal states have equal bytes. The digest, which compares the states of nodes, relies on this.

pub(super) mod dump;
mod fields;
pub(super) mod kept_departures;
pub(super) mod kept_packets;
mod long_lists;
mod packet_rows;
mod presence;
mod revocations;
mod running_calls;
mod workers_and_once_keys;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use flotilla_proto::state as proto;
use prost::Message;

use super::State;
use super::change::feature_level::FeatureLevel;
use super::change::login::TokenLogin;
use super::change::{Change, NodeUp, Owner};
use super::nodes::{EndedIncarnation, Node, NodeStatus};
use super::sessions::SessionTable;
use super::sessions::row::SessionRow;
use super::sockets::loader::SocketLoader;
use super::sockets::{SocketScope, SocketTable};
use fields::{SESSIONS, SOCKETS, WINDOWS, decode_without, for_each_row};

/// The format that a node writes at each feature level, so that every member can read it. A new
/// level does not compile without its entry. The number grows when older versions would misread a
/// snapshot.
const FORMAT_OF_LEVEL: [u32; FeatureLevel::LATEST.number() as usize] =
    [4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15];

/// The newest format that this version reads.
const FORMAT: u32 = FORMAT_OF_LEVEL[FORMAT_OF_LEVEL.len() - 1];

/// The oldest format that this version reads. Format 2 added recovery, 3 sessions that outlive
/// their sockets, 4 departed sockets, 5 the feature level and ended incarnations, 6 idempotency
/// keys and workers, and 7 value rooms, empty spans, kept disconnects, epochs, logins,
/// revocations and presence.
const OLDEST_FORMAT: u32 = 1;

/// The bytes are not a snapshot, or this version cannot read it.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    #[error("the snapshot is not readable")]
    Unreadable(#[from] prost::DecodeError),
    #[error(
        "the snapshot has format {found}, this version of Flotilla reads {OLDEST_FORMAT} to {FORMAT}: start a later one"
    )]
    UnknownFormat { found: u32 },
    #[error(
        "the snapshot has feature level {found}, this version of Flotilla knows {}: start a later one",
        FeatureLevel::LATEST
    )]
    UnknownFeatureLevel { found: FeatureLevel },
    #[error("the snapshot contradicts itself: {0}")]
    Invalid(&'static str),
}

impl State {
    /// Encodes the state as a snapshot.
    pub fn encode(&self) -> Vec<u8> {
        let scopes = self.scopes();
        let head = proto::Snapshot {
            format: self.format(),
            index: self.index,
            nodes: self.nodes.iter().map(|(id, node)| encode_node(id, node)).collect(),
            homes: scopes.keys().map(|scope| encode_scope(scope, &self.sockets)).collect(),
            ..proto::Snapshot::default()
        };
        let counts = proto::Snapshot {
            applied: self.applied.0[..self.counted_kinds()].to_vec(),
            ..proto::Snapshot::default()
        };
        let middle = proto::Snapshot {
            departures: Some(self.encode_departures()),
            feature_level: self.encode_feature_level(),
            ended: self.ended.iter().map(encode_ended).collect(),
            ..proto::Snapshot::default()
        };
        let tail = proto::Snapshot {
            window_keys: self.encode_window_keys(),
            shared_window_bytes: self.shared_windows.max_bytes,
            running_calls: self.sliced_calls.iter().map(running_calls::encode).collect(),
            presence: presence::encode_presence(&self.presence),
            ..revocations::encode(&self.revocations, self.encode_worker_tables())
        };
        self.encode_with_long_lists([head, counts, middle, tail], &scopes)
    }

    fn format(&self) -> u32 {
        let index = self.feature_level.number() as usize - 1;
        FORMAT_OF_LEVEL.get(index).copied().unwrap_or(FORMAT)
    }

    /// A newer kind of change gets a counter only after the first such change was applied.
    /// Versions with and without this kind therefore write the same bytes.
    fn counted_kinds(&self) -> usize {
        let used = self.applied.0.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1);
        used.max(Change::KINDS_OF_FIRST_LEVEL)
    }

    /// 0 for level 1, because the version that knows only level 1 does not write this field.
    fn encode_feature_level(&self) -> u32 {
        match self.feature_level {
            FeatureLevel::FIRST => 0,
            level => level.number(),
        }
    }

    pub fn decode(bytes: impl Into<Bytes>) -> Result<Self, DecodeError> {
        let bytes = bytes.into();
        let snapshot: proto::Snapshot = decode_without(&bytes, &[SOCKETS, SESSIONS, WINDOWS])?;
        if !(OLDEST_FORMAT..=FORMAT).contains(&snapshot.format) {
            return Err(DecodeError::UnknownFormat { found: snapshot.format });
        }
        let feature_level = FeatureLevel::from_number(snapshot.feature_level);
        if !feature_level.is_known() {
            return Err(DecodeError::UnknownFeatureLevel { found: feature_level });
        }
        let mut state = Self { index: snapshot.index, feature_level, ..Self::default() };
        state.restore_workers_and_once_keys(&snapshot).map_err(DecodeError::Invalid)?;
        state.revocations = revocations::decode(&snapshot);
        // The snapshot has no counters for kinds that are newer than its writer. They stay 0.
        for (count, stored) in state.applied.0.iter_mut().zip(snapshot.applied) {
            *count = stored;
        }
        for node in snapshot.nodes {
            state.nodes.restore(node.id, decode_node(node)?);
        }
        state.ended = snapshot.ended.into_iter().map(decode_ended).collect();
        state.restore_sockets(&bytes, &snapshot.homes)?;
        for_each_row(&bytes, SESSIONS, |row| state.restore_session(Message::decode(row)?))?;
        let stored = snapshot.presence.unwrap_or_default();
        state.presence = presence::decode_presence(stored).map_err(DecodeError::Invalid)?;
        let calls = snapshot.running_calls.into_iter().map(running_calls::decode);
        state.sliced_calls = calls.collect::<Result<_, _>>()?;
        state.restore_window_keys(snapshot.window_keys);
        state.shared_windows.max_bytes = snapshot.shared_window_bytes;
        for_each_row(&bytes, WINDOWS, |window| state.restore_window(&window))?;
        state.restore_departures(snapshot.departures.unwrap_or_default())?;
        Ok(state)
    }

    /// Equal states have equal digests, on all versions that write the same format.
    pub fn digest(&self) -> u64 {
        // FNV-1a, written out here: the digest must not change with the version of a library.
        self.encode().iter().fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
        })
    }

    /// All scopes, each with its index in the snapshot.
    fn scopes(&self) -> BTreeMap<Arc<SocketScope>, u32> {
        self.sockets
            .namespaces()
            .flat_map(|namespace| self.sockets.scopes(namespace))
            .cloned()
            .collect::<BTreeSet<_>>()
            .into_iter()
            .zip(0..)
            .collect()
    }

    fn encode_sockets(
        &self,
        scopes: &BTreeMap<Arc<SocketScope>, u32>,
    ) -> impl Iterator<Item = proto::Socket> {
        self.sockets.iter().map(|(id, row)| {
            let login = self.sockets.login(id);
            proto::Socket {
                id: Bytes::copy_from_slice(id),
                pid: Bytes::copy_from_slice(&row.pid),
                session: Bytes::copy_from_slice(&row.session),
                home: scopes[&row.scope],
                user: self.sockets.user(id),
                login_claim: login.map_or(0, |it| it.claim),
                login: login.map_or(0, |it| it.hash),
                rooms: row.rooms.iter().map(|room| room.to_string()).collect(),
            }
        })
    }

    fn encode_sessions(&self) -> impl Iterator<Item = proto::Session> {
        self.sessions.iter().map(|(id, session)| proto::Session {
            id: Bytes::copy_from_slice(id),
            value: session.text().to_owned(),
            revision: session.revision,
            expires_ms: session.expires_ms,
            keep_ms: session.keep_ms,
        })
    }

    /// Must come before the sessions, which would otherwise all count as unused first.
    fn restore_sockets(&mut self, bytes: &Bytes, homes: &[proto::Home]) -> Result<(), DecodeError> {
        let (mut loader, mut uses) = (SocketLoader::default(), Vec::new());
        for_each_row(bytes, SOCKETS, |row| {
            let socket = proto::Socket::decode(row)?;
            let scope = usize::try_from(socket.home).ok().and_then(|at| homes.get(at));
            let scope = scope.ok_or(DecodeError::Invalid("a socket has no namespace and owner"))?;
            let (id, session) = (bits(&socket.id)?, bits(&socket.session)?);
            let owner = Owner { node: scope.node, incarnation: scope.incarnation };
            if !self.is_ended(owner) && !self.nodes.is_alive(owner) && owner != Owner::NOBODY {
                return Err(DecodeError::Invalid("a socket's owner is not alive"));
            }
            if !self.sockets.insert(id, bits(&socket.pid)?, session, &scope.namespace, owner) {
                return Err(DecodeError::Invalid("two sockets have the same id"));
            }
            loader.add(&mut self.sockets, id, socket.user, &socket.rooms);
            self.sockets.set_login(&id, TokenLogin::from_wire(socket.login_claim, socket.login));
            uses.push((session, id));
            Ok(())
        })?;
        loader.finish(&mut self.sockets);
        homes.iter().for_each(|home| self.sockets.set_parent(&home.namespace, home.parent));
        self.sessions = SessionTable::with_uses(uses);
        Ok(())
    }

    fn restore_session(&mut self, session: proto::Session) -> Result<(), DecodeError> {
        let mut row = SessionRow::of_text(&session.value, session.revision)
            .ok_or(DecodeError::Invalid("a session is not a JSON object"))?;
        (row.expires_ms, row.keep_ms) = (session.expires_ms, session.keep_ms);
        self.sessions.restore(bits(&session.id)?, row);
        Ok(())
    }
}

fn encode_scope(scope: &SocketScope, sockets: &SocketTable) -> proto::Home {
    proto::Home {
        parent: sockets.parent(&scope.namespace),
        namespace: scope.namespace.to_string(),
        node: scope.owner.node,
        incarnation: scope.owner.incarnation,
    }
}

fn encode_node(id: u64, node: &Node) -> proto::Node {
    let status = match node.status {
        NodeStatus::Alive => proto::Status::Alive,
        NodeStatus::Draining => proto::Status::Draining,
        NodeStatus::Down => proto::Status::Down,
    };
    proto::Node {
        id,
        boot: node.up.boot,
        name: node.up.name.to_string(),
        address: node.up.address.to_string(),
        version: node.up.version.to_string(),
        incarnation: node.incarnation,
        status: status.into(),
        last_seq: node.last_seq,
        previous_seq: node.previous_seq,
    }
}

fn decode_node(node: proto::Node) -> Result<Node, DecodeError> {
    let status = match node.status() {
        proto::Status::Alive => NodeStatus::Alive,
        proto::Status::Draining => NodeStatus::Draining,
        proto::Status::Down => NodeStatus::Down,
        proto::Status::Unspecified => {
            return Err(DecodeError::Invalid("a node has no known status"));
        }
    };
    let up = NodeUp {
        boot: node.boot,
        name: node.name.into(),
        address: node.address.into(),
        version: node.version.into(),
    };
    Ok(Node {
        up: Arc::new(up),
        incarnation: node.incarnation,
        status,
        last_seq: node.last_seq,
        previous_seq: node.previous_seq,
    })
}

fn encode_ended(ended: &EndedIncarnation) -> proto::Ended {
    proto::Ended {
        node: ended.owner.node,
        incarnation: ended.owner.incarnation,
        stamp_ms: ended.stamp_ms,
        had_listener: ended.had_listener,
    }
}

fn decode_ended(ended: proto::Ended) -> EndedIncarnation {
    EndedIncarnation {
        owner: Owner { node: ended.node, incarnation: ended.incarnation },
        stamp_ms: ended.stamp_ms,
        had_listener: ended.had_listener,
    }
}

pub(super) fn bits(bytes: &[u8]) -> Result<[u8; 15], DecodeError> {
    bytes.try_into().map_err(|_| DecodeError::Invalid("an id is not 15 bytes long"))
}
