//! The deterministic simulation: many seeds and no broken promise; and planted bugs, each of which
//! breaks one.
//!
//! `FLOTILLA_SIM_SEED=7 make sim-test` replays one seed. `FLOTILLA_SIMULATE` names an optimised
//! build of `simulate`, which takes a twenty-fifth of the time.

#![allow(clippy::print_stderr, reason = "a seed that fails must be known")]

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::ops::RangeInclusive;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use simulation::{Answers, Coverage, FaultKind, Report, Returns, Violation};

/// Without `LONG=1`, a test runs only as many of these as it needs.
const SEEDS: RangeInclusive<u64> = 1..=32;

/// Built with the tests, its assertions included.
const PLAIN: &str = env!("CARGO_BIN_EXE_simulate");

fn optimised() -> Option<OsString> {
    env::var_os("FLOTILLA_SIMULATE")
}

fn seeds() -> RangeInclusive<u64> {
    let Some(seed) = env::var_os("FLOTILLA_SIM_SEED") else {
        return SEEDS;
    };
    let seed = seed.to_str().and_then(|text| text.parse().ok());
    let seed = seed.expect("FLOTILLA_SIM_SEED is a number");
    seed..=seed
}

/// The first `short` seeds, or the first `long` ones with `LONG=1`.
fn first_seeds(short: u64, long: u64) -> RangeInclusive<u64> {
    let count = if env::var_os("LONG").is_some_and(|it| it == "1") { long } else { short };
    let (first, last) = seeds().into_inner();
    first..=last.min(first + count - 1)
}

fn run(seed: u64, options: &[&str]) -> Report {
    run_by(&mut Command::new(optimised().unwrap_or_else(|| PLAIN.into())), seed, options)
}

/// Runs a simulation to its end, in a process of its own.
fn run_by(program: &mut Command, seed: u64, options: &[&str]) -> Report {
    let output = program
        .args(["--seed", &seed.to_string()])
        .args(options)
        .stderr(Stdio::inherit())
        .output()
        .expect("the simulation starts");
    assert!(output.status.success(), "seed {seed} ended with {}", output.status);
    let report: Report = serde_json::from_slice(&output.stdout).expect("a report is JSON");
    let Report { events, hash, violations, .. } = &report;
    let broken = violations.len();
    eprintln!("seed {seed}: {events} events, hash {hash:016x}, {broken} broken promises");
    report
}

/// As many beside each other as there are cores.
fn run_all(seeds: RangeInclusive<u64>, options: &[&str]) -> Vec<Report> {
    let next = AtomicU64::new(*seeds.start());
    let work = || {
        let mut reports = Vec::new();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if !seeds.contains(&seed) {
                return reports;
            }
            reports.push(run(seed, options));
        }
    };
    let threads = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("it does not panic")).collect()
    })
}

/// Names what has happened too rarely in these runs. They show nothing about it.
fn gap_in(reports: &[Report]) -> Option<String> {
    let mut coverage = Coverage::default();
    let mut answers = Answers::default();
    let mut returns = Returns::default();
    for report in reports {
        coverage.add(&report.coverage);
        answers.add(&report.answers);
        returns.add(&report.returns);
    }
    eprintln!("{coverage:?}, emits: {answers:?}, returns: {returns:?}");
    if let Some(kind) = FaultKind::ALL.iter().find(|kind| !coverage.faults.contains_key(kind)) {
        return Some(format!("{kind:?} never came up"));
    }
    let Answers { agreed, refused, unknown } = answers;
    let Returns { recovered, replayed, wasted, .. } = returns;
    let demands = [
        (coverage.states_compared > 10_000, "only few states were compared"),
        (coverage.writes_lost > 0, "no crash came between a write and its sync"),
        (coverage.delayed_syncs_lost > 0, "no spare follower crashed while it delayed a sync"),
        (coverage.fences_checked > 0, "no node was without its peers for a lease"),
        (coverage.deaths_checked > 0, "no dead node's sockets were looked for"),
        (coverage.tickets > 1_000 && coverage.parcels_hit > 3, "hardly any parcel was made"),
        (agreed > 10_000 && refused > 100 && unknown > 0, "an answer was never given"),
        (recovered > 500 && replayed > 500, "only few came back, or missed anything"),
        (returns.refused > 10, "hardly anybody was away for too long"),
        (wasted > 100, "lost connections were noticed too soon"),
    ];
    demands.iter().find(|(is_met, _)| !is_met).map(|(_, gap)| (*gap).to_owned())
}

fn assert_promises_hold(reports: &[Report]) {
    for Report { seed, violations, .. } in reports {
        let shown: Vec<_> = violations.iter().take(20).map(Violation::to_string).collect();
        assert!(shown.is_empty(), "replay with FLOTILLA_SIM_SEED={seed}: {shown:#?}");
    }
}

#[test]
fn single_task_and_leader_are_alone_through_partitions() {
    let report = run(1_000_002, &["--only", "isolate-leader"]);
    assert!(report.coverage.task_moves > 0, "the task never moved");
    assert_promises_hold(&[report]);
}

#[test]
fn promises_hold_whatever_happens() {
    // Eight seeds have each size of a cluster, and each setting of parcels.
    let mut reports = run_all(first_seeds(8, *SEEDS.end()), &[]);
    assert_promises_hold(&reports);
    let mut further = seeds().skip(reports.len());
    while let Some(gap) = gap_in(&reports).filter(|_| seeds() == SEEDS) {
        reports.push(run(further.next().expect(&gap), &[]));
        assert_promises_hold(&reports);
    }
}

