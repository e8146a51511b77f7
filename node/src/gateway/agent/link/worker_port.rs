//! Accepts workers at `gateway.address`: TLS, the key, and the hello.

use std::fmt::Display;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt as _;
use http::{StatusCode, header};
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_tungstenite::accept_hdr_async_with_config;
use tokio_tungstenite::tungstenite::Error;
use tokio_tungstenite::tungstenite::handshake::server::{
    Callback, ErrorResponse, Request, Response,
};
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_util::either::Either;
use tracing::{debug, info, warn};

use super::metered_stream::MeteredStream;
use super::worker_stream::{StreamEnd, WorkerStream};
use crate::gateway::Gateway;
use crate::gateway::agent::moves::death_checks;
use crate::gateway::agent::task;
use crate::gateway::protocol::{Hello, VERSION};
use crate::gateway::single::TENURE_HEADER;
use crate::metrics::worker_metrics::LINKS_REFUSED;
use crate::net::{Admission, BoxedIo, GuardedAcceptor, bearer, relay_header};
use crate::transport::Accept as _;
use crate::util::limits::{Rate, RateUsage};
use crate::util::lock::Lock as _;

const PATH: &str = "/v1/workers";

const MAX_NAME_BYTES: usize = 64;

/// How long a worker may take from its TCP connection to its hello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);

/// The time that a worker needs for its hello, after the upgrade. A later hello may have been
/// delayed on its way, which must not make the process look younger.
const HELLO_DELAY: Duration = Duration::from_millis(25);

/// How many streams may be open without having sent a hello.
const MAX_OPENING: usize = 256;

/// The WebSocket library clears this much before each read. Its default is eight times as large.
const READ_BUFFER_BYTES: usize = 16 << 10;

impl Gateway {
    pub(crate) async fn accept_workers(self: Arc<Self>, listener: TcpListener) {
        info!(address = %self.node.address, "gateway accepts workers");
        let permits = Arc::new(Semaphore::new(self.config.max_workers.min(Semaphore::MAX_PERMITS)));
        let warnings = Arc::<Mutex<RateUsage>>::default();
        let mut acceptor = GuardedAcceptor::new(listener, "workers", MAX_OPENING);
        loop {
            let (stream, address, admission) = acceptor.accept().await;
            let handshake = WorkerHandshake {
                gateway: self.clone(),
                address,
                permits: permits.clone(),
                permit: None,
                is_death_check: false,
                upgraded_at: Instant::now(),
                warnings: warnings.clone(),
            };
            self.io.cluster().spawn(handshake.serve(stream, admission));
        }
    }

    /// Serves a worker of the simulation, which has no TCP streams.
    #[cfg(feature = "planted-bugs")]
    pub(crate) async fn serve_simulated(self: Arc<Self>, stream: BoxedIo) {
        let (address, permits) = (self.node.address, Arc::new(Semaphore::new(1)));
        let mut handshake = WorkerHandshake {
            gateway: self,
            address,
            permits,
            permit: None,
            is_death_check: false,
            upgraded_at: Instant::now(),
            warnings: Arc::default(),
        };
        let stream = MeteredStream::new(Either::Right(stream), None);
        if let Ok((stream, Some(hello))) = handshake.upgrade(stream).await {
            task::run(handshake.gateway, hello, stream).await;
        }
    }
}

/// Decides whether one stream gets an agent.
struct WorkerHandshake {
    gateway: Arc<Gateway>,
    address: SocketAddr,
    permits: Arc<Semaphore>,
    /// One of `gateway.max_workers`, once the key is checked.
    permit: Option<OwnedSemaphorePermit>,
    /// The worker has only asked about its node, and wants no link.
    is_death_check: bool,
    upgraded_at: Instant,
    /// Limits the warnings about refusals, for all streams together.
    warnings: Arc<Mutex<RateUsage>>,
}

impl WorkerHandshake {
    async fn serve(mut self, stream: TcpStream, admission: Arc<Admission>) {
        let address = self.address;
        let opened = tokio::select! {
            opened = self.open(stream) => opened,
            () = admission.denied(tokio::time::sleep(HELLO_TIMEOUT)) => {
                return debug!(%address, "worker sent no hello in time");
            }
        };
        admission.admit();
        match opened {
            Ok((stream, Some(hello)))
                if [&hello.application, &hello.program, &hello.channel]
                    .iter()
                    .any(|name| name.len() > MAX_NAME_BYTES) =>
            {
                LINKS_REFUSED.add(1);
                self.warn_of_refusal(StreamEnd::LongApplication);
                stream.close(StreamEnd::LongApplication).await;
            }
            Ok((stream, Some(hello))) if hello.version == VERSION => {
                task::run(self.gateway, hello, stream).await
            }
            Ok((stream, _)) => {
                LINKS_REFUSED.add(1);
                self.warn_of_refusal(StreamEnd::Hello);
                debug!(%address, error = %StreamEnd::Hello, "worker refused");
                stream.close(StreamEnd::Hello).await;
            }
            Err(_) if self.is_death_check => {}
            Err(error) => {
                LINKS_REFUSED.add(1);
                debug!(%address, %error, "worker refused");
            }
        }
    }

