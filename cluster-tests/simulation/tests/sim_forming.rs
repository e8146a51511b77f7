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
use simulation::{Ailment, FIREWALL_SEEDS, Formed, Restarted, Served, Violation};

/// Each takes a fifth of a second.
const SEEDS: RangeInclusive<u64> = 1..=80;

fn seeds() -> RangeInclusive<u64> {
    let Some(seed) = env::var_os("FLOTILLA_SIM_SEED") else { return SEEDS };
    let seed = seed.to_str().and_then(|text| text.parse().ok());
    let seed = seed.expect("FLOTILLA_SIM_SEED is a number");
    seed..=seed
}

fn form(seed: u64, options: &[&str]) -> Formed {
    simulate("--forming", seed, options)
}

/// Runs one simulation, in a process of its own. `make sim-test` names an optimised program.
fn simulate<T: DeserializeOwned>(kind: &str, seed: u64, options: &[&str]) -> T {
    let program = env::var_os("FLOTILLA_SIMULATE");
    let output = Command::new(program.unwrap_or_else(|| env!("CARGO_BIN_EXE_simulate").into()))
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
        // Half of these seeds have each set of directions.
        let count = if *ailment == Ailment::Firewall { FIREWALL_SEEDS / 2 } else { 6 };
        for seed in seeds().take(count as usize) {
            let result: Result<(), String> = simulate(&kind, seed, &[]);
            assert_eq!(result, Ok(()), "{kind}: replay with FLOTILLA_SIM_SEED={seed}");
        }
    }
}

#[test]
fn event_has_its_emit_and_its_ack_whenever_an_outage_ends() {
    let (mut acks, mut moves) = (0, 0);
    for seed in seeds().take(36) {
        let served: Served = simulate("--workers", seed, &[]);
        assert!(served.violations.is_empty(), "replay with FLOTILLA_SIM_SEED={seed}: {served:#?}");
        acks += served.acks;
        moves += usize::from(served.links > 2);
    }
    assert!((acks > 20_000 && moves > 5) || seeds() != SEEDS, "{acks} acks, {moves} moves");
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
