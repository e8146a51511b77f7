//! Converts changes to their messages and back.

use bytes::Bytes;
use bytestring::ByteString;
use flotilla_proto::raft as proto;
use proto::change::Kind;
use proto::worker_change::Step;

use super::WireError;
use super::presence::{step_from_wire, step_to_wire};
use crate::protocol::socketio::Payload;
use crate::state::{
    AddressedNotice, CallKey, CallerLink, CallerUp, Calls, Change, CopyData, EmptySpan,
    FeatureLevel, LoadedData, LogPosition, Login, NewData, NodeUp, Once, Packet, PatchPiece, Pid,
    Profile, ReconnectMode, RecoveryTerms, Revoke, RevokedLogin, SessionEdit, SessionFilter,
    SessionId, SessionMerge, SocketClaim, SocketId, SocketUp, Target, TextPatch, Ticket,
    TokenLogin, WorkerStep,
};

pub(super) fn change_to_wire(change: &Change) -> proto::Change {
    let kind = match change {
        Change::NodeUp(node) => Kind::NodeUp(proto::NodeUp {
            boot: node.boot,
            name: text_to_wire(&node.name),
            address: text_to_wire(&node.address),
            version: text_to_wire(&node.version),
        }),
        Change::NodeDraining => Kind::NodeDraining(proto::NodeDraining {}),
        Change::NodeDown { node, incarnation } => {
            Kind::NodeDown(proto::NodeDown { node: *node, incarnation: *incarnation })
        }
        Change::SocketUp(up) => Kind::SocketUp(socket_up_to_wire(up)),
        Change::SharedSocketUp(up) => Kind::SharedSocketUp(socket_up_to_wire(up)),
        Change::SocketGone { socket, claim } => Kind::SocketGone(proto::SocketGone {
            socket: id_to_wire(socket.as_str()),
            claim: *claim,
        }),
        Change::Join { socket, rooms } => Kind::Join(socket_rooms_to_wire(*socket, rooms)),
        Change::Leave { socket, rooms } => Kind::Leave(socket_rooms_to_wire(*socket, rooms)),
        Change::JoinMatching { namespace, target, rooms } => {
            Kind::JoinMatching(target_rooms_to_wire(namespace, target, rooms))
        }
        Change::LeaveMatching { namespace, target, rooms } => {
            Kind::LeaveMatching(target_rooms_to_wire(namespace, target, rooms))
        }
        Change::DisconnectMatching { namespace, target, close } => {
            Kind::DisconnectMatching(proto::DisconnectMatching {
                namespace: text_to_wire(namespace),
                target: Some(target_to_wire(target)),
                close: *close,
            })
        }
        Change::SessionPut { session, expected, salt, value } => {
            Kind::SessionPut(proto::SessionPut {
                session: id_to_wire(session.as_str()),
                expected: *expected,
                value: text_to_wire(value),
                salt: *salt,
            })
        }
        Change::SessionExpired { session, revision } => {
            Kind::SessionExpired(proto::SessionExpired {
                session: id_to_wire(session.as_str()),
                revision: *revision,
            })
        }
        Change::SessionTouch { session, keep_ms } => Kind::SessionTouch(proto::SessionTouch {
            session: id_to_wire(session.as_str()),
            keep_ms: *keep_ms,
        }),
        Change::SessionDestroy { session } => {
            Kind::SessionDestroy(proto::SessionDestroy { session: id_to_wire(session.as_str()) })
        }
        Change::Packet(packet) => Kind::Packet(proto::Packet {
            namespace: text_to_wire(&packet.namespace),
            target: Some(target_to_wire(&packet.target)),
            json: text_to_wire(&packet.payload.json),
            attachments: packet.payload.attachments.clone(),
            ack: packet.ack,
            uncompressed: packet.uncompressed,
        }),
        Change::Packets(_) => unreachable!("only the decoder makes runs, and nobody proposes them"),
        Change::SocketDetached { socket, claim, data } => {
            Kind::SocketDetached(proto::SocketDetached {
                socket: id_to_wire(socket.as_str()),
                claim: *claim,
                data: data.as_ref().map(text_to_wire),
            })
        }
        Change::SocketClaim(claim) => Kind::SocketClaim(proto::SocketClaim {
            socket: id_to_wire(claim.socket.as_str()),
            pid: id_to_wire(claim.pid.as_str()),
            namespace: text_to_wire(&claim.namespace),
            offset_index: claim.offset.index,
            offset_position: claim.offset.position,
            key: claim.key,
            renews: claim.renews,
        }),
        Change::CopyData(write) => Kind::CopyData(copy_to_wire(write)),
        Change::CallerUp(up) => {
            let CallerUp { link: CallerLink { process, number }, agent, sent, holder } = **up;
            Kind::CallerUp(proto::CallerUp { process, link: number, agent, sent, holder })
        }
        &Change::Calls(Calls { link: CallerLink { process, number }, last, count }) => {
            Kind::Calls(proto::Calls { process, link: number, last, count })
        }
        Change::HearDeparted => Kind::HearDeparted(proto::HearDeparted {}),
        Change::DepartedTold { end } => Kind::DepartedTold(proto::DepartedTold { end: *end }),
        Change::WindowExpired { namespace } => {
            Kind::WindowExpired(proto::WindowExpired { namespace: text_to_wire(namespace) })
        }
        Change::RaiseFeatureLevel { level } => {
            Kind::RaiseFeatureLevel(proto::RaiseFeatureLevel { level: level.number() })
        }
        Change::DropEndedSockets { max_dropped } => {
            Kind::DropEndedSockets(proto::DropEndedSockets { max_dropped: *max_dropped })
        }
        Change::Sliced(call) => Kind::Sliced(Box::new(proto::Sliced {
            change: Some(Box::new(change_to_wire(&Change::unsliced(call)))),
            key: call.key.map(|key| Bytes::copy_from_slice(&key.0)),
        })),
        &Change::NextSlice { budget } => Kind::NextSlice(proto::NextSlice { budget }),
        Change::Notice(notice) => Kind::Notice(notice_to_wire(notice)),
        Change::Once(Once { key, digest, count, max_keys }) => Kind::Once(proto::Once {
            key: Bytes::copy_from_slice(key),
            digest: *digest,
            count: *count,
            max_keys: *max_keys,
        }),
        Change::SessionMerge(merge) => Kind::SessionMerge(proto::SessionMerge {
            namespace: text_to_wire(&merge.namespace),
            target: Some(target_to_wire(&merge.target)),
            set: merge.edit.set_text().into(),
            remove: merge.edit.remove.iter().map(|key| key.clone().into()).collect(),
            salt: merge.salt,
            max_bytes: merge.max_bytes,
            max_total_bytes: merge.max_total_bytes,
        }),
        Change::Worker { agent, step } => {
            let step = match step {
                WorkerStep::Up { name, application, program, data, profile } => {
                    Step::Up(proto::WorkerUp {
                        channel: profile
                            .as_ref()
                            .map(|it| text_to_wire(&it.channel))
                            .unwrap_or_default(),
                        ignores_channel: profile.as_ref().is_some_and(|it| it.ignores_channel),
                        lacks_handlers: profile.as_ref().is_some_and(|it| !it.has_handlers),
                        process: data.as_ref().map(|data| data.process),
                        after_tenure: data.as_ref().map_or(0, |data| data.after_tenure),
                        name: *name,
                        application: text_to_wire(application),
                        program: text_to_wire(program),
                    })
                }
                WorkerStep::Draining => Step::Draining(proto::WorkerDraining {}),
                &WorkerStep::Gone { may_return } => Step::Gone(proto::WorkerGone { may_return }),
            };
            Kind::Worker(proto::WorkerChange { agent: *agent, step: Some(step) })
        }
        Change::Ticket(ticket) => Kind::Ticket(ticket.to_wire()),
        Change::PlaceBucket(bucket) => {
            Kind::PlaceBucket(proto::PlaceBucket { bucket: (*bucket).into() })
        }
        Change::ReleaseBuckets { buckets, frees_unused } => {
            let buckets = buckets.iter().copied().map(u32::from).collect();
            Kind::ReleaseBuckets(proto::ReleaseBuckets { buckets, frees_unused: *frees_unused })
        }
        Change::WindowKeys(keys) => {
            Kind::WindowKeys(proto::WindowKeys { keys: texts_to_wire(keys) })
        }
        Change::EmptySpans { socket, spans } => Kind::EmptySpans(proto::EmptySpans {
            socket: id_to_wire(socket.as_str()),
            spans: spans.iter().map(span_to_wire).collect(),
        }),
        Change::Login(login) => Kind::Login(proto::Login {
            socket: id_to_wire(login.socket.as_str()),
            claim: login.claim,
            user: login.user,
            login_claim: login.login.map_or(0, |it| it.claim),
            login: login.login.map_or(0, |it| it.hash),
            issued_ms: login.issued_ms,
            rights: login.rights.to_vec(),
            changes: login.changes.iter().map(change_to_wire).collect(),
        }),
        Change::Revoke(revoke) => Kind::Revoke(proto::Revoke {
            user: text_to_wire(&revoke.user),
            login: revoke.login.as_ref().map(|login| proto::RevokedLogin {
                claim: text_to_wire(&login.claim),
                hash: login.hash,
            }),
            before_ms: revoke.before_ms,
            keep_ms: revoke.keep_ms,
        }),
        Change::RevocationsExpired { keep_ms } => {
            Kind::RevocationsExpired(proto::RevocationsExpired { keep_ms: *keep_ms })
        }
        Change::ReconnectMatching { namespace, target, mode } => {
            let mode = match mode {
                ReconnectMode::RequireGiven => proto::ReconnectMode::RequireGiven,
                ReconnectMode::LeaveGivenRooms => proto::ReconnectMode::LeaveGivenRooms,
                ReconnectMode::NewSocket => proto::ReconnectMode::NewSocket,
            };
            Kind::ReconnectMatching(proto::ReconnectMatching {
                mode: mode.into(),
                namespace: text_to_wire(namespace),
                target: Some(target_to_wire(target)),
            })
        }
        Change::PresenceStep(step) => Kind::PresenceStep(step_to_wire(step)),
        Change::PresenceTold { end } => Kind::PresenceTold(proto::PresenceTold { end: *end }),
    };
    proto::Change { kind: Some(kind) }
}