    /// Reports a refusal that an operator must fix. Logs at most about one line a second.
    fn warn_of_refusal(&self, reason: impl Display) {
        if self.warnings.locked().admit(Rate::per_second(NonZeroUsize::MIN), Instant::now()) {
            warn!(address = %self.address, %reason, "worker cannot connect");
        }
    }

    async fn open(
        &mut self,
        stream: TcpStream,
    ) -> Result<(WorkerStream, Option<Hello>), Box<Error>> {
        stream.set_nodelay(true).map_err(Error::Io)?;
        let socket = SockRef::from(&stream).try_clone().map_err(Error::Io)?;
        let stream = match &self.gateway.node.tls {
            Some(tls) => Either::Right(BoxedIo::new(tls.accept(stream).await.map_err(Error::Io)?)),
            None => Either::Left(stream),
        };
        self.upgrade(MeteredStream::new(stream, Some(socket))).await
    }

    async fn upgrade(
        &mut self,
        stream: MeteredStream<Either<TcpStream, BoxedIo>>,
    ) -> Result<(WorkerStream, Option<Hello>), Box<Error>> {
        let max_bytes = self.gateway.config.max_message_bytes;
        let limits = WebSocketConfig::default()
            .read_buffer_size(READ_BUFFER_BYTES)
            .max_message_size(Some(max_bytes))
            .max_frame_size(Some(max_bytes));
        let mut socket = accept_hdr_async_with_config(stream, &mut *self, Some(limits)).await?;
        let text = socket.next().await.ok_or(Error::ConnectionClosed)??;
        let sent_at = Instant::now().min(self.upgraded_at + HELLO_DELAY);
        let hello = serde_json::from_slice(&text.into_data()).ok();
        Ok((WorkerStream::new(socket, max_bytes), hello.map(|hello| Hello { sent_at, ..hello })))
    }

    fn check(
        &mut self,
        request: &Request,
    ) -> Result<OwnedSemaphorePermit, (StatusCode, &'static str)> {
        let (config, headers) = (self.gateway.reloaded.load(), request.headers());
        if request.uri().path() != PATH {
            return Err((StatusCode::NOT_FOUND, "this port is for workers, at /v1/workers"));
        }
        let needs_key = !config.keys.is_empty() || relay_header(headers).is_some();
        if needs_key && !bearer(headers).is_some_and(|key| config.has_key(key)) {
            let reason = if config.keys.is_empty() {
                "a request from a browser or through a proxy needs a key; set gateway.keys"
            } else {
                "the key is missing, or is not in gateway.keys"
            };
            self.warn_of_refusal(reason);
            return Err((StatusCode::UNAUTHORIZED, reason));
        }
        let query = request.uri().query().unwrap_or_default();
        if let Some(response) = death_checks::respond(self.gateway.io.cluster().raft(), query) {
            self.is_death_check = true;
            return Err(response);
        }
        let unavailable = |reason| (StatusCode::SERVICE_UNAVAILABLE, reason);
        if self.gateway.io.cluster().raft().is_out_of_service() {
            return Err(unavailable("the node is out of service"));
        }
        if self.gateway.io.ready().is_err() || self.gateway.stopping.is_cancelled() {
            return Err(unavailable("the node is not ready, or is stopping"));
        }
        let permit = self.permits.clone().try_acquire_owned();
        permit.map_err(|_full| {
            let reason = "the node has gateway.max_workers";
            self.warn_of_refusal(reason);
            unavailable(reason)
        })
    }
}

impl Callback for &mut WorkerHandshake {
    fn on_request(self, request: &Request, response: Response) -> Result<Response, ErrorResponse> {
        match self.check(request) {
            Ok(permit) => {
                self.permit = Some(permit);
                self.upgraded_at = Instant::now();
                let mut response = response;
                if let Ok(tenure) = self.gateway.latest_tenure().parse() {
                    response.headers_mut().insert(TENURE_HEADER, tenure);
                }
                Ok(response)
            }
            Err((status, reason)) => {
                let mut refusal = ErrorResponse::new(Some(reason.to_owned()));
                *refusal.status_mut() = status;
                refusal.headers_mut().insert(header::CONTENT_LENGTH, reason.len().into());
                if status == StatusCode::SERVICE_UNAVAILABLE
                    && let Ok(tenure) = self.gateway.latest_tenure().parse()
                {
                    refusal.headers_mut().insert(TENURE_HEADER, tenure);
                }
                Err(refusal)
            }
        }
    }
}