/// Runs the first seeds of a scenario, which must break no promise.
fn assert_scenario_holds(scenario: &str) -> Vec<Report> {
    // Three seeds have each size of a cluster.
    let reports = run_all(first_seeds(3, 6), &["--scenario", scenario, "--trouble-seconds", "20"]);
    assert_promises_hold(&reports);
    reports
}

#[test]
fn promises_hold_on_slow_links() {
    for report in assert_scenario_holds("slow-faults") {
        assert!(report.answers.agreed > 100, "seed {} has committed little", report.seed);
    }
}

#[test]
fn sockets_of_a_dead_leader_leave_on_the_slowest_links() {
    let options = ["--scenario", "slow-faults", "--only", "kill-leader", "--trouble-seconds", "1"];
    // Every fifth seed has these links. About half of them need more than the usual 5 s.
    let has_occurred = (1..100).step_by(5).any(|seed| {
        let Report { violations, coverage, .. } = run(seed, &options);
        assert_eq!(violations, [], "seed {seed}");
        coverage.slow_successions > 0 && coverage.deaths_checked > 0
    });
    assert!(has_occurred, "no leader's sockets have stayed for more than 5 s");
}

#[test]
fn large_packets_on_slow_links_cause_only_delay() {
    for report in assert_scenario_holds("large-packets") {
        assert!(report.coverage.large_packets > 0);
    }
}

#[test]
fn seed_repeats_its_history() {
    let seed = *seeds().start();
    let dir = tempfile::tempdir().expect("there is room for histories");
    let frozen_clock = dir.path().join("frozen_clock.so");
    let flags = ["-shared", "-fPIC", "tests/frozen_clock.c", "-o"];
    let compiled = Command::new("cc").args(flags).arg(&frozen_clock).status();
    assert!(compiled.expect("a C compiler is installed").success());
    let run_to = |program: &OsStr, name: &str, seed| {
        let path = dir.path().join(name);
        let path = path.to_str().expect("it is named in ASCII");
        let mut command = Command::new(program);
        command.env("LD_PRELOAD", &frozen_clock);
        let report = run_by(&mut command, seed, &["--trouble-seconds", "10", "--history", path]);
        (report.hash, fs::read_to_string(path).expect("the history was written"))
    };
    // The plain and the optimised build must write the same history.
    let (plain, other) = (OsString::from(PLAIN), optimised().unwrap_or_else(|| PLAIN.into()));
    let (one, first) = run_to(&plain, "one", seed);
    let (again, second) = run_to(&other, "again", seed);
    let differ = first.lines().zip(second.lines()).find(|(first, second)| first != second);
    assert_eq!(differ, None, "the first difference");
    assert_eq!(one, again);
    assert_ne!(one, run_to(&other, "another", seed + 1).0);
}

/// Runs seeds with a planted bug until one of them breaks a promise that `shows` it.
fn assert_is_found(bug: &str, shows: fn(&Violation) -> bool) {
    assert_is_found_within(45, bug, shows);
}

/// The same, where few faults are needed.
fn assert_is_found_within(trouble_seconds: u64, bug: &str, shows: fn(&Violation) -> bool) {
    assert_is_found_with(&["--bug", bug, "--trouble-seconds", &trouble_seconds.to_string()], shows);
}

/// The second of the options names the bug.
fn assert_is_found_with(options: &[&str], shows: fn(&Violation) -> bool) {
    let bug = options[1];
    for seed in seeds() {
        let report = run(seed, options);
        if let Some(violation) = report.violations.iter().find(|violation| shows(violation)) {
            eprintln!("{bug} is found by seed {seed}: {violation}");
            return;
        }
    }
    panic!("{bug} was not found");
}

#[test]
fn missing_dedup_is_found() {
    assert_is_found("no-dedup", |v| matches!(v, Violation::Doubled { .. }));
}

#[test]
fn missing_fence_is_found() {
    assert_is_found("no-fence", |v| matches!(v, Violation::NotFenced { .. }));
}

#[test]
fn replay_that_skips_a_packet_is_found() {
    let shows = |v: &Violation| matches!(v, Violation::Lost { .. } | Violation::Gap { .. });
    assert_is_found_within(5, "replay-skips-first", shows);
}

#[test]
fn replay_that_repeats_a_packet_is_found() {
    assert_is_found_within(5, "replay-repeats-last", |v| matches!(v, Violation::Doubled { .. }));
}

#[test]
fn old_connection_that_stays_is_found() {
    assert_is_found_within(5, "old-connection-stays", |v| matches!(v, Violation::Shared { .. }));
}

#[test]
fn delivery_before_commit_is_found() {
    let shows =
        |v: &Violation| matches!(v, Violation::Undead { .. } | Violation::Disordered { .. });
    assert_is_found("delivery-before-commit", shows);
}

#[test]
fn confirmation_before_the_sync_is_found() {
    let options =
        ["--bug", "confirmation-before-sync", "--only", "power-cut", "--trouble-seconds", "1"];
    assert_is_found_with(&options, |v| matches!(v, Violation::ConfirmedUnsynced { .. }));
}

#[test]
fn ticket_without_its_second_room_is_found() {
    let options = ["--parcel-bug", "first-room-only", "--trouble-seconds", "5"];
    assert_is_found_with(&options, |v| matches!(v, Violation::Lost { .. }));
}

#[test]
fn parcel_without_a_keeper_is_found() {
    let options = ["--parcel-bug", "no-keeper", "--only", "kill-sender"];
    assert_is_found_with(&options, |v| matches!(v, Violation::Evicted { .. }));
}

#[test]
fn silent_gap_after_a_lost_parcel_is_found() {
    let options = ["--parcel-bug", "loss-ignored", "--only", "kill-holders"];
    assert_is_found_with(&options, |v| matches!(v, Violation::Lost { .. }));
}
