//! The main function of a node that runs a test application.

use std::error::Error;
use std::process::ExitCode;
use std::sync::Arc;

use clap::Parser as _;
use flotilla::config::{Args, Config};
use flotilla::limits;
use flotilla::node::Node;
use flotilla::scheduling::schedule;
use flotilla::server::Io;
use flotilla::telemetry;
use tokio::runtime::Builder;

/// Runs a node with the handlers from `register` until SIGTERM. Loads settings as `flotilla` does.
pub fn main(register: fn(&Io)) -> ExitCode {
    match run(register) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            // The harness shows the end of a node's log when the node dies.
            tracing::error!(%failure, "the node failed");
            ExitCode::FAILURE
        }
    }
}

fn run(register: fn(&Io)) -> Result<(), Box<dyn Error>> {
    let config = Config::load(&Args::parse())?;
    telemetry::start_log(&config.log)?;
    limits::raise_open_files();
    schedule(config.node.scheduling);
    let threads = config.node.threads();
    let runtime = Builder::new_multi_thread().worker_threads(threads).enable_all().build()?;
    runtime.block_on(async {
        let node = Node::start_with(Arc::new(config), register).await?;
        Ok(node.run().await?)
    })
}
