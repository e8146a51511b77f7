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
        Some("overload") => flotilla::main(serve_slowly),
        Some("failing") => flotilla::main(|_io| Err::<(), _>("the database is away")),
        form => own_parser(form == Some("own-check")).report(),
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

/// Parses its command line without `Program`.
#[tokio::main]
async fn own_parser(knows_check: bool) -> Result<(), Failure> {
    let args = NodeArgs::parse();
    let config = FullConfig::load(&args)?;
    if knows_check && args.check_config {
        return Ok(());
    }
    serve(config).await
}

/// The Rust form of `js/faults/apps/overload.cjs`.
fn serve_slowly(io: &Io) {
    io.of("/").with(async |socket: Socket| {
        let auth = socket.auth::<serde_json::Value>().unwrap_or_default();
        let number = |key: &str| auth[key].as_u64().unwrap_or_default();
        work(number("id"), number("ms")).await;
        Ok::<(), ConnectError>(())
    });
    io.of("/").on(
        "work",
        async |socket: Socket, Data(event): Data<(u64, u64, String)>, ack: Ack| {
            let (id, milliseconds, _padding) = event;
            work(id, milliseconds).await;
            if id.is_multiple_of(20) {
                socket.emit("progress", id);
            }
            ack.send(id)
        },
    );
}

#[expect(clippy::print_stdout, reason = "the test reads these lines")]
async fn work(id: u64, milliseconds: u64) {
    // With these locks, the capacity does not depend on the number of cores.
    static CORE: std::sync::Mutex<()> = std::sync::Mutex::new(());
    static DATABASE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

    let time = std::time::Duration::from_millis(milliseconds);
    println!("began {id}");
    if std::env::var_os("WORK").is_some_and(|work| work == "computes") {
        let _core = CORE.lock();
        std::thread::sleep(time);
    } else if !time.is_zero() {
        let _connection = DATABASE.lock().await;
        tokio::time::sleep(time).await;
    }
    println!("ended {id}");
}