pub(super) fn change_from_wire(change: proto::Change) -> Result<Change, WireError> {
    Ok(match change.kind.ok_or(WireError::Missing("change"))? {
        Kind::NodeUp(node) => Change::NodeUp(Box::new(NodeUp {
            boot: node.boot,
            name: text(node.name)?,
            address: text(node.address)?,
            version: text(node.version)?,
        })),
        Kind::NodeDraining(proto::NodeDraining {}) => Change::NodeDraining,
        Kind::NodeDown(down) => Change::NodeDown { node: down.node, incarnation: down.incarnation },
        Kind::SocketUp(up) => Change::SocketUp(socket_up_from_wire(up)?),
        Kind::SharedSocketUp(up) => Change::SharedSocketUp(socket_up_from_wire(up)?),
        Kind::SocketGone(gone) => {
            Change::SocketGone { socket: socket_id(&gone.socket)?, claim: gone.claim }
        }
        Kind::Join(join) => {
            Change::Join { socket: socket_id(&join.socket)?, rooms: texts(join.rooms)? }
        }
        Kind::Leave(leave) => {
            Change::Leave { socket: socket_id(&leave.socket)?, rooms: texts(leave.rooms)? }
        }
        Kind::JoinMatching(join) => Change::JoinMatching {
            namespace: text(join.namespace)?,
            target: Box::new(target(join.target)?),
            rooms: texts(join.rooms)?,
        },
        Kind::LeaveMatching(leave) => Change::LeaveMatching {
            namespace: text(leave.namespace)?,
            target: Box::new(target(leave.target)?),
            rooms: texts(leave.rooms)?,
        },
        Kind::DisconnectMatching(disconnect) => Change::DisconnectMatching {
            namespace: text(disconnect.namespace)?,
            target: Box::new(target(disconnect.target)?),
            close: disconnect.close,
        },
        Kind::SessionPut(put) => Change::SessionPut {
            session: session_id(&put.session)?,
            expected: put.expected,
            salt: put.salt,
            value: text(put.value)?,
        },
        Kind::SessionExpired(expired) => Change::SessionExpired {
            session: session_id(&expired.session)?,
            revision: expired.revision,
        },
        Kind::SessionTouch(touch) => {
            Change::SessionTouch { session: session_id(&touch.session)?, keep_ms: touch.keep_ms }
        }
        Kind::SessionDestroy(destroy) => {
            Change::SessionDestroy { session: session_id(&destroy.session)? }
        }
        Kind::Packet(packet) => Change::Packet(Box::new(Packet {
            namespace: text(packet.namespace)?,
            target: target(packet.target)?,
            payload: Payload { json: text(packet.json)?, attachments: packet.attachments },
            ack: packet.ack,
            uncompressed: packet.uncompressed,
        })),
        Kind::SocketDetached(detached) => {
            let data = detached.data.map(text).transpose()?;
            let socket = socket_id(&detached.socket)?;
            Change::SocketDetached { socket, claim: detached.claim, data }
        }
        Kind::SocketClaim(claim) => Change::SocketClaim(Box::new(SocketClaim {
            socket: socket_id(&claim.socket)?,
            pid: pid(&claim.pid)?,
            namespace: text(claim.namespace)?,
            offset: LogPosition { index: claim.offset_index, position: claim.offset_position },
            key: claim.key,
            renews: claim.renews,
        })),
        Kind::HearDeparted(proto::HearDeparted {}) => Change::HearDeparted,
        Kind::CopyData(write) => Change::CopyData(Box::new(copy_from_wire(write)?)),
        Kind::CallerUp(proto::CallerUp { process, link, agent, sent, holder }) => {
            let link = CallerLink { process, number: link };
            Change::CallerUp(Box::new(CallerUp { link, agent, sent, holder }))
        }
        Kind::Calls(proto::Calls { process, link, last, count }) => {
            Change::Calls(Calls { link: CallerLink { process, number: link }, last, count })
        }
        Kind::DepartedTold(told) => Change::DepartedTold { end: told.end },
        Kind::WindowExpired(expired) => {
            Change::WindowExpired { namespace: text(expired.namespace)? }
        }
        Kind::RaiseFeatureLevel(raise) => {
            let level = FeatureLevel::from_number(raise.level);
            if !level.is_known() {
                return Err(WireError::FeatureLevel(level));
            }
            Change::RaiseFeatureLevel { level }
        }
        Kind::DropEndedSockets(proto::DropEndedSockets { max_dropped }) => {
            Change::DropEndedSockets { max_dropped }
        }
        Kind::Sliced(call) => {
            let key = call.key.map(|key| key[..].try_into().map(CallKey)).transpose();
            let key = key.map_err(|_| WireError::Invalid("idempotency key"))?;
            let change = change_from_wire(*call.change.ok_or(WireError::Missing("change"))?)?;
            change.selection().ok_or(WireError::Invalid("sliced call"))?;
            change.in_slices(key)
        }
        Kind::NextSlice(proto::NextSlice { budget }) => Change::NextSlice { budget },
        Kind::Notice(notice) => Change::Notice(Box::new(notice_from_wire(notice)?)),
        Kind::Once(proto::Once { key, digest, count, max_keys }) => {
            let key = key[..].try_into().map_err(|_| WireError::Invalid("idempotency key"))?;
            Change::Once(Once { key, digest, count, max_keys })
        }
        Kind::SessionMerge(merge) => merge_from_wire(merge)?,
        Kind::Worker(worker) => worker_from_wire(worker)?,
        Kind::PlaceBucket(proto::PlaceBucket { bucket }) => {
            Change::PlaceBucket(bucket.try_into().map_err(|_| WireError::Invalid("bucket"))?)
        }
        Kind::ReleaseBuckets(proto::ReleaseBuckets { buckets, frees_unused }) => {
            let buckets: Result<_, _> = buckets.into_iter().map(u16::try_from).collect();
            let buckets = buckets.map_err(|_| WireError::Invalid("bucket"))?;
            Change::ReleaseBuckets { buckets, frees_unused }
        }
        Kind::Ticket(ticket) => {
            Change::Ticket(Box::new(Ticket::from_wire(ticket).ok_or(WireError::Invalid("ticket"))?))
        }
        Kind::WindowKeys(proto::WindowKeys { keys }) => Change::WindowKeys(texts(keys)?),
        Kind::EmptySpans(empty) => Change::EmptySpans {
            socket: socket_id(&empty.socket)?,
            spans: empty.spans.iter().map(span_from_wire).collect(),
        },
        Kind::Login(login) => Change::Login(Box::new(Login {
            socket: socket_id(&login.socket)?,
            claim: login.claim,
            user: login.user,
            login: TokenLogin::from_wire(login.login_claim, login.login),
            issued_ms: login.issued_ms,
            rights: login.rights.into(),
            changes: login.changes.into_iter().map(change_from_wire).collect::<Result<_, _>>()?,
        })),
        Kind::Revoke(proto::Revoke { user, login, before_ms, keep_ms }) => {
            let login = login.map(|proto::RevokedLogin { claim, hash }| {
                text(claim).map(|claim| RevokedLogin { claim, hash })
            });
            let login = login.transpose()?;
            Change::Revoke(Box::new(Revoke { user: text(user)?, login, before_ms, keep_ms }))
        }
        Kind::RevocationsExpired(proto::RevocationsExpired { keep_ms }) => {
            Change::RevocationsExpired { keep_ms }
        }
        Kind::ReconnectMatching(reconnect) => Change::ReconnectMatching {
            namespace: text(reconnect.namespace)?,
            target: Box::new(target(reconnect.target)?),
            mode: match proto::ReconnectMode::try_from(reconnect.mode) {
                Ok(proto::ReconnectMode::RequireGiven) => ReconnectMode::RequireGiven,
                Ok(proto::ReconnectMode::LeaveGivenRooms) => ReconnectMode::LeaveGivenRooms,
                Ok(proto::ReconnectMode::NewSocket) => ReconnectMode::NewSocket,
                Err(_) => return Err(WireError::Malformed),
            },
        },
        Kind::PresenceStep(step) => Change::PresenceStep(Box::new(step_from_wire(&step))),
        Kind::PresenceTold(proto::PresenceTold { end }) => Change::PresenceTold { end },
    })
}

