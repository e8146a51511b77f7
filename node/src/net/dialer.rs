//! Opens streams and gRPC channels to other nodes.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use futures_util::future::BoxFuture;
use http::Uri;
use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Endpoint};

use super::byte_stream::BoxedIo;
use super::dns;
use super::grpc_server::WINDOW;
use super::patience::Patience;
use super::progress::Progress;
use super::tls::{NodeTls, find_mismatch};
use super::watched_stream::{PONG_TIMEOUT, WatchedStream};

/// TCP and TLS take a round trip each.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The side that opened the connection must detect soon that the other one is gone.
const CLIENT_PING_INTERVAL: Duration = Duration::from_millis(500);

/// How long no byte may arrive after a ping.
const CLIENT_MAX_SILENCE: Duration = Duration::from_secs(1);

/// The flow-control window of one stream of a [`Dialer::relay_channel`].
const RELAY_STREAM_WINDOW: u32 = 64 << 10;

const RELAY_CONNECTION_WINDOW: u32 = 1 << 30;

type Dial = dyn Fn(Uri) -> BoxFuture<'static, io::Result<BoxedIo>> + Send + Sync;

type Resolve = dyn Fn(String) -> BoxFuture<'static, io::Result<Vec<String>>> + Send + Sync;

type Diagnose = dyn Fn(String) -> BoxFuture<'static, Option<String>> + Send + Sync;

/// Opens streams to other nodes.
#[derive(Clone)]
pub struct Dialer {
    pub(super) dial: Arc<Dial>,
    resolve: Arc<Resolve>,
    /// None in a test.
    diagnose: Option<Arc<Diagnose>>,
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Dialer")
    }
}

impl Dialer {
    /// A dialer for tests, for example with a simulated network or with faults.
    pub fn new<F, Fut>(dial: F) -> Self
    where
        F: Fn(Uri) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = io::Result<BoxedIo>> + Send + 'static,
    {
        let resolve = |address| Box::pin(std::future::ready(Ok(vec![address]))) as BoxFuture<'_, _>;
        Self {
            dial: Arc::new(move |uri| Box::pin(dial(uri))),
            resolve: Arc::new(resolve),
            diagnose: None,
        }
    }

    /// Replaces the name resolution in a test. `resolve` returns all addresses (`host:port`) of a
    /// name with a port.
    pub(crate) fn with_names<F, Fut>(self, resolve: F) -> Self
    where
        F: Fn(String) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = io::Result<Vec<String>>> + Send + 'static,
    {
        Self { resolve: Arc::new(move |address| Box::pin(resolve(address))), ..self }
    }

    /// Returns all addresses that `host:port` has now. The host may be a name.
    pub(crate) async fn resolve(&self, address: &str) -> io::Result<Vec<String>> {
        (self.resolve)(address.to_owned()).await
    }

    /// Says what an operator can do if the node at `address` encrypts in another way than this
    /// one. Opens up to two streams, and has no timeout.
    pub(crate) async fn encryption_mismatch(&self, address: &str) -> Option<String> {
        self.diagnose.as_ref()?(address.to_owned()).await
    }

    #[cfg(test)]
    pub(crate) fn tcp() -> Self {
        Self::with_tls(None)
    }

    /// A dialer for TCP, without Nagle's delay. If `tls` is given, the streams are encrypted.
    pub(crate) fn with_tls(tls: Option<NodeTls>) -> Self {
        let own = tls.clone();
        let diagnose =
            move |address| Box::pin(find_mismatch(own.clone(), address)) as BoxFuture<'static, _>;
        let dialer = Self::new(move |uri| {
            let tls = tls.clone();
            async move {
                let authority = uri
                    .authority()
                    .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "no address"))?;
                match tls {
                    Some(tls) => tls.connect(authority.as_str()).await,
                    None => Ok(BoxedIo::new(dns::connect(authority.as_str()).await?)),
                }
            }
        })
        .with_names(|address| async move { dns::resolve(&address).await });
        Self { diagnose: Some(Arc::new(diagnose)), ..dialer }
    }

    /// Returns a channel to `host:port`. It connects when it is first used, and again when the
    /// connection breaks.
    ///
    /// While a call is open, HTTP/2 pings detect a silent peer within about 1.5 s, or 5.5 s during
    /// a large message.
    /// Its connections note their large messages in `progress`.
    pub(crate) fn watched_channel(
        &self,
        address: &str,
        progress: Progress,
    ) -> Result<Channel, InvalidAddress> {
        self.channel_with(address, WINDOW, WINDOW, progress, Patience::default())
    }

    /// Returns a channel for many streams, some of which are not read for a while. Each stream has
    /// a small flow-control window, so about 16,000 unread streams fit into the window of the
    /// connection.
    pub(crate) fn relay_channel(
        &self,
        address: &str,
        patience: Patience,
    ) -> Result<Channel, InvalidAddress> {
        self.channel_with(
            address,
            RELAY_STREAM_WINDOW,
            RELAY_CONNECTION_WINDOW,
            Progress::default(),
            patience,
        )
    }

    fn channel_with(
        &self,
        address: &str,
        stream_window: u32,
        connection_window: u32,
        progress: Progress,
        patience: Patience,
    ) -> Result<Channel, InvalidAddress> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|_| InvalidAddress { address: address.to_owned() })?
            .connect_timeout(CONNECT_TIMEOUT.max(patience.max_silence))
            .http2_keep_alive_interval(CLIENT_PING_INTERVAL)
            .keep_alive_timeout(PONG_TIMEOUT)
            .initial_stream_window_size(stream_window)
            .initial_connection_window_size(connection_window);
        let dial = self.dial.clone();
        let connector = tower::service_fn(move |uri| {
            let (stream, progress) = (dial(uri), progress.clone());
            let patience = patience.clone();
            async move {
                let watched = WatchedStream::of_client(stream.await?, CLIENT_MAX_SILENCE, progress);
                Ok::<_, io::Error>(TokioIo::new(watched.with_patience(patience)))
            }
        });
        Ok(endpoint.connect_with_connector_lazy(connector))
    }
}

/// A node's address is not `host:port`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{address:?} is not host:port")]
pub(crate) struct InvalidAddress {
    pub address: String,
}
