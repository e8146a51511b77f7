//! Tests the application `gateway`. The tests play the workers, frame by frame.

mod admission;
mod connect_order;
mod effects;
mod handover;
mod handshakes;
mod harmful_events;
mod link_moves;
mod pausing;
mod placement;
mod raw_worker;
mod sessions;
mod tenants;

use flotilla::config::{App, Config, DeliveryMode, NamespaceConfig};

use crate::common::{PATIENCE, TestNode, gauge, start_with};

const KEY: &str = "the-key-of-the-tests";

fn with_gateway(config: &mut Config) {
    config.apps = vec![App::Gateway];
    config.gateway.address.set_port(0);
    config.gateway.keys = vec![KEY.into()];
    config.gateway.no_worker_timeout = PATIENCE;
    config.gateway.worker_timeout = PATIENCE * 4;
}

async fn start_node(name: &str, seeds: Vec<String>, change: impl FnOnce(&mut Config)) -> TestNode {
    let change = |config: &mut Config| {
        with_gateway(config);
        change(config);
    };
    start_with(name, seeds, change, |_io| {}).await
}

async fn start(change: impl FnOnce(&mut Config)) -> TestNode {
    start_node("n1", Vec::new(), change).await
}

async fn start_two(change: impl Fn(&mut Config)) -> [TestNode; 2] {
    let first = start(&change).await;
    let seeds = vec![first.node.addresses().cluster.to_string()];
    let join = |config: &mut Config| {
        config.cluster.bootstrap_expect = 3;
        change(config);
    };
    [first, start_node("n2", seeds, join).await]
}

fn with_delivery(delivery: DeliveryMode) -> impl Fn(&mut Config) {
    move |config| {
        config.namespaces.insert("/".to_owned(), NamespaceConfig { delivery, recovery: None });
    }
}
