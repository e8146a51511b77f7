//! Carries out or skips the calls that a worker repeats on a new link.

use bytestring::ByteString;
use tracing::warn;

use super::worker_actions::{Actions, set_session};
use crate::gateway::agent::calls::pending_changes::ActionTarget;
use crate::gateway::agent::link::Link;
use crate::gateway::agent::routers::channels::Channels;
use crate::gateway::agent::warnings::{Refused, code};
use crate::gateway::protocol::{
    EarlierSocket, SocketAction, SocketNumber, WorkerCommand, WorkerReply, name_for_worker,
};
use crate::server::Operator;
use crate::state::{Change, CopyData, NewData};

/// No socket of a link has this number.
const NO_SOCKET: SocketNumber = SocketNumber(0);

impl Actions {
    /// The old link may have carried out a call that has no change in the log.
    pub(crate) fn repeat_call(
        &mut self,
        link: &mut Link,
        channels: &mut Channels,
        number: u64,
        command: WorkerCommand,
    ) {
        let is_outdated = number <= link.calls.outdated && !command.is_removal();
        match command {
            WorkerCommand::Selected(selection, mut action) => {
                if self.prepare(link, &selection.namespace, &mut action, is_outdated) {
                    self.act_on_selection(link, channels, selection, action);
                }
            }
            WorkerCommand::Earlier(socket, command) => match *command {
                WorkerCommand::Socket(_, mut action) => {
                    let is_repeated =
                        self.prepare(link, &socket.namespace, &mut action, is_outdated);
                    if is_repeated {
                        self.act_on_earlier(link, channels, &socket, action);
                    }
                }
                WorkerCommand::Reply(_, WorkerReply::Data(text)) if !is_outdated => {
                    copy_data(link, &socket, Some(text));
                }
                WorkerCommand::Reply(_, WorkerReply::DataUnsaved) => copy_data(link, &socket, None),
                _ => {}
            },
            _ => {
                let problem = "a repeated call must have a target, or [ns, id, claim] for a socket";
                link.warn(Refused::Frame, code::INVALID_FRAME, problem);
            }
        }
    }

    /// Returns whether to repeat the action. Its request has ended with the old link.
    fn prepare(
        &mut self,
        link: &mut Link,
        namespace: &str,
        action: &mut SocketAction,
        is_outdated: bool,
    ) -> bool {
        let is_repeated = match action {
            &mut SocketAction::Emit { flags, own_sockets, request, .. } => {
                let adapter = &link.gateway.use_namespace(namespace).adapter;
                // No client has stayed connected, and the emit may have skipped the log.
                let is_in_doubt = link.calls.follows_restart && adapter.recovery().is_none();
                !(adapter.is_direct(flags) || own_sockets || request != 0 || is_in_doubt)
            }
            SocketAction::Rooms { rooms, request, .. } => {
                *request = 0;
                !rooms.is_empty()
            }
            SocketAction::Disconnect { .. } | SocketAction::SetSession(_) => true,
        };
        if is_repeated && is_outdated && !std::mem::replace(&mut self.has_skipped_calls, true) {
            let problem = "the last emits, joins and session writes of the previous link are lost: \
                           the worker has lost its placement keys, or had no link for five minutes";
            warn!(worker = link.hello.name, "{problem}");
            link.warn(Refused::Frame, code::CALLS_LOST, problem);
        }
        is_repeated && !is_outdated
    }

    fn act_on_earlier(
        &mut self,
        link: &mut Link,
        channels: &mut Channels,
        socket: &EarlierSocket,
        mut action: SocketAction,
    ) {
        let namespace = link.gateway.use_namespace(&socket.namespace);
        let adapter = &namespace.adapter;
        let newest =
            link.cluster.raft().read_state(|it| it.newest_claim(adapter.name(), socket.id));
        let is_recovered = newest.is_some() && newest != socket.claim;
        if let SocketAction::Rooms { rooms, .. } = &mut action {
            rooms.retain(|it| name_for_worker(it) != socket.id.as_str());
            rooms.retain(|it| adapter.may_have_members(it));
        }
        match action {
            SocketAction::Rooms { joins: true, .. } | SocketAction::SetSession(_)
                if is_recovered => {}
            SocketAction::Rooms { ref rooms, .. } if rooms.is_empty() => {}
            SocketAction::SetSession(edit) => {
                set_session(link, channels, adapter.name(), NO_SOCKET, socket.id, *edit);
            }
            action => {
                let operator = Operator::for_socket(adapter.clone(), socket.id);
                let target = ActionTarget::Socket(NO_SOCKET);
                self.act(link, channels, operator, namespace, action, target);
            }
        }
    }
}

/// Applications keep the name of a room in `data`, so a repeated join needs its data. The state
/// ignores it after a newer claim.
fn copy_data(link: &Link, socket: &EarlierSocket, text: Option<ByteString>) {
    let Some(claim) = socket.claim else { return };
    let text = text.filter(|text| text.len() <= link.gateway.config.max_data_bytes);
    let data = text.map_or(NewData::Dropped, NewData::Last);
    let write = CopyData { socket: socket.id, claim, data, read_at: None };
    // Like the other writes of an agent: see `data_with_rooms.rs`.
    let _ = link.cluster.raft().proposals().enqueue_without_receipt(Change::CopyData(write.into()));
}