fn span_to_wire(EmptySpan { after, through }: &EmptySpan) -> proto::EmptySpan {
    proto::EmptySpan {
        after_index: after.index,
        after_position: after.position,
        through_index: through.index,
        through_position: through.position,
    }
}

fn span_from_wire(span: &proto::EmptySpan) -> EmptySpan {
    EmptySpan {
        after: LogPosition { index: span.after_index, position: span.after_position },
        through: LogPosition { index: span.through_index, position: span.through_position },
    }
}

pub(crate) fn notice_to_wire(notice: &AddressedNotice) -> proto::Notice {
    let AddressedNotice { to, namespace, message } = notice;
    proto::Notice { to: *to, namespace: text_to_wire(namespace), message: message.clone() }
}

pub(crate) fn notice_from_wire(notice: proto::Notice) -> Result<AddressedNotice, WireError> {
    let proto::Notice { to, namespace, message } = notice;
    Ok(AddressedNotice { to, namespace: text(namespace)?, message })
}

fn merge_from_wire(merge: proto::SessionMerge) -> Result<Change, WireError> {
    let set = serde_json::from_slice(&merge.set).map_err(|_| WireError::Invalid("session"))?;
    let remove = texts::<Vec<_>>(merge.remove)?.into_iter().map(String::from).collect();
    Ok(Change::SessionMerge(Box::new(SessionMerge {
        namespace: text(merge.namespace)?,
        target: target(merge.target)?,
        edit: SessionEdit { set, remove },
        salt: merge.salt,
        max_bytes: merge.max_bytes,
        max_total_bytes: merge.max_total_bytes,
    })))
}

