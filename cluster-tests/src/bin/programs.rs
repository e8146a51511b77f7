//! One node in each form that a `main` can have, for `tests/program.rs`. `FORM` chooses it.

use std::error::Error;
use std::process::{ExitCode, Termination as _};

use clap::Parser as _;
use flotilla::Program;
use flotilla::apps::routes::{NotHere, Routes};
use flotilla::config::Args as NodeArgs;
use flotilla::prelude::*;

type Failure = Box<dyn Error>;

// It has the name of the node's own struct of flags, as in many programs.
#[derive(clap::Args)]
struct Args {
    #[arg(long)]
    push_key: Option<String>,
}

fn main() -> ExitCode {
    let program = Program::new().configure(|it| it.base.node.name = "named-in-code".to_owned());
    match std::env::var_os("FORM").unwrap_or_default().to_str() {
        Some("main") => program.main(|_io| {}),
        Some("chat") => program.main(|io| {
            io.of("/").on("ping", async |ack: Ack| ack.send("pong"));
        }),
        Some("run") => program.run(serve),
        Some("flags") => with_flags(program).report(),
        Some("express.io") => flotilla::main(configure_as_express_io),
        Some("failing") => flotilla::main(|_io| Err::<(), _>("the database is away")),
        form => released(form == Some("released-check")).report(),
    }
}

/// The calls in the README of express.io.
fn configure_as_express_io(io: &Io) -> Result<(), NotHere> {
    let app = Routes::new(io);
    app.enable("browser client minification")?
        .enable("browser client gzip")?
        .set("log level", 1)?;
    tracing::info!("hidden line");
    tracing::warn!("shown line");
    Ok(())
}

async fn serve(config: FullConfig) -> Result<(), Failure> {
    Ok(Node::start_full(config, |_io| {}).await?.run().await?)
}

#[tokio::main]
async fn with_flags(program: Program) -> Result<(), Failure> {
    let (mut config, Args { push_key }) = program.parse_with();
    if let Some(key) = push_key {
        config.push.keys = vec![serde_json::from_value(key.into())?];
    }
    serve(config).await
}

/// As the guides of the releases have it.
#[tokio::main]
async fn released(knows_check: bool) -> Result<(), Failure> {
    let args = NodeArgs::parse();
    let config = Config::load(&args)?;
    if knows_check && args.check_config {
        return Ok(());
    }
    Ok(Node::start(config.into()).await?.run().await?)
}
