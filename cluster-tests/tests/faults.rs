//! Stops, kills, pauses and replaces nodes in random order under load. No acknowledged change may
//! be lost, duplicated or reordered, and the cluster must recover without an operator.

#![allow(clippy::print_stdout, reason = "a run that fails says how to repeat it")]

use std::time::Duration;

use cluster_tests::client::Client;
use cluster_tests::cluster::Cluster;
use cluster_tests::random::Random;
use cluster_tests::wait;
use serde_json::json;
use tokio::task::LocalSet;
use tokio::time::Instant;

use crate::load::{LoadedCluster, with_recovery};

/// The default number of faults. `FLOTILLA_FAULTS` overrides it.
const FAULTS: usize = 8;

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// SIGTERM, then a restart.
    Stop,
    /// `kill -9`, then a restart.
    Kill,
    /// The process is paused for longer than a lease.
    Pause,
    /// `kill -9`, then a restart without data.
    Replace,
}

const ALL: [Fault; 4] = [Fault::Stop, Fault::Kill, Fault::Pause, Fault::Replace];

const LEASE: Duration = Duration::from_secs(3);

#[tokio::test]
async fn cluster_bears_faults_in_random_order_and_loses_nothing() {
    let number = |name, otherwise| {
        let text = std::env::var_os(name).map(|text| text.into_string().unwrap());
        text.map_or(otherwise, |text| text.parse().expect("a number"))
    };
    let seed = number("FLOTILLA_SEED", u64::from(std::process::id()));
    println!("FLOTILLA_SEED={seed} repeats this order");
    let faults = number("FLOTILLA_FAULTS", FAULTS as u64);
    LocalSet::new().run_until(story(Random::new(seed), faults)).await;
}

async fn story(mut random: Random, faults: u64) {
    let durability = *random.choose(&["fsync", "os", "memory"]);
    let mut cluster = with_recovery(Cluster::builder(3).durability(durability)).start().await;
    // With a fourth node there is a learner that can take a voter's place.
    if random.below(2) == 0 {
        cluster.add_node().await;
    }
    let mut load = LoadedCluster::new(cluster).await;
    for _ in 0..faults {
        let id = random.choose(&load.cluster.ids()).clone();
        let fault = *random.choose(&ALL);
        println!("{durability}: {fault:?} {id}");
        let restarts_at_once = random.below(2) == 0;
        let pause = LEASE + Duration::from_secs(random.below(3));
        load.work_during(async |cluster| {
            let other = cluster.ids().into_iter().find(|other| *other != id).unwrap();
            let probe = served_client(cluster, &other).await;
            begin(cluster, &id, fault).await;
            let began = Instant::now();
            if let Fault::Pause = fault {
                tokio::join!(wait_for_agreement(&probe, began), tokio::time::sleep(pause));
                cluster.process(&id).resume();
                served_client(cluster, &id).await;
            } else if restarts_at_once {
                cluster.start_node(&id);
                wait_for_agreement(&probe, began).await;
            } else {
                wait_for_agreement(&probe, began).await;
                cluster.start_node(&id);
            }
            cluster.wait_all_ready().await;
        })
        .await;
        load.work().await;
    }
    load.cluster.wait_peers().await;
    load.assert_all_hear().await;
    load.assert_nothing_lost().await;
}

async fn begin(cluster: &mut Cluster, id: &str, fault: Fault) {
    match fault {
        Fault::Stop => {
            let status = cluster.terminate(id).await;
            assert!(status.success(), "{id} ended with {status}\n{}", cluster.logs());
        }
        Fault::Kill => cluster.kill(id),
        Fault::Replace => {
            cluster.kill(id);
            cluster.wipe(id);
        }
        Fault::Pause => cluster.process(id).pause(),
    }
}

/// Connects a client as soon as the node serves it.
async fn served_client(cluster: &Cluster, id: &str) -> Client {
    wait::until("a client to be served", async || {
        let client = Client::connect(&cluster.url(id)).await.map_err(|error| error.to_string())?;
        client.confirm("join", &[json!("probes")]).await.map_err(|error| format!("{error:?}"))?;
        Ok::<_, String>(client)
    })
    .await
}

/// Waits until the cluster commits an emit of `probe`, and prints the time since the fault.
async fn wait_for_agreement(probe: &Client, began: Instant) {
    wait::until("agreement", async || probe.confirm("bcast", &[json!("probe")]).await).await;
    println!("agreement after {} ms", began.elapsed().as_millis());
}
