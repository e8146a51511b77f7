//! Injects faults while calls run in slices, and while the ends of many sockets wait.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla::internals::gateway::set_step_size;
use flotilla::internals::random::{self, Sequence};
use flotilla::internals::state::State;

use super::application::{CALL_ROOM, Job, OVERTAKING};
use super::journal::Stage;
use super::subscribers::DATA_LAG_MS;
use super::{ClientKind, MACHINES, PATIENCE, Served, Setup, TICK, Trial, WORKERS, lock, simulate};
use crate::machine::{Machine, name};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Rooms,
    /// All connections end at once, during joins and leaves.
    MassEnd,
    Disconnect,
}

/// The caller is the node of the worker that makes the calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    KillCaller,
    KillLeader,
    CutOffCaller,
    CutOffLeader,
    DrainCaller,
    /// A node stays down or cut off until it needs a snapshot.
    Snapshot,
}

const FAULTS: [Fault; 7] = [
    Fault::None,
    Fault::KillCaller,
    Fault::KillLeader,
    Fault::CutOffCaller,
    Fault::CutOffLeader,
    Fault::DrainCaller,
    Fault::Snapshot,
];

/// Runs one seed, with a fault for each operation.
pub fn serve_subscribers(seed: u64) -> Served {
    let _seeded = random::seed_thread(seed);
    let mut draw = Sequence::new(seed);
    // Only the last size puts several sockets into a slice.
    set_step_size(Some([1, 1, 2, 3, 10][draw.below(5) as usize]));
    // The fixed seeds depend on the number of draws.
    draw.below(2);
    let setup = Arc::new(Setup {
        clients: ClientKind::Subscribers,
        is_seamless: draw.below(4) > 0,
        workers_move: draw.below(4) > 0,
        skips_middlewares: draw.below(2) == 0,
        ..Setup::default()
    });
    simulate(seed, draw, &setup, |trial| {
        trial.await_workers()?;
        trial.wait(600)?;
        trial.call_roll()?;
        setup.journal.enter(Stage::Faults);
        // Seven consecutive seeds have each pair. A snapshot takes long, so only `Rooms` gets it.
        let short_faults = &FAULTS[..FAULTS.len() - 1];
        let choose = |faults: &[Fault], shift| faults[(seed as usize + shift) % faults.len()];
        for (operation, fault) in [
            (Operation::Rooms, choose(&FAULTS, 0)),
            (Operation::MassEnd, choose(short_faults, 2)),
            (Operation::Disconnect, choose(short_faults, 4)),
        ] {
            let result = trial.run_operation(operation, fault);
            result.map_err(|error| format!("{fault:?} during {operation:?}: {error}"))?;
        }
        trial.let_clients_leave()?;
        trial.await_check(|state| check_attached(&setup, state))
    })
}

