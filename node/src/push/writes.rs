//! Carries out the calls that change something: one by itself, or several as one entry of the log.
//!
//! These are proposed as changes, not through an `Operator`. Its disconnect ends local sockets even
//! if it fails, and an error here must mean that nothing has happened.

use super::call_error::CallError;
use super::calls::{Recipients, Write};
use super::revocations;
use super::{Answer, FailedJoin, Push};
use crate::adapter::{EmitFlags, EmitOutcome, FinishEmit};
use crate::metrics::CLIENT_LIMITS;
use crate::metrics::push_metrics::{ErrorCode, REPEATS};
use crate::push::presence;
use crate::server::{room_names, without_duplicates};
use crate::state::{
    CallKey, Change, NO_AUDIENCE, Namespace, Once, Outcome, Packet, ReconnectMode, Rooms,
    SessionEdit, Target,
};
use crate::util::errors::ErrorKind;

/// A backend that gives up and retries without a key must not queue work without a limit.
const MAX_RUNNING_CALLS: usize = 64;

impl Push {
    pub(super) async fn write(
        &self,
        to: Recipients,
        write: Write,
        once: Option<([u8; 16], u64)>,
    ) -> Result<Answer, CallError> {
        let (event, volatile) = match write {
            Write::Emit { event, is_volatile } if once.is_none() => (event, is_volatile),
            write => return self.write_all(vec![(to, write)], once, false).await,
        };
        let is_direct = volatile || self.is_direct(&to.namespace);
        let adapter = match self.adapter(&to.namespace) {
            Some(adapter) => adapter,
            None if is_direct => self.io.cluster().adapter_without_sockets(to.namespace),
            None => {
                return self
                    .write_all(vec![(to, Write::Emit { event, is_volatile: false })], None, false)
                    .await;
            }
        };
        if is_direct {
            self.require_member(false)?;
        }
        // The adapter has a shortcut for a single node.
        if let Some(target) = to.target {
            adapter.emit(target, event, EmitFlags { volatile, ..EmitFlags::default() }).await?;
        }
        Ok(Answer { is_direct, ..Answer::default() })
    }

    pub(super) fn skips_log(&self, to: &Recipients, write: &Write) -> bool {
        matches!(write, Write::Emit { is_volatile, .. } if *is_volatile || self.is_direct(&to.namespace))
    }

    pub(super) async fn emit_directly(
        &self,
        emits: Vec<(Recipients, Write)>,
    ) -> Result<Answer, CallError> {
        for (number, (to, emit)) in emits.into_iter().enumerate() {
            self.write(to, emit, None).await.map_err(|error| match number {
                0 => error,
                _ => CallError::new(
                    ErrorCode::Timeout,
                    format!("only the first {number} emits were sent, because {error}"),
                ),
            })?;
        }
        Ok(Answer { is_direct: true, ..Answer::default() })
    }

    pub(super) async fn write_all(
        &self,
        writes: Vec<(Recipients, Write)>,
        once: Option<([u8; 16], u64)>,
        is_batch: bool,
    ) -> Result<Answer, CallError> {
        if !self.io.cluster().raft().has_floor_level() {
            return Err(ErrorKind::NoQuorum.into());
        }
        let revoked_before_ms = self.revocation_time(&writes).await;
        let mut changes = Vec::with_capacity(writes.len() + 1);
        // The call of each change. A call for nobody has no change.
        let mut calls = Vec::with_capacity(writes.len());
        for (number, (to, write)) in writes.into_iter().enumerate() {
            let change = self.change(to, write, revoked_before_ms);
            changes.extend(change.map_err(|error| {
                if is_batch { error.within(format_args!("calls[{number}]")) } else { error }
            })?);
            calls.resize(changes.len(), number);
        }
        if !is_batch && let Some(change) = changes.pop() {
            changes.push(self.in_slices_if_large(change, once.map(|(key, _)| key))?);
        }
        let raft = self.io.cluster().raft();
        let once = once.map(|(key, digest)| Once {
            key,
            digest,
            count: changes.len() as u32,
            max_keys: Some(self.max_keys),
        });
        if let Some(once) = once {
            changes.insert(0, Change::Once(once));
        }
        revocations::make_room(&self.io, &changes).await?;
        let observed = self.begin_emits(&changes);
        let mut receipts = raft.proposals().enqueue_all(changes)?.into_iter();
        if let Some(once) = once
            && let Some(first) = receipts.next()
        {
            match first.await? {
                Outcome::KnownKey { digest } if digest == once.digest => {
                    REPEATS.add(1);
                    let why = "not sent again, because its Idempotency-Key is known";
                    observed.into_iter().for_each(|finish| finish(EmitOutcome::Failed(why.into())));
                    return Ok(Answer::default().with("repeated", true));
                }
                Outcome::KnownKey { .. } => {
                    let problem =
                        "this Idempotency-Key was used for another call or body; use a new one";
                    return Err(CallError::new(ErrorCode::KeyReused, problem));
                }
                Outcome::TooManyKeys => {
                    let fix = once.max_keys.map_or("upgrade all nodes", |_| "raise push.max_keys");
                    let problem = format!(
                        "the cluster has {} idempotency keys from the last 5 minutes; put calls \
                         into batches, or {fix}",
                        once.limit()
                    );
                    return Err(CallError::new(ErrorCode::TooManyKeys, problem));
                }
                _ => {}
            }
        }
        let mut answer = Answer::default();
        for (call, receipt) in calls.into_iter().zip(receipts) {
            match receipt.await? {
                Outcome::SessionTooLarge | Outcome::SessionsFull => {
                    CLIENT_LIMITS.large_sessions.add(1);
                    answer = answer.with(
                        "hint",
                        "a session was not set, because it would exceed session.max_bytes or max_total_bytes",
                    );
                }
                Outcome::JoinsFailed { sockets } => {
                    answer.failed_joins.push(FailedJoin { call, sockets });
                }
                _ => {}
            }
        }
        observed.into_iter().for_each(|finish| finish(EmitOutcome::Committed));
        Ok(answer)
    }