fn worker_from_wire(worker: proto::WorkerChange) -> Result<Change, WireError> {
    let step = match worker.step.ok_or(WireError::Missing("step"))? {
        Step::Up(up) => WorkerStep::Up {
            name: up.name,
            application: text(up.application)?,
            program: text(up.program)?,
            profile: Profile::unless_plain(
                text(up.channel)?,
                up.ignores_channel,
                !up.lacks_handlers,
            ),
            data: up
                .process
                .map(|process| Box::new(LoadedData { process, after_tenure: up.after_tenure })),
        },
        Step::Draining(proto::WorkerDraining {}) => WorkerStep::Draining,
        Step::Gone(proto::WorkerGone { may_return }) => WorkerStep::Gone { may_return },
    };
    Ok(Change::Worker { agent: worker.agent, step })
}

fn copy_to_wire(write: &CopyData) -> proto::CopyData {
    let (data, patch) = match &write.data {
        NewData::Whole(text) | NewData::Last(text) => (Some(text_to_wire(text)), None),
        NewData::Patch { base, patch } => {
            let piece = |PatchPiece(insert, start, len)| proto::PatchPiece { insert, start, len };
            let pieces = patch.0.iter().cloned().map(piece).collect();
            (None, Some(proto::DataPatch { base: *base, pieces }))
        }
        NewData::Dropped => (None, None),
    };
    let socket = id_to_wire(write.socket.as_str());
    let is_last = matches!(write.data, NewData::Last(_));
    proto::CopyData { socket, claim: write.claim, data, read_at: write.read_at, patch, is_last }
}

