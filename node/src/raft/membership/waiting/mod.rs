//! Tells operators why a node has no cluster yet: for whom it waits, and each seed's error.
//!
//! It only observes. It makes calls of its own, so it also reports while `bootstrap` waits for a
//! slow one, and it never delays the forming.

mod log_filter;
mod reasons;
pub(super) mod wait_reasons;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use flotilla_proto::raft as proto;
use futures_util::future::{join, join_all};
use tokio::time::Instant;
use tracing::warn;

use super::bootstrap::{has_fixed_address, own_report};
use super::discovery::findings::Finding;
use super::discovery::peer_discovery::{try_query_peer, try_resolve};
use super::forming::{PeerReport, has_seed_answered, next_step};
use super::raft_shared::RaftShared;
use log_filter::LogFilter;
use reasons::{awaited, is_loopback, is_loopback_by_mistake};

/// Most nodes have their cluster after this time, and make no call here.
const FIRST_PAUSE: Duration = Duration::from_secs(2);

const PAUSE: Duration = Duration::from_secs(1);

/// One name may have the addresses of many nodes. Further errors are left out.
const MAX_ERRORS: usize = 16;

const HOSTS_ADVICE: &str = "Correct the name in /etc/hosts, or write the machine's IP address";

/// Keeps the reasons current, and logs the new ones. Returns once this node has a cluster.
pub(super) async fn explain_wait(shared: &RaftShared) {
    let mut filter = LogFilter::new(Instant::now());
    tokio::time::sleep(FIRST_PAUSE).await;
    while shared.members().is_empty() {
        let (awaited, errors) = observe(shared).await;
        let mut sentences: Vec<String> = awaited.into_iter().chain(errors.clone()).collect();
        // A node that receives a large snapshot is only slow, and `/readyz` shows its progress.
        if !shared.members().is_empty() || shared.own_catch_up().is_some() {
            sentences.clear();
        }
        if !sentences.is_empty() && filter.admits(&errors, Instant::now()) {
            warn!(reasons = sentences.join(". "), "this node has no cluster yet");
        }
        shared.wait_reasons.set_sentences(sentences);
        tokio::time::sleep(PAUSE).await;
    }
}

/// The response or the error of each called address.
type Responses = BTreeMap<String, Result<PeerReport, String>>;

/// A seed, and its addresses or the reason why it has none.
type Seed<'a> = (&'a String, Result<Vec<String>, String>);

