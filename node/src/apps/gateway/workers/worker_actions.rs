//! Carries out the emits, joins, leaves and disconnects of a worker, for clients of any node.

use std::sync::Arc;

use super::WorkerAgent;
use super::agent_sockets::UsedNamespace;
use super::pending_changes::{ActionTarget, OpenAsk, PendingStep, Ticket};
use crate::adapter::EmitFlags;
use crate::apps::gateway::protocol::{
    OWN_SLOT, Selection, SocketAction, SocketNumber, name_for_worker,
};
use crate::server::{Agreed, Operator};

/// How many emits with an ack may wait for their socket to connect. Further ones are dropped.
const MAX_DEFERRED: usize = 64;

impl WorkerAgent {
    pub(super) fn act_on_socket(&mut self, number: SocketNumber, mut action: SocketAction) {
        let socket = match self.sockets.get_mut(&number) {
            Some(socket) if socket.is_connected => socket,
            Some(socket) if socket.deferred.len() < MAX_DEFERRED => {
                return socket.deferred.push(action);
            }
            Some(_) => {
                self.warn(&format!(
                    "more than {MAX_DEFERRED} emits with an ack wait for their socket to connect"
                ));
                return self.skip(&action);
            }
            None => return self.skip(&action),
        };
        let (id, namespace) = (socket.id, socket.namespace.clone());
        if let SocketAction::Rooms { rooms, joins } = &mut action {
            // A socket always stays in the room of its own id.
            rooms.retain(|room| name_for_worker(room) != id.as_str());
            if rooms.is_empty() {
                return;
            }
            rooms.iter().for_each(|room| socket.rooms.handle_own_change(room, *joins));
        }
        let adapter = &namespace.adapter;
        match action {
            // The direct emits of this node see such a change at once, so they need not wait.
            SocketAction::Rooms { rooms, joins } if number.slot() == OWN_SLOT => {
                let receipt = if joins {
                    adapter.join(id, rooms.into())
                } else {
                    adapter.leave(id, rooms.into())
                };
                self.pending.last_room_change = self.track_action(receipt.into(), None);
            }
            action => self.act(
                Operator::for_socket(adapter.clone(), id),
                namespace,
                action,
                ActionTarget::Socket,
            ),
        }
    }

    /// Drops an action. If the worker waits for answers, tells it that none will come.
    pub(super) fn skip(&mut self, action: &SocketAction) {
        if let SocketAction::Emit { ask: ask @ 1.., .. } = action {
            self.queue_frame("answered", format_args!("{ask},false"));
        }
    }

    pub(super) fn act_on_selection(&mut self, selection: Selection, action: SocketAction) {
        let (operator, namespace) = self.select(selection);
        self.act(operator, namespace, action, ActionTarget::Selection);
    }

    pub(super) fn select(
        &self,
        Selection { namespace, rooms, except }: Selection,
    ) -> (Operator, Arc<UsedNamespace>) {
        let namespace = self.gateway.use_namespace(&namespace);
        (Operator::new(namespace.adapter.clone()).to(rooms).except(except), namespace)
    }

    fn act(
        &mut self,
        operator: Operator,
        namespace: Arc<UsedNamespace>,
        action: SocketAction,
        target: ActionTarget,
    ) {
        match action {
            SocketAction::Emit { event, flags, ask, timeout } => {
                if namespace.adapter.is_direct(flags) {
                    self.flush_replies();
                } else {
                    self.flush_replies_to_log();
                }
                let operator = with_flags(operator, flags);
                if ask == 0 {
                    self.track_action(operator.emit_payload(event), None);
                } else {
                    let (emit, answers) = operator.emit_payload_with_ack(event).into_parts();
                    self.track_action(
                        emit,
                        Some(Box::new(OpenAsk { ask, answers, timeout, namespace, target })),
                    );
                }
            }
            SocketAction::Rooms { rooms, joins } => {
                let change = if joins {
                    operator.sockets_join(rooms)
                } else {
                    operator.sockets_leave(rooms)
                };
                let ticket = self.track_action(change, None);
                (self.pending.last_room_change, self.pending.last_before_direct) = (ticket, ticket);
            }
            SocketAction::Disconnect { close } => {
                self.flush_replies_to_log();
                self.pending.last_before_direct =
                    self.track_action(operator.disconnect_sockets(close), None);
            }
        }
    }

    /// Sends the replies for other nodes, so that the next direct packet cannot overtake them.
    pub(super) fn flush_replies(&mut self) {
        for channel in self.channels.values_mut() {
            channel.flush(self.gateway.io.cluster(), &mut self.pending);
        }
    }

    /// Proposes the replies for other nodes, so that the next change cannot overtake them.
    fn flush_replies_to_log(&mut self) {
        for channel in self.channels.values_mut() {
            channel.flush_to_log(self.gateway.io.cluster(), &mut self.pending);
        }
    }

    fn track_action(&mut self, action: Agreed, ask: Option<Box<OpenAsk>>) -> Ticket {
        let is_pending = action.is_pending();
        let ticket =
            self.pending.push(Some(action), ask.map_or(PendingStep::Action, PendingStep::Ask));
        if is_pending {
            self.pending.last_action = ticket;
        }
        ticket
    }
}

fn with_flags(operator: Operator, flags: EmitFlags) -> Operator {
    let operator = operator.compress(!flags.uncompressed);
    if flags.volatile { operator.volatile() } else { operator }
}
