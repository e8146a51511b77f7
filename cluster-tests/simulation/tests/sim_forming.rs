//! Short simulations: a cluster forms, survives rolling restarts and sick machines, and serves workers.
//!
//! `FLOTILLA_SIM_SEED=7 make sim-test` replays one seed.

#![allow(clippy::print_stderr, reason = "a seed that fails must be known")]

use std::env;
use std::ops::RangeInclusive;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use clap::ValueEnum as _;
use serde::de::DeserializeOwned;
use simulation::{
    Ailment, EXCUSED_END, FIREWALL_SEEDS, Formed, Lag, Lagged, Restarted, Served, UserFault,
    Violation,
};

/// Each takes a fifth of a second.
const SEEDS: RangeInclusive<u64> = 1..=80;

fn seeds() -> RangeInclusive<u64> {
    let Some(seed) = env::var_os("FLOTILLA_SIM_SEED") else { return SEEDS };
    let seed = seed.to_str().and_then(|text| text.parse().ok());
    let seed = seed.expect("FLOTILLA_SIM_SEED is a number");
    seed..=seed
}

/// The first `short` seeds, or the first `long` ones with `LONG=1`.
fn first_seeds(short: usize, long: usize) -> impl Iterator<Item = u64> {
    seeds().take(if is_long() { long } else { short })
}

fn is_long() -> bool {
    env::var_os("LONG").is_some_and(|it| it == "1")
}

fn form(seed: u64, options: &[&str]) -> Formed {
    simulate("--forming", seed, options)
}

/// `make sim-test` names an optimised program.
fn program() -> Command {
    let path = env::var_os("FLOTILLA_SIMULATE");
    Command::new(path.unwrap_or_else(|| env!("CARGO_BIN_EXE_simulate").into()))
}

/// Runs one simulation, in a process of its own.
fn simulate<T: DeserializeOwned>(kind: &str, seed: u64, options: &[&str]) -> T {
    let output = program()
        .args([kind, "--seed", &seed.to_string()])
        .args(options)
        .stderr(Stdio::inherit())
        .output()
        .expect("the simulation starts");
    assert!(output.status.success(), "seed {seed} ended with {}", output.status);
    serde_json::from_slice(&output.stdout).expect("its report is JSON")
}

/// As many beside each other as there are cores.
fn form_all(seeds: RangeInclusive<u64>) -> Vec<Formed> {
    let next = AtomicU64::new(*seeds.start());
    let work = || {
        let numbers = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let numbers = numbers.take_while(|seed| seeds.contains(seed));
        numbers.map(|seed| form(seed, &[])).collect::<Vec<_>>()
    };
    let threads = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("it does not panic")).collect()
    })
}

#[test]
fn machines_form_one_cluster_whatever_happens() {
    let all = form_all(seeds());
    for Formed { seed, violations, .. } in &all {
        for violation in violations {
            eprintln!("seed {seed}: {violation}");
        }
    }
    let broken: Vec<_> = all.iter().filter(|formed| !formed.violations.is_empty()).collect();
    let broken: Vec<_> = broken.into_iter().map(|formed| formed.seed).collect();
    assert!(broken.is_empty(), "replay with FLOTILLA_SIM_SEED={broken:?}");
    let longest_ms = all.iter().map(|formed| formed.ms).max();
    let deaths: usize = all.iter().map(|formed| formed.deaths).sum();
    let deaths_of_pledged: usize = all.iter().map(|formed| formed.deaths_of_pledged).sum();
    let latecomers = all.iter().filter(|formed| formed.has_latecomer).count();
    eprintln!(
        "formed after {longest_ms:?} ms at most, beside {deaths} deaths, {deaths_of_pledged} of \
         pledged machines; a fourth one joined {latecomers} times"
    );
    if all.len() == 1 {
        return;
    }
    // A series in which something never happened shows nothing about it.
    assert!(deaths > 30 && deaths_of_pledged > 5, "hardly anybody died while a cluster formed");
    assert!(latecomers > 5, "hardly ever one machine was left over");
}