/// Says for whom this node waits, and lists the errors that may be the cause.
async fn observe(shared: &RaftShared) -> (Option<String>, Vec<String>) {
    let resolving =
        shared.cluster.seeds.iter().map(async |seed| (seed, try_resolve(shared, seed).await));
    let (seeds, listening): (Vec<Seed<'_>>, _) =
        join(join_all(resolving), listening_addresses(shared)).await;
    let addresses: BTreeSet<String> =
        seeds.iter().flat_map(|(_, found)| found.iter().flatten()).cloned().collect();
    let responses = call_all(shared, addresses.iter()).await;
    let mut reports: Vec<PeerReport> = Vec::new();
    for report in responses.values().flatten() {
        if report.node != shared.me && reports.iter().all(|other| other.node != report.node) {
            reports.push(report.clone());
        }
    }
    let mut errors: Vec<String> =
        seeds.iter().flat_map(|seed| seed_errors(shared, seed, &responses)).collect();
    let all_answered = errors.is_empty();
    if reports.is_empty() && all_answered && has_fixed_address(shared) {
        reports = shared.callers().members(Instant::now());
    }
    let local = own_report(shared).await;
    let step = next_step(&local, &reports, all_answered);
    if all_answered && reports.len() + 1 < local.expect {
        errors.extend(seeds.iter().filter_map(|seed| leads_here(shared, seed, &responses)));
    }
    errors.extend(advertised_errors(shared, &reports, &responses).await);
    errors.truncate(MAX_ERRORS);
    errors.extend(listening_error(shared, &listening, &addresses));
    errors.extend(admission_error(shared, &reports));
    (awaited(&local, &reports, all_answered, &step), errors)
}

async fn listening_addresses(shared: &RaftShared) -> Vec<String> {
    let address = &shared.cluster.address;
    if address.parse::<SocketAddr>().is_ok() {
        return vec![address.clone()];
    }
    try_resolve(shared, address).await.unwrap_or_default()
}

async fn call_all(shared: &RaftShared, addresses: impl Iterator<Item = &String>) -> Responses {
    let others = addresses.filter(|address| **address != shared.member.address);
    let calls = others.map(async |address| {
        (address.clone(), try_query_peer(shared, address, proto::MeetRequest::default()).await)
    });
    join_all(calls).await.into_iter().collect()
}

fn seed_errors(
    shared: &RaftShared,
    (seed, found): &Seed<'_>,
    responses: &Responses,
) -> Vec<String> {
    let me = &shared.member.name;
    let addresses = match found {
        Ok(addresses) => addresses,
        Err(error) => return vec![format!("{me} cannot resolve the seed {seed}: {error}")],
    };
    let error_at = |address: &String| responses.get(address)?.as_ref().err();
    if has_seed_answered(addresses, |address| error_at(address).is_none()) {
        return Vec::new();
    }
    let describe = |address: &String| {
        let error = error_at(address)?;
        // The survey looks for this cause, which the error of a call does not show.
        let is_mismatch = |finding: &Finding| match finding {
            Finding::Encryption { address: other, .. } => other == address,
            _ => false,
        };
        let mismatch = shared.findings.own(is_mismatch).pop();
        Some(mismatch.unwrap_or_else(|| {
            if address == *seed {
                format!("{me} cannot reach the seed {seed}: {error}")
            } else if is_loopback_by_mistake(seed, address) {
                format!(
                    "{me} cannot reach the seed {seed}, which resolves to the loopback address \
                     {address}: {error}. {HOSTS_ADVICE}"
                )
            } else {
                format!("{me} cannot reach the seed {seed} at {address}: {error}")
            }
        }))
    };
    addresses.iter().filter_map(describe).collect()
}

/// Reports a seed that may be meant for another machine, but resolves to this one.
fn leads_here(
    shared: &RaftShared,
    (seed, found): &Seed<'_>,
    responses: &Responses,
) -> Option<String> {
    let is_here = |address: &String| match responses.get(address) {
        Some(response) => response.as_ref().is_ok_and(|report| report.node == shared.me),
        None => true,
    };
    let mut addresses = found.iter().flatten();
    let address = addresses.find(|it| is_loopback_by_mistake(seed, it) && is_here(it))?;
    let me = &shared.member.name;
    Some(format!(
        "the seed {seed} resolves to the loopback address {address}, which is {me} itself"
    ))
}

/// Pledges and requests to join go to the addresses that nodes advertise, not to the seeds.
async fn advertised_errors(
    shared: &RaftShared,
    reports: &[PeerReport],
    of_seeds: &Responses,
) -> Vec<String> {
    let mut nodes: BTreeMap<_, _> = reports.iter().flat_map(|report| &report.members).collect();
    nodes.extend(reports.iter().map(|report| (&report.node, &report.member)));
    nodes.retain(|node, member| **node != shared.me && !of_seeds.contains_key(&member.address));
    let responses = call_all(shared, nodes.values().map(|member| &member.address)).await;
    let me = &shared.member.name;
    let errors = nodes.into_iter().filter_map(|(node, member)| {
        let error = match responses.get(&member.address)? {
            Ok(report) if report.node == *node => return None,
            Ok(report) => format!("another node, {}, responds there", report.member.name),
            Err(error) => error.clone(),
        };
        let (name, address) = (&member.name, &member.address);
        Some(format!("{me} cannot reach {name} at its advertised address {address}: {error}"))
    });
    errors.collect()
}

/// Reports that this node is `listening` only on loopback, although it needs other machines.
fn listening_error(
    shared: &RaftShared,
    listening: &[String],
    seeds: &BTreeSet<String>,
) -> Option<String> {
    let (me, setting) = (&shared.member.name, &shared.cluster.address);
    let address = listening.first().filter(|_| listening.iter().all(|it| is_loopback(it)))?;
    let is_remote = |seed: &String| seed.parse::<SocketAddr>().is_ok() && !is_loopback(seed);
    let advice = if is_loopback_by_mistake(setting, address) {
        HOSTS_ADVICE
    } else if seeds.iter().any(is_remote) {
        "Set it to the machine's IP address"
    } else {
        return None;
    };
    Some(format!(
        "other machines cannot connect to {me}: its cluster.address {setting} leads to the \
         loopback address {address}. {advice}"
    ))
}

/// Reports why a cluster that this node reaches does not make it a working member.
fn admission_error(shared: &RaftShared, reports: &[PeerReport]) -> Option<String> {
    let (me, address) = (&shared.member.name, &shared.member.address);
    if let Some(failure) = shared.wait_reasons.failure() {
        return Some(format!("{me} could not form or join the cluster: {failure}"));
    }
    if shared.too_old_logged.is_completed() {
        return Some(format!("the version of {me} is too old for its cluster. Start a later one"));
    }
    let is_listed = |report: &PeerReport| report.members.get(&shared.me) == Some(&shared.member);
    reports.iter().any(is_listed).then(|| {
        format!(
            "the cluster has admitted {me}, but no log entries arrive. Check that the other nodes \
             can connect to {address}"
        )
    })
}