fn copy_from_wire(write: proto::CopyData) -> Result<CopyData, WireError> {
    let data = match write.patch {
        Some(proto::DataPatch { base, pieces }) => {
            let piece = |proto::PatchPiece { insert, start, len }| PatchPiece(insert, start, len);
            NewData::Patch { base, patch: TextPatch(pieces.into_iter().map(piece).collect()) }
        }
        None if write.is_last => NewData::Last(text(write.data.unwrap_or_default())?),
        None => write.data.map(text).transpose()?.into(),
    };
    let socket = socket_id(&write.socket)?;
    Ok(CopyData { socket, claim: write.claim, data, read_at: write.read_at })
}

fn socket_up_to_wire(up: &SocketUp) -> proto::SocketUp {
    proto::SocketUp {
        socket: id_to_wire(up.socket.as_str()),
        pid: id_to_wire(up.pid.as_str()),
        namespace: text_to_wire(&up.namespace),
        session: id_to_wire(up.session.as_str()),
        rooms: texts_to_wire(&up.rooms),
        keep_session_ms: up.keep_session_ms,
        parent: up.parent,
        recovery: up.recovery.map(|terms| proto::RecoveryTerms {
            max_age_ms: terms.max_age_ms,
            max_bytes: terms.max_bytes,
        }),
    }
}