#[test]
fn cluster_survives_restarts_at_the_pace_of_readiness() {
    let (mut drains, mut kills, mut lost_disks) = (0, 0, 0);
    for seed in seeds().take(40) {
        let restarted: Restarted = simulate("--restarts", seed, &[]);
        assert_eq!(restarted.failure, None, "replay with FLOTILLA_SIM_SEED={seed}");
        drains += restarted.drains;
        kills += restarted.kills;
        lost_disks += restarted.lost_disks;
    }
    let is_varied = drains > 40 && kills > 40 && lost_disks > 80;
    assert!(is_varied || seeds() != SEEDS, "{drains} drains, {kills} kills, {lost_disks} disks");
}

#[test]
fn node_lets_its_clients_go_only_if_the_others_do_better() {
    for ailment in Ailment::value_variants() {
        let kind = format!("--sick={}", ailment.to_possible_value().unwrap().get_name());
        // Half of these seeds have each set of directions, or each size of a cluster.
        let count = if *ailment == Ailment::Firewall { FIREWALL_SEEDS as usize } else { 6 };
        for seed in first_seeds(count / 2, count) {
            let result: Result<(), String> = simulate(&kind, seed, &[]);
            assert_eq!(result, Ok(()), "{kind}: replay with FLOTILLA_SIM_SEED={seed}");
        }
    }
}

#[test]
fn slow_node_delays_only_itself_and_keeps_the_order_of_direct_packets() {
    for (lag, seed) in Lag::value_variants().iter().zip(seeds().cycle()) {
        let kind = format!("--lag={}", lag.to_possible_value().unwrap().get_name());
        let replay = format!("{kind}: replay with FLOTILLA_SIM_SEED={seed}");
        let result: Result<Lagged, String> = simulate(&kind, seed, &[]);
        let Lagged { sent, received, delays_ms, blamed } = result.expect(&replay);
        assert!(sent > 0 && received.iter().copied().eq(1..=sent), "{replay}: {received:?}");
        // These are simulated times. Only the change that finds the slow node waits at all.
        let delayed = delays_ms.iter().filter(|ms| **ms > 50).count();
        assert!(delays_ms.len() > 100 && delayed <= 1, "{replay}: {delays_ms:?}");
        let is_only_far = matches!(lag, Lag::FarReceiver | Lag::FarSender);
        assert!(blamed.iter().eq((!is_only_far).then_some("n2")), "{replay}: {blamed:?}");
    }
}

/// The kinds of frames in the first table below a heading of the protocol's reference.
fn documented_kinds(heading: &str) -> Vec<&'static str> {
    let reference = include_str!("../../../workers/PROTOCOL.md");
    let lines = reference.lines().skip_while(|line| *line != heading);
    let is_row = |line: &&str| line.starts_with('|');
    let rows = lines.skip_while(|line| !is_row(line)).take_while(is_row);
    let first_cells = rows.filter_map(|row| row.split(" | ").next());
    let frames = first_cells.flat_map(|cell| cell.split("`[\"").skip(1));
    let kinds: Vec<_> = frames.filter_map(|frame| frame.split('"').next()).collect();
    assert!(kinds.len() > 20, "{heading} has only {kinds:?}");
    kinds
}

/// Frames of the node that need a transport, tokens, a broken rule, or thousands of sockets or rooms.
const NOT_SIMULATED: [&str; 5] = ["upgraded", "presence", "error", "rooms", "sockets_part"];