impl Trial<'_> {
    fn run_operation(&mut self, operation: Operation, fault: Fault) -> Result<(), String> {
        let setup = self.setup;
        if self.draw.below(2) == 0 {
            self.wait(DATA_LAG_MS)?;
        }
        let ids = setup.subscribers().all.each_ref().map(|client| client.id.clone());
        setup.subscribers().all.iter_mut().for_each(|client| client.events.clear());
        let worker = self.draw.below(WORKERS.len() as u64) as usize;
        let is_disconnect = operation == Operation::Disconnect;
        let all_call = fault == Fault::Snapshot || (!is_disconnect && self.draw.below(3) == 0);
        let mut jobs = [Some(if all_call { Job::ChangeRooms } else { Job::Emit }); WORKERS.len()];
        jobs[worker] = Some(if is_disconnect { Job::Disconnect } else { Job::ChangeRooms });
        *lock(&setup.jobs) = jobs;

        let leader = self.await_leader()?;
        let before = sliced_calls(&leader);
        self.wait_until("a call in slices", || sliced_calls(&leader) > before)?;
        let head_start_ms = self.draw.below(if is_disconnect { 60 } else { 600 });
        self.wait(head_start_ms)?;
        if operation == Operation::MassEnd {
            self.end_all_connections()?;
        }
        if leader.raft().is_some_and(|raft| has_running_call(&raft.view())) {
            setup.journal.cover(format!("{fault:?} during {operation:?}"));
        }
        let caller = setup.user_list().machines[worker];
        self.inject_during_call(fault, caller, leader.number)?;

        *lock(&setup.jobs) = Default::default();
        self.await_workers()?;
        self.await_asks()?;
        self.await_check(|state| check_attached(setup, state))?;
        setup.subscribers().all.iter_mut().for_each(|client| client.stays_offline = false);
        self.call_roll()?;
        self.await_check(|state| {
            check_attached(setup, state)?;
            if is_disconnect {
                return check_ended(&ids, state);
            }
            check_events(setup, &ids)?;
            check_rooms(state)
        })
    }

    /// Some clients stay offline, so that no recovery brings their ends forward.
    fn end_all_connections(&mut self) -> Result<(), String> {
        for client in &mut self.setup.subscribers().all {
            client.lose_connection();
            client.stays_offline = self.draw.below(3) == 0;
        }
        let ticks = 1 + self.draw.below(15);
        self.wait(ticks * TICK.as_millis() as u64)
    }

    fn inject_during_call(
        &mut self,
        fault: Fault,
        caller: usize,
        leader: usize,
    ) -> Result<(), String> {
        let victim = match fault {
            Fault::KillLeader | Fault::CutOffLeader => leader,
            Fault::Snapshot => self.draw.below(MACHINES as u64) as usize,
            _ => caller,
        };
        let has_other_caller = self.setup.user_list().machines.iter().any(|it| *it != caller);
        match fault {
            Fault::None => self.wait(300),
            Fault::DrainCaller => {
                self.setup.node_stops[victim].notify_one();
                self.restart(victim)
            }
            Fault::CutOffCaller | Fault::CutOffLeader => self.isolate(victim, fault),
            Fault::Snapshot if has_other_caller && self.draw.below(2) == 0 => {
                self.isolate(caller, fault)
            }
            Fault::KillCaller | Fault::KillLeader | Fault::Snapshot => {
                self.crash_node(victim);
                self.setup
                    .subscribers()
                    .handle_crash(victim, self.sim.elapsed().as_millis() as u64);
                self.await_fault_end(fault)?;
                self.sim.bounce(name(victim));
                Ok(())
            }
        }
    }

    fn isolate(&mut self, machine: usize, fault: Fault) -> Result<(), String> {
        let others = || (0..MACHINES).filter(|other| *other != machine).map(name);
        let now_ms = self.sim.elapsed().as_millis() as u64;
        if self.draw.below(2) == 0 {
            // The clients notice the silence, and recover at other nodes.
            self.setup.subscribers().handle_crash(machine, now_ms);
        } else {
            self.setup.subscribers().excuse_data_at(machine, now_ms);
        }
        self.setup.user_list().cut_off = Some(machine);
        others().for_each(|other| self.sim.hold(name(machine), other));
        self.await_fault_end(fault)?;
        others().for_each(|other| self.sim.release(name(machine), other));
        // The node may yet learn that it was declared dead.
        self.wait(1000)?;
        self.setup.user_list().cut_off = None;
        Ok(())
    }

    fn await_fault_end(&mut self, fault: Fault) -> Result<(), String> {
        if fault == Fault::Snapshot { self.await_purge() } else { self.wait_for_outage() }
    }

    fn await_leader(&mut self) -> Result<Arc<Machine>, String> {
        let mut machines = self.machines.to_vec();
        machines.retain(|machine| self.setup.user_list().cut_off != Some(machine.number));
        let leads = |it: &&Arc<Machine>| it.raft().is_some_and(|raft| raft.stats().is_leader);
        self.wait_until("a leader", || machines.iter().any(|machine| leads(&machine)))?;
        Ok(machines.iter().find(leads).expect("no time has passed").clone())
    }

    /// After two further snapshots, the leader's log lacks the present entries.
    fn await_purge(&mut self) -> Result<(), String> {
        let raft = self.await_leader()?.raft().expect("the leader runs");
        let mut index = raft.stats().last_log_index;
        // The log stands still if no worker reaches it.
        let deadline = self.sim.elapsed() + PATIENCE;
        let mut snapshots = 0;
        while snapshots < 2 && self.sim.elapsed() < deadline {
            self.wait(100)?;
            snapshots += usize::from(raft.stats().snapshot_index > index);
            index = index.max(raft.stats().snapshot_index);
        }
        if snapshots == 2 && has_running_call(&raft.view()) {
            self.setup.journal.cover("purge during a call".to_owned());
        }
        self.wait(400)
    }

    fn call_roll(&mut self) -> Result<(), String> {
        let setup = self.setup;
        setup.subscribers().roll_call += 1;
        self.wait_until("the acks of all subscribers", || {
            let subscribers = setup.subscribers();
            subscribers.all.iter().all(|it| it.is_connected && it.answered == subscribers.roll_call)
        })
    }

    /// Waits until all nodes have the same state, which has no running call and passes `check`.
    fn await_check(&mut self, check: impl Fn(&State) -> Result<(), String>) -> Result<(), String> {
        let machines = self.machines.clone();
        let result = || {
            let ready = machines.iter().map(|it| Some(it.raft().filter(|_| it.is_ready())?.view()));
            let states: Vec<_> = ready.collect::<Option<_>>().ok_or("a node is not ready")?;
            check(&states[0])?;
            if BTreeSet::from_iter(states.iter().map(|state| state.digest())).len() > 1 {
                return Err("the digests differ".to_owned());
            }
            if has_running_call(&states[0]) { Err("a call still runs".to_owned()) } else { Ok(()) }
        };
        self.wait_until("a check", || result().is_ok())
            .map_err(|error| format!("{error}: {}", result().err().unwrap_or_default()))
    }
}

