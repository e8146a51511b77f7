//! Runs a node until it is asked to stop or fails, then drains it. The `main` function of an
//! application awaits this.

use std::error::Error;
use std::fmt;
use std::future::IntoFuture;
use std::io;
use std::sync::Arc;

use futures_util::future::{BoxFuture, FusedFuture as _};
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::drain::ApplicationServer;
use super::{DrainError, Node};
use crate::config::{Args, FullConfig, Reread};
use crate::node::telemetry::flush_log;
use crate::util::errors::write_with_causes;
use crate::util::interim_log;
use crate::util::system::{Hangups, StopSignals};

type BoxError = Box<dyn Error + Send + Sync>;

/// Resolves once the clients of a draining node have left. The HTTP server of its application must
/// end then. The node waits for the server, so that the last requests can still emit.
///
/// With `drain_handlers = false`, it resolves only when the drain has ended.
pub type Drained = BoxFuture<'static, ()>;

/// Why a node failed while it ran or stopped. A program that returns this error from `main` exits
/// with 1.
#[derive(thiserror::Error)]
pub enum RunError {
    /// Consensus or delivery has ended unexpectedly, for example because the disk is full.
    #[error("a part of the node failed: {0}")]
    Failed(String),
    /// The HTTP server of the application, which [`Node::run_with`] runs, has failed.
    #[error("the HTTP server failed")]
    Server(#[source] BoxError),
    /// A second signal came while the node drained.
    #[error("stopped before it had drained")]
    Interrupted,
    #[error(transparent)]
    Drain(#[from] DrainError),
    #[error("signals such as SIGTERM cannot be received")]
    Signals(#[source] io::Error),
}

impl fmt::Debug for RunError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_with_causes(self, f)
    }
}

/// Receives SIGTERM and SIGINT (Ctrl-C). Once a value of this type was created, these signals no
/// longer end the process by themselves, even after the value is dropped.
///
/// On Windows, it receives Ctrl-C, Ctrl-Break and the closing of the console. There is no SIGHUP.
pub struct Signals {
    stop: StopSignals,
    /// SIGHUP, and where the settings come from.
    reload: Option<(Hangups, Reread)>,
}

impl fmt::Debug for Signals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The arguments may have secrets.
        f.debug_struct("Signals").finish_non_exhaustive()
    }
}

impl Signals {
    pub fn new() -> io::Result<Self> {
        Ok(Self { stop: StopSignals::new()?, reload: None })
    }

    /// Also receives SIGHUP from now on. At this signal, [`Node::run_until`] then loads the
    /// settings from `args` again, and [takes their keys](Node::replace_keys).
    pub fn with_reload(self, args: &Args) -> io::Result<Self> {
        let args = args.clone();
        self.rereading(Reread(Arc::new(move |_| FullConfig::load(&args))))
    }

    pub(crate) fn rereading(self, reread: Reread) -> io::Result<Self> {
        Ok(Self { reload: Some((Hangups::new()?, reread)), ..self })
    }

    /// Resolves at the next SIGTERM or SIGINT. Cancel-safe.
    pub async fn received(&mut self) {
        self.stop.recv().await;
    }

    fn into_stream(self) -> BoxStream<'static, ()> {
        let next = |mut signals: Self| async move {
            signals.received().await;
            Some(((), signals))
        };
        stream::unfold(self, next).boxed()
    }
}

impl Node {
    /// Runs the node until SIGTERM, SIGINT (Ctrl-C), `POST /drain` on the admin port, or the
    /// failure of a part that the node cannot work without. Then [drains](Self::drain) it. A
    /// second signal ends the drain at once. The first one never does, even if the drain has
    /// begun.
    ///
    /// At SIGHUP, the node [reloads](Self::reload) its certificates. If its settings are from a
    /// [`Program`](crate::Program), it also [takes their keys](Self::replace_keys) again. It drains
    /// only if standard error was a terminal, and that has been closed.
    ///
    /// ```no_run
    /// # use flotilla::{config::FullConfig, node::Node};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let node = Node::start_full(FullConfig::default(), |_io| {}).await?;
    /// Ok(node.run().await?)
    /// # }
    /// ```
    pub async fn run(self) -> Result<(), RunError> {
        match Signals::new() {
            Ok(signals) => self.run_until(signals).await,
            Err(error) => self.drain_and_fail(RunError::Signals(error)).await,
        }
    }

    /// Like [`run`](Self::run), with `signals` that the caller created earlier, so that it can
    /// also react to a signal while the node starts.
    pub async fn run_until(self, signals: Signals) -> Result<(), RunError> {
        let drain_ended = CancellationToken::new();
        // There is no HTTP server that has to end.
        let nothing = drain_ended.clone().cancelled_owned().map(Ok).boxed();
        self.run_with_signals(signals, nothing, drain_ended).await
    }