#[test]
fn workers_keep_their_promises_with_every_kind_of_frame() {
    let (mut acks, mut lost_links) = (0, 0);
    let mut unsent = documented_kinds("### From the worker");
    let mut unreceived = documented_kinds("### From the node");
    unreceived.retain(|kind| !NOT_SIMULATED.contains(kind));
    for seed in seeds() {
        let served: Served = simulate("--workers", seed, &[]);
        assert!(served.violations.is_empty(), "replay with FLOTILLA_SIM_SEED={seed}: {served:#?}");
        acks += served.acks;
        lost_links += served.received["welcome"].saturating_sub(2 + served.received["released"]);
        unsent.retain(|kind| !served.sent.contains_key(*kind));
        unreceived.retain(|kind| !served.received.contains_key(*kind));
        // The first eight seeds have each choice of the set-up.
        let is_covered = seed >= 8 && unsent.is_empty() && unreceived.is_empty();
        if is_covered && acks > 10_000 && lost_links > 2 && !is_long() {
            return;
        }
    }
    if seeds() == SEEDS {
        assert!(unsent.is_empty(), "no worker has sent {unsent:?}");
        assert!(unreceived.is_empty(), "no worker has received {unreceived:?}");
        assert!(acks > 10_000 && lost_links > 2, "{acks} acks, {lost_links} lost links");
    }
}

/// Searches for a seed in which the planted `bug` shows, and so proves that its case has occurred.
/// Without the bug, that seed runs the same way up to the case, and must break no promise.
fn assert_case_is_handled(
    mut seeds: impl Iterator<Item = u64>,
    arguments: &[&str],
    bug: &str,
    symptom: &str,
) {
    let (kind, options) = (arguments[0], &arguments[1..]);
    let run = |seed, planted: &[&str]| {
        simulate::<Served>(kind, seed, &[options, planted].concat()).violations
    };
    let shows = |seed: &u64| run(*seed, &["--gateway-bug", bug]).concat().contains(symptom);
    let seed = seeds.find(shows).unwrap_or_else(|| panic!("the case of {bug} has not occurred"));
    let violations = run(seed, &[]);
    assert!(violations.is_empty(), "{kind} --seed {seed} {options:?}: {violations:#?}");
}

#[test]
fn node_that_dies_during_a_move_repeats_no_event() {
    assert_case_is_handled(SEEDS, &["--workers", "--cut-move"], "move-repeats-events", "twice");
}

#[test]
fn bugs_in_draining_moving_refusing_and_repeating_are_found() {
    for (bug, symptom) in [
        ("drain-skips-other-nodes", "when Drained"),
        ("move-forgets-asks", "the end of an ask"),
        ("refused-socket-stays", "waited in vain for the end of"),
        ("calls-settle-early", "missed the ticks"),
        ("calls-repeat-twice", "twice or out of order"),
        ("connect-precedes-joins", "connected before its join"),
        ("barrier-skips-commit", "the old members of"),
        ("replies-skip-their-wait", "overtook an emit"),
        ("replies-repeat-twice", "of series"),
    ] {
        let is_found = seeds().any(|seed| {
            let served: Served = simulate("--workers", seed, &["--gateway-bug", bug]);
            served.violations.iter().any(|violation| violation.contains(symptom))
        });
        assert!(is_found || seeds() != SEEDS, "{bug} was not found");
    }
}

#[test]
fn list_of_users_stays_right_and_a_broken_worker_stops_nobody() {
    // Each kind of fault comes first with each handover.
    for seed in first_seeds(2 * UserFault::drawn().len(), usize::MAX) {
        let violations = simulate::<Served>("--users", seed, &[]).violations;
        assert!(violations.is_empty(), "replay with FLOTILLA_SIM_SEED={seed}: {violations:#?}");
    }
}

#[test]
fn users_stay_connected_through_the_leases_of_crashed_workers() {
    // Every tenth seed has placement and `seamless`.
    let seeds = SEEDS.map(|seed| 10 * seed);
    let arguments = ["--users", "--user-fault", "crash-in-a-row"];
    assert_case_is_handled(seeds, &arguments, "waits-for-workers-add-up", "was closed");
}

#[test]
fn recoveries_wait_for_old_sockets_that_the_asked_side_does_not_see() {
    for (fault, bug) in [
        ("cut-off-worker", "agent-denies-own-node"),
        ("cut-off-during-move", "agent-denies-after-move"),
        ("refuse-worker", "router-denies-untold-close"),
    ] {
        assert_case_is_handled(SEEDS, &["--users", "--user-fault", fault], bug, "its recovery");
    }
}