fn socket_up_from_wire(up: proto::SocketUp) -> Result<Box<SocketUp>, WireError> {
    Ok(Box::new(SocketUp {
        parent: up.parent,
        socket: socket_id(&up.socket)?,
        pid: pid(&up.pid)?,
        namespace: text(up.namespace)?,
        session: session_id(&up.session)?,
        rooms: texts(up.rooms)?,
        keep_session_ms: up.keep_session_ms,
        recovery: up.recovery.map(|terms| RecoveryTerms {
            max_age_ms: terms.max_age_ms,
            max_bytes: terms.max_bytes,
        }),
    }))
}

fn socket_rooms_to_wire(socket: SocketId, rooms: &[ByteString]) -> proto::SocketRooms {
    proto::SocketRooms { socket: id_to_wire(socket.as_str()), rooms: texts_to_wire(rooms) }
}

fn target_rooms_to_wire(
    namespace: &ByteString,
    target: &Target,
    rooms: &[ByteString],
) -> proto::TargetRooms {
    proto::TargetRooms {
        namespace: text_to_wire(namespace),
        target: Some(target_to_wire(target)),
        rooms: texts_to_wire(rooms),
    }
}

pub(crate) fn target_to_wire(target: &Target) -> proto::Target {
    proto::Target {
        rooms: texts_to_wire(&target.rooms),
        except: texts_to_wire(&target.except),
        filter: target.filter.as_ref().map(filter_to_wire),
        exact_filter: target.filter.as_ref().is_some_and(SessionFilter::is_exact),
        user_twin: target.filter.as_ref().is_some_and(SessionFilter::has_user_twin),
    }
}

fn filter_to_wire(filter: &SessionFilter) -> Bytes {
    let object = filter.pairs().iter().cloned().collect::<serde_json::Map<_, _>>();
    serde_json::to_vec(&object).expect("scalars under text keys are JSON").into()
}

pub(crate) fn target(target: Option<proto::Target>) -> Result<Target, WireError> {
    let target = target.ok_or(WireError::Missing("target"))?;
    Ok(Target {
        rooms: texts(target.rooms)?,
        except: texts(target.except)?,
        filter: target
            .filter
            .as_deref()
            .map(filter)
            .transpose()?
            .map(|it| it.exact(target.exact_filter).with_user_twin(target.user_twin)),
    })
}

fn filter(json: &[u8]) -> Result<SessionFilter, WireError> {
    let value = serde_json::from_slice::<serde_json::Value>(json)
        .map_err(|_| WireError::Invalid("filter"))?;
    SessionFilter::try_from(value).map_err(|_| WireError::Invalid("filter"))
}

fn text_to_wire(text: &ByteString) -> Bytes {
    text.as_bytes().clone()
}

fn texts_to_wire(texts: &[ByteString]) -> Vec<Bytes> {
    texts.iter().map(text_to_wire).collect()
}

fn id_to_wire(id: &str) -> Bytes {
    Bytes::copy_from_slice(id.as_bytes())
}

pub(super) fn text(bytes: Bytes) -> Result<ByteString, WireError> {
    ByteString::try_from(bytes).map_err(|_| WireError::Invalid("text"))
}

fn texts<T: FromIterator<ByteString>>(all: Vec<Bytes>) -> Result<T, WireError> {
    all.into_iter().map(text).collect()
}

fn ascii(bytes: &[u8]) -> Result<&str, WireError> {
    std::str::from_utf8(bytes).map_err(|_| WireError::Invalid("id"))
}

pub(super) fn socket_id(bytes: &[u8]) -> Result<SocketId, WireError> {
    ascii(bytes)?.parse().map_err(|_| WireError::Invalid("socket id"))
}

fn pid(bytes: &[u8]) -> Result<Pid, WireError> {
    ascii(bytes)?.parse().map_err(|_| WireError::Invalid("pid"))
}