fn sliced_calls(machine: &Machine) -> Option<u64> {
    let state = machine.raft()?.view();
    state.applied_changes().find_map(|(kind, count)| (kind == "sliced").then_some(count))
}

fn has_running_call(state: &State) -> bool {
    state.dump()["running_calls"] != 0
}

/// Exactly the sockets of the connected clients have an owner.
fn check_attached(setup: &Setup, state: &State) -> Result<(), String> {
    let attached = state.sockets().filter(|socket| !socket.is_detached());
    let attached = BTreeSet::from_iter(attached.map(|socket| socket.id().as_str().to_owned()));
    let clients = &setup.subscribers().all;
    let connected = clients.iter().filter(|it| it.is_connected).map(|it| it.id.clone()).collect();
    let wrong = attached.symmetric_difference(&connected).next();
    wrong.map_or(Ok(()), |id| Err(format!("the state and the clients disagree about {id}")))
}

fn check_ended(ids: &[String], state: &State) -> Result<(), String> {
    let left = ids.iter().find(|id| state.sockets().any(|it| it.id().as_str() == *id));
    left.map_or(Ok(()), |id| Err(format!("the disconnect has missed {id}")))
}

/// Each emit and each call is for all clients, so all must get the same events.
fn check_events(setup: &Setup, ids: &[String]) -> Result<(), String> {
    let clients = &setup.subscribers().all;
    for (client, id) in clients.iter().zip(ids) {
        if client.id != *id {
            return Err(format!("{id} was not recovered"));
        }
        if let Some(event) = client.events.iter().find(|event| event.starts_with(OVERTAKING)) {
            return Err(format!("{id} got the event \"{event}\""));
        }
        if client.events != clients[0].events {
            return Err(format!("{id} got {:?}, another {:?}", client.events, clients[0].events));
        }
    }
    Ok(())
}

/// A call has changed all sockets, or it has not begun.
fn check_rooms(state: &State) -> Result<(), String> {
    let mut sizes = BTreeMap::<_, usize>::new();
    for room in state.sockets().flat_map(|socket| socket.rooms()) {
        *sizes.entry(room).or_default() += 1;
    }
    sizes.retain(|room, size| room.starts_with(CALL_ROOM) && *size != state.sockets().count());
    if sizes.is_empty() { Ok(()) } else { Err(format!("calls have stopped halfway: {sizes:?}")) }
}