/// If this case no longer occurs, remove the excuse, and the limit in `docs/concepts/worker-failures.md`.
#[test]
fn only_a_refused_leader_lets_an_end_follow_its_recovery() {
    // The odd seeds have the handover `reconnect`.
    let has_occurred = (1..200).step_by(2).any(|seed| {
        let Served { coverage, violations, .. } =
            simulate("--users", seed, &["--user-fault", "refuse-worker"]);
        assert!(violations.is_empty(), "seed {seed}: {violations:#?}");
        coverage.contains_key(EXCUSED_END)
    });
    assert!(has_occurred, "no end came late");
}

#[test]
fn late_ends_and_unserved_users_are_found() {
    for (fault, bug, symptom) in [
        ("cut-connections", "connects-overtake-ends", "after its recovery"),
        ("kill-node", "connects-overtake-ends", "after the next socket of its user"),
        ("fail-logins", "failing-worker-is-chosen", "over its share"),
        ("hang-logins", "failing-worker-is-chosen", "over its share"),
        ("crash-last-worker", "lost-worker-keeps-clients", "stayed connected"),
    ] {
        let options = ["--user-fault", fault, "--gateway-bug", bug];
        let run = |seed| simulate::<Served>("--users", seed, &options).violations;
        let is_found = seeds().flat_map(run).any(|violation| violation.contains(symptom));
        assert!(is_found || seeds() != SEEDS, "{fault} shows nothing");
    }
}

#[test]
fn calls_in_slices_and_mass_ends_survive_faults() {
    let mut missing = vec![
        "KillCaller during",
        "KillLeader during",
        "CutOffCaller during",
        "CutOffLeader during",
        "DrainCaller during",
        "during Rooms",
        "during MassEnd",
        "during Disconnect",
        "purge during a call",
        "early return to the same node",
        "early return to another node",
    ];
    for seed in seeds() {
        let Served { coverage, violations, .. } = simulate("--slices", seed, &[]);
        assert!(violations.is_empty(), "replay with FLOTILLA_SIM_SEED={seed}: {violations:#?}");
        missing.retain(|part| !coverage.keys().any(|situation| situation.contains(part)));
        // The first seven seeds have each pair of an operation and a fault.
        if seed >= 7 && missing.is_empty() && !is_long() {
            return;
        }
    }
    assert!(missing.is_empty() || seeds() != SEEDS, "{missing:?} never came up");
}

/// With this seed, a worker gets a recovered socket that has ended before the verdict of its check.
#[test]
fn recovered_socket_that_ends_during_its_check_keeps_its_rooms() {
    let Served { violations, .. } = simulate("--slices", 773_019, &[]);
    assert!(violations.is_empty(), "{violations:#?}");
}

/// With this seed, a worker emits with an ack just after another node has restarted.
#[test]
fn emit_with_an_ack_waits_for_no_node_that_lacks_its_namespace() {
    let served: Served = simulate("--workers", 486_156, &[]);
    assert!(served.violations.is_empty(), "{served:#?}");
}

#[test]
fn seed_repeats_its_run_with_workers() {
    let run = || simulate::<Served>("--workers", *seeds().start(), &[]);
    assert_eq!(run(), run());
}

#[test]
fn seed_repeats_its_forming() {
    let seed = *seeds().start();
    let formed = form(seed, &[]);
    assert_eq!(formed, form(seed, &[]));
    assert_ne!(formed.cluster, form(seed + 1, &[]).cluster);
}

/// With this bug, a node compares its new pledge with an older answer of the founder. The founder
/// then seems to have given up, and the node withdraws its pledge although the cluster has
/// started.
#[test]
fn pledge_that_is_read_too_late_is_found() {
    for seed in seeds() {
        let formed = form(seed, &["--bug", "pledge-read-late"]);
        let shows = |v: &&Violation| matches!(v, Violation::Unavailable { .. });
        if let Some(violation) = formed.violations.iter().find(shows) {
            eprintln!("it is found by seed {seed}: {violation}");
            return;
        }
    }
    panic!("it was not found");
}