fn session_id(bytes: &[u8]) -> Result<SessionId, WireError> {
    ascii(bytes)?.parse().map_err(|_| WireError::Invalid("session id"))
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeSet;

    use serde_json::json;
    use smallvec::SmallVec;

    use super::*;

    pub(in crate::raft::network::wire) fn every_change() -> Vec<Change> {
        let socket = SocketId::random();
        let session = SessionId::random();
        let rooms = SmallVec::from([ByteString::from("a"), ByteString::from("ü")]);
        let target = Target {
            rooms: SmallVec::from([ByteString::from("a")]),
            except: SmallVec::from([ByteString::from("b")]),
            filter: Some(
                SessionFilter::try_from(json!({"user": 1, "a": null}))
                    .unwrap()
                    .exact(true)
                    .with_user_twin(true),
            ),
        };
        let namespace = ByteString::from("/");
        let set = json!({"z": [1.5], "a": "ü"}).as_object().unwrap().clone();
        let worker = |step| Change::Worker { agent: u64::MAX, step };
        vec![
            Change::Notice(Box::new(AddressedNotice {
                to: 1 << 47,
                namespace: namespace.clone(),
                message: Bytes::from_static(&[0, 255]),
            })),
            Change::Once(Once { key: [7; 16], digest: u64::MAX, count: 3, max_keys: Some(9) }),
            Change::SessionMerge(Box::new(SessionMerge {
                namespace: namespace.clone(),
                target: target.clone(),
                edit: SessionEdit { set, remove: vec!["b".to_owned()] },
                salt: 5,
                max_bytes: 64,
                max_total_bytes: u64::MAX,
            })),
            worker(WorkerStep::Up {
                name: u64::MAX,
                application: "chat".into(),
                program: "app.js".into(),
                profile: Profile::unless_plain("staff".into(), true, false),
                data: Some(Box::new(LoadedData { process: u64::MAX, after_tenure: u64::MAX })),
            }),
            worker(WorkerStep::Draining),
            worker(WorkerStep::Gone { may_return: true }),
            Change::PlaceBucket(u16::MAX),
            Change::ReleaseBuckets { buckets: [u16::MAX; 100].into(), frees_unused: true },
            Change::Login(Box::new(Login {
                socket,
                claim: u64::MAX,
                user: u64::MAX,
                login: Some(TokenLogin { claim: u64::MAX, hash: u64::MAX - 1 }),
                issued_ms: u64::MAX,
                rights: [u64::MAX; 40].into(),
                changes: vec![Change::Leave { socket, rooms: rooms.clone() }],
            })),
            Change::Revoke(Box::new(Revoke {
                user: "ü".into(),
                login: Some(RevokedLogin { claim: "sid".into(), hash: u64::MAX }),
                before_ms: u64::MAX,
                keep_ms: u64::MAX - 1,
            })),
            Change::RevocationsExpired { keep_ms: Some(u64::MAX) },
            Change::PresenceStep(Box::new(crate::state::PresenceStep {
                expected: u64::MAX,
                version: 1,
                audience: 2,
                set: vec![(crate::state::RoomKey::new("/", "a").member("ü"), "{}".into())],
                remove: vec![(crate::state::RoomKey::new("/ü", "b").member("7"), u64::MAX)],
                counts: vec![crate::state::RoomKey::new("/", "c")],
                absences: vec![(crate::state::RoomKey::new("/", "d").member("8"), 3)],
                url: 4,
                seen_ms: u64::MAX,
            })),
            Change::PresenceTold { end: u64::MAX },
            Change::ReconnectMatching {
                namespace: namespace.clone(),
                target: target.clone().into(),
                mode: ReconnectMode::RequireGiven,
            },
            Change::ReconnectMatching {
                namespace: namespace.clone(),
                target: target.clone().into(),
                mode: ReconnectMode::LeaveGivenRooms,
            },
            Change::ReconnectMatching {
                namespace: namespace.clone(),
                target: target.clone().into(),
                mode: ReconnectMode::NewSocket,
            },
            Change::WindowKeys(vec!["user".into(), "ü".into()]),
            Change::EmptySpans {
                socket,
                spans: [EmptySpan { after: LogPosition::END.before(), through: LogPosition::END };
                    9]
                    .into(),
            },
            Change::Ticket(Box::new(Ticket::for_rooms(&[&["a"], &["b", "ü"]]))),
            Change::NodeUp(Box::new(NodeUp {
                boot: 7,
                name: "n1".into(),
                address: "127.0.0.1:1".into(),
                version: "0.1.0".into(),
            })),
            Change::NodeDraining,
            Change::NodeDown { node: 1, incarnation: 2 },
            Change::SocketUp(Box::new(SocketUp {
                parent: 0,
                socket,
                pid: Pid::random(),
                namespace: namespace.clone(),
                session,
                keep_session_ms: 6,
                rooms: rooms.clone(),
                recovery: Some(RecoveryTerms { max_age_ms: 1, max_bytes: 2 }),
            })),
            Change::SharedSocketUp(Box::new(SocketUp {
                parent: u64::MAX,
                socket,
                pid: Pid::random(),
                namespace: namespace.clone(),
                session,
                keep_session_ms: 0,
                rooms: rooms.clone(),
                recovery: Some(RecoveryTerms { max_age_ms: 3, max_bytes: 4 }),
            })),
            Change::SocketGone { socket, claim: 0 },
            Change::Join { socket, rooms: rooms.clone() },
            Change::Leave { socket, rooms: rooms.clone() },
            Change::JoinMatching {
                namespace: namespace.clone(),
                target: target.clone().into(),
                rooms: rooms.clone(),
            },
            Change::LeaveMatching {
                namespace: namespace.clone(),
                target: target.clone().into(),
                rooms,
            },
            Change::DisconnectMatching {
                namespace: namespace.clone(),
                target: target.into(),
                close: true,
            },
            Change::SessionPut { session, expected: 3, salt: 6, value: "{}".into() },
            Change::SessionExpired { session, revision: 4 },
            Change::SessionTouch { session, keep_ms: 5 },
            Change::SessionDestroy { session },
            Change::Packet(Box::new(Packet {
                namespace,
                target: Target::default(),
                payload: Payload {
                    json: r#"["msg",{"_placeholder":true,"num":0}]"#.into(),
                    attachments: vec![Bytes::from_static(&[0, 255])],
                },
                ack: Some(0),
                uncompressed: true,
            })),
            Change::SocketDetached { socket, claim: u64::MAX, data: None },
            Change::SocketDetached { socket, claim: 0, data: Some(r#"{"a":"ü"}"#.into()) },
            Change::SocketClaim(Box::new(SocketClaim {
                socket,
                pid: Pid::random(),
                namespace: "/chat".into(),
                offset: LogPosition { index: 1 << 40, position: 3 },
                key: 5,
                renews: true,
            })),
            Change::WindowExpired { namespace: "/chat".into() },
            Change::HearDeparted,
            Change::DepartedTold { end: u64::MAX },
            Change::RaiseFeatureLevel { level: FeatureLevel::LATEST },
            Change::DropEndedSockets { max_dropped: 1 },
            Change::leave_matching("/".into(), Target::default(), ["deck".into()].into())
                .in_slices(Some(CallKey([7; 16]))),
            Change::NextSlice { budget: u32::MAX },
            Change::CopyData(Box::new(CopyData {
                socket: SocketId::from_bits([7; 15]),
                claim: u64::MAX,
                data: NewData::Whole("{}".into()),
                read_at: Some(u64::MAX),
            })),
            Change::CopyData(Box::new(CopyData {
                socket: SocketId::from_bits([7; 15]),
                claim: u64::MAX,
                data: NewData::Patch {
                    base: u64::MAX,
                    patch: TextPatch(vec![PatchPiece("ü".into(), u32::MAX, u32::MAX)]),
                },
                read_at: Some(u64::MAX),
            })),
            Change::CopyData(Box::new(CopyData {
                socket: SocketId::from_bits([7; 15]),
                claim: u64::MAX,
                data: NewData::Last("{}".into()),
                read_at: None,
            })),
            Change::CallerUp(Box::new(CallerUp {
                link: CallerLink { process: u64::MAX, number: u64::MAX },
                agent: u64::MAX,
                sent: u64::MAX,
                holder: Some(u64::MAX),
            })),
            Change::Calls(Calls {
                link: CallerLink { process: u64::MAX, number: u64::MAX },
                last: u64::MAX,
                count: u32::MAX,
            }),
        ]
    }

    #[test]
    fn every_change_has_an_example_of_each_kind() {
        let kinds: BTreeSet<usize> = every_change().iter().map(Change::kind).collect();
        assert_eq!(kinds, (0..Change::KINDS.len()).collect());
    }

    #[test]
    fn text_must_be_utf8_and_ids_must_be_ids() {
        let gone = Kind::SocketGone(proto::SocketGone {
            socket: Bytes::from_static(b"short"),
            ..proto::SocketGone::default()
        });
        let draining = Kind::Packet(proto::Packet {
            namespace: Bytes::from_static(&[0xff]),
            ..proto::Packet::default()
        });
        for (kind, error) in [(gone, "socket id"), (draining, "text")] {
            let change = proto::Change { kind: Some(kind) };
            assert_eq!(change_from_wire(change), Err(WireError::Invalid(error)));
        }
    }
}