    fn in_slices_if_large(
        &self,
        change: Change,
        key: Option<[u8; 16]>,
    ) -> Result<Change, CallError> {
        let cluster = self.io.cluster();
        if !change.selection().is_some_and(|(name, target)| cluster.needs_slices(name, target)) {
            return Ok(change);
        }
        let is_full = cluster.raft().read_state(|state| {
            state.running_calls() >= MAX_RUNNING_CALLS
                && !key.is_some_and(|key| state.has_once_key(&key))
        });
        if is_full {
            let problem =
                format!("{MAX_RUNNING_CALLS} calls for many sockets are running; try again");
            return Err(CallError::new(ErrorCode::Overloaded, problem));
        }
        Ok(change.in_slices(key.map(CallKey)))
    }

    pub(super) async fn reset_presence(&self) -> Result<Answer, CallError> {
        self.require_member(true)?;
        let raft = self.io.cluster().raft();
        // A new cluster has no audience either, until its leader's first step causes a reset.
        if raft.read_state(|state| state.presence().audience == NO_AUDIENCE) {
            let hint = "no backend has received presence events yet; see presence.notify";
            return Ok(Answer::default().with("hint", hint));
        }
        presence::reset(raft).await?;
        Ok(Answer::default())
    }

    /// These packets pass no adapter, which would tell the observer.
    fn begin_emits(&self, changes: &[Change]) -> Vec<FinishEmit> {
        let Some(observer) = self.io.cluster().observer.active() else { return Vec::new() };
        let begin = |change: &Change| {
            let Change::Packet(packet) = change else { return None };
            let Packet { namespace, target, payload, .. } = &**packet;
            observer.clone().begin_emit(namespace, target, payload, Some(packet))
        };
        changes.iter().filter_map(begin).collect()
    }

    /// `None` if the write is for nobody.
    fn change(
        &self,
        to: Recipients,
        write: Write,
        revoked_before_ms: u64,
    ) -> Result<Option<Change>, CallError> {
        if let Write::Revoke { user, login } = write {
            return revocations::change(&self.io, user, login.as_deref(), revoked_before_ms)
                .map(Some);
        }
        if self.skips_log(&to, &write) {
            let problem = "a volatile emit, or one in a direct namespace, does not go through the log; \
                           send it without an Idempotency-Key, alone or in a batch of such emits";
            return Err(CallError::new(ErrorCode::NotReplicated, problem));
        }
        let Recipients { namespace, target: Some(target), .. } = to else { return Ok(None) };
        let stored = |rooms| -> Rooms {
            if self.io.prefixes_id_rooms() {
                room_names::to_join(rooms).into()
            } else {
                rooms.into()
            }
        };
        let change = match write {
            Write::Emit { event: payload, .. } => Change::Packet(Box::new(Packet {
                namespace,
                target,
                payload,
                ack: None,
                uncompressed: false,
            })),
            Write::Join(rooms) => Change::JoinMatching {
                namespace,
                target: target.into(),
                rooms: without_duplicates(stored(rooms)),
            },
            Write::Leave(rooms) => Change::leave_matching(namespace, target, stored(rooms)),
            Write::Disconnect { close } => {
                Change::DisconnectMatching { namespace, target: target.into(), close }
            }
            Write::Reconnect => Change::ReconnectMatching {
                namespace,
                target: target.into(),
                mode: ReconnectMode::NewSocket,
            },
            Write::Revoke { .. } => unreachable!("it has no target, and is handled above"),
            Write::SetSession(edit) => return self.merge(namespace, target, edit).map(Some),
        };
        Ok(Some(change))
    }

    fn merge(
        &self,
        namespace: Namespace,
        target: Target,
        edit: SessionEdit,
    ) -> Result<Change, CallError> {
        let max_bytes = self.io.max_session_bytes();
        if edit.set_text().len() > max_bytes {
            let problem =
                format!("a session may have at most {max_bytes} bytes; see session.max_bytes");
            return Err(CallError::new(ErrorCode::TooLarge, problem).within("set"));
        }
        Ok(self.io.session_merge(namespace, target, edit)?)
    }
}