    /// Like [`run`](Self::run), for a node [inside an application](Self::embed_full) with its own HTTP
    /// server, which `serve` starts. The server continues while the node drains, because polling
    /// clients come through it. It must end when [`Drained`] resolves, and has until three
    /// quarters of `drain_timeout` for that. If the server ends earlier, the node drains.
    ///
    /// With axum:
    ///
    /// ```no_run
    /// # async fn run(node: flotilla::node::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let app = axum::Router::new().layer(node.layer());
    /// let listener = tokio::net::TcpListener::bind("127.0.0.1:3001").await?;
    /// node.run_with(|drained| axum::serve(listener, app).with_graceful_shutdown(drained)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn run_with<S, E>(self, serve: impl FnOnce(Drained) -> S) -> Result<(), RunError>
    where
        S: IntoFuture<Output = Result<(), E>, IntoFuture: Send + 'static>,
        E: Into<BoxError> + 'static,
    {
        let drain_ended = CancellationToken::new();
        let server = serve(drain_ended.clone().cancelled_owned().boxed()).into_future();
        let server = server.map(|served| served.map_err(Into::into)).boxed();
        match Signals::new() {
            Ok(signals) => self.run_with_signals(signals, server, drain_ended).await,
            Err(error) => self.drain_and_fail(RunError::Signals(error)).await,
        }
    }

    /// The future is boxed, so that programs do not compile it again.
    fn run_with_signals(
        self,
        mut signals: Signals,
        server: BoxFuture<'static, Result<(), BoxError>>,
        drain_ended: CancellationToken,
    ) -> BoxFuture<'static, Result<(), RunError>> {
        Box::pin(async move {
            let (hangups, reread) = signals.reload.take().unzip();
            match hangups.map_or_else(Hangups::new, Ok) {
                Ok(hangups) => {
                    self.reload_at(hangups, reread.or_else(|| self.config.reread.clone()))
                }
                Err(error) => return self.drain_and_fail(RunError::Signals(error)).await,
            }
            let ended = self.run_beside(signals.into_stream(), server, drain_ended).await;
            // The program may print the error next, and exit.
            flush_log();
            ended
        })
    }

    /// Stops the node before it returns `failure`, because the caller cannot stop it any more.
    async fn drain_and_fail(self, failure: RunError) -> Result<(), RunError> {
        if let Err(error) = self.drain().await {
            warn!(%error, "drain timed out");
        }
        Err(failure)
    }

    /// Waits for a reason to stop, and drains the node. `drain_ended` tells `server` to end.
    pub(super) async fn run_beside(
        self,
        mut signals: BoxStream<'static, ()>,
        server: BoxFuture<'static, Result<(), BoxError>>,
        drain_ended: CancellationToken,
    ) -> Result<(), RunError> {
        interim_log::make_global();
        let mut server = server.fuse();
        let mut had_signal = false;
        let end = tokio::select! {
            biased;
            reason = self.failed() => Err(RunError::Failed(reason)),
            served = &mut server => served.map_err(RunError::Server),
            () = self.drain_requested() => Ok(()),
            _ = signals.next() => {
                had_signal = true;
                Ok(())
            }
        };
        let mut second_signal = signals.skip(usize::from(!had_signal));
        info!("draining");
        let until = Instant::now() + self.config.base.drain_delay + self.config.base.drain_timeout;
        let application = ApplicationServer { must_end: drain_ended, ..Default::default() };
        let cut_off = CancellationToken::new();
        let draining = async {
            let _ends_server = application.must_end.drop_guard_ref();
            // A drain that waits for handlers has also given the server its time.
            let _cuts_off = self.drains_handlers.then(|| cut_off.drop_guard_ref());
            self.drain_boxed(Some(application.clone())).await
        };
        let serving = async {
            let _has_ended = application.has_ended.drop_guard_ref();
            if server.is_terminated() {
                return Ok(());
            }
            let served = timeout_at(until, cut_off.run_until_cancelled(&mut server)).await;
            served.ok().flatten().unwrap_or_else(|| {
                warn!("requests to the application are cut off");
                Ok(())
            })
        };
        let (drained, served) = tokio::select! {
            // The drain must have begun before it is dropped, so that it stops the node.
            biased;
            ended = async { tokio::join!(draining, serving) } => ended,
            _ = second_signal.next() => return end.and(Err(RunError::Interrupted)),
        };
        // The first error may be the cause of the others.
        end?;
        drained?;
        served.map_err(RunError::Server)
    }
}
