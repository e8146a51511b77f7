//! Serves push over HTTP at `push.address`: connections and keys.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Body as _, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, info, warn};

use super::body_reader::BodyReader;
use super::call_error::CallError;
use super::calls::{Call, idempotency_key};
use super::config::PushConfig;
use super::permissions::Permissions;
use super::{Answer, Push};
use crate::gateway::{Barrier, Gateway};
use crate::metrics::push_metrics::{CallName, ErrorCode};
use crate::net::{
    Admission, BoxedIo, ClientTls, GuardedAcceptor, bearer, http_server, relay_header,
};
use crate::server::Io;
use crate::util::keys;
use crate::util::limits::{WarningLimit, shorten};

const OPENAPI: &str = include_str!("openapi.json");

/// Where `openapi.json` lists the keys of which a filter needs one.
const INDEXED_KEYS: &str = r#"[{"required": ["user"]}]"#;

/// How long a caller may take for its first request with a right key, and for a refused body.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the calls in progress may take when the node stops. The queue of changes is empty then.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// How much of a refused body is read and dropped. Many libraries read the answer only after they
/// have sent the whole body, and a close would hide the answer from them.
const MAX_DISCARDED_BYTES: usize = 64 << 20;

static WARNINGS: WarningLimit = WarningLimit::new();

pub(crate) struct PushPort {
    push: Push,
    barrier: Barrier,
    config: PushConfig,
    /// `openapi.json`, with the keys of `session.index`.
    description: Bytes,
    keys: ArcSwap<Vec<Arc<Permissions>>>,
    /// For a node without keys.
    anybody: Arc<Permissions>,
    tls: Option<ClientTls>,
    /// How long a connection may be idle between two requests.
    keep_alive: Duration,
    /// For the connections that have shown a key.
    permits: Arc<Semaphore>,
    bodies: BodyReader,
}

/// One connection of a caller.
struct Caller {
    address: SocketAddr,
    /// Set by its first request with a right key.
    permit: OnceLock<OwnedSemaphorePermit>,
    admission: Arc<Admission>,
}

fn permissions(config: &PushConfig) -> Vec<Arc<Permissions>> {
    config.keys.iter().filter_map(Permissions::of).map(Arc::new).collect()
}

impl PushPort {
    pub(crate) fn new(
        io: &Io,
        config: PushConfig,
        has_push_app: bool,
        gateway: Option<Arc<Gateway>>,
        indexed_keys: &[String],
        tls: Option<ClientTls>,
        keep_alive: Duration,
    ) -> Self {
        io.cluster().has_http_api.store(true, Ordering::Relaxed);
        let keys: Value = indexed_keys.iter().map(|key| json!({"required": [key]})).collect();
        Self {
            description: OPENAPI.replace(INDEXED_KEYS, &keys.to_string()).into(),
            push: Push {
                io: io.clone(),
                max_keys: config.max_keys,
                has_push_app,
                gateway,
                recent_counts: Arc::default(),
            },
            barrier: Barrier::start(io.cluster()),
            keys: ArcSwap::from_pointee(permissions(&config)),
            anybody: Arc::default(),
            permits: Arc::new(Semaphore::new(config.max_connections)),
            bodies: BodyReader::new(config.max_body_bytes),
            config,
            tls,
            keep_alive,
        }
    }

    /// Admits calls by the keys of `config`. Returns false, and changes nothing, if that would
    /// admit everybody.
    pub(crate) fn replace_keys(&self, config: &PushConfig) -> bool {
        let keys = permissions(config);
        let is_safe = !keys.is_empty() || self.keys.load().is_empty();
        if is_safe {
            self.keys.store(Arc::new(keys));
        }
        is_safe
    }

    /// Answers calls until `stop` is cancelled. The connections run on `tasks`.
    pub(crate) async fn serve(
        self: Arc<Self>,
        listener: TcpListener,
        tasks: TaskTracker,
        stop: CancellationToken,
    ) {
        if let Ok(address) = listener.local_addr() {
            info!(%address, "push accepts calls");
        }
        let mut acceptor =
            GuardedAcceptor::new(listener, "push", self.config.max_connections.max(256));
        while let Some((stream, address, admission)) =
            stop.run_until_cancelled(acceptor.accept()).await
        {
            let (port, stop) = (self.clone(), stop.clone());
            tasks.spawn(async move {
                let caller = Caller { address, permit: OnceLock::new(), admission };
                let without_key = caller.admission.denied(sleep(READ_TIMEOUT));
                tokio::select! {
                    biased;
                    served = port.serve_connection(stream, &caller, &stop) => {
                        if let Err(error) = served {
                            debug!(%address, %error, "connection to the HTTP API failed");
                        }
                    }
                    () = without_key => debug!(%address, "caller of the HTTP API sent no key in time"),
                }
            });
        }
    }

    async fn serve_connection(
        &self,
        stream: TcpStream,
        caller: &Caller,
        stop: &CancellationToken,
    ) -> std::io::Result<()> {
        stream.set_nodelay(true)?;
        let stream = match &self.tls {
            Some(tls) => match stop.run_until_cancelled(tls.accept(stream)).await {
                Some(stream) => Either::Right(BoxedIo::new(stream?)),
                None => return Ok(()),
            },
            None => Either::Left(stream),
        };
        let service = service_fn(|request| async {
            Ok::<_, Infallible>(self.respond(request, caller).await)
        });
        let mut builder = http_server(self.keep_alive);
        builder.half_close(true);
        let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
        let served = tokio::select! {
            biased;
            served = &mut connection => served,
            () = stop.cancelled() => {
                connection.as_mut().graceful_shutdown();
                timeout(STOP_TIMEOUT, connection).await.unwrap_or(Ok(()))
            }
        };
        served.map_err(std::io::Error::other)
    }

    async fn respond(&self, request: Request<Incoming>, caller: &Caller) -> Response<Full<Bytes>> {
        let (head, mut body) = request.into_parts();
        let is_description = head.uri.path() == "/v1/openapi.json";
        if is_description && matches!(head.method, Method::GET | Method::HEAD) {
            return json_response(StatusCode::OK, self.description.clone());
        }
        let error = match self.call(&head, &mut body, caller).await {
            Ok(answer) => {
                let status = if answer.is_direct { StatusCode::ACCEPTED } else { StatusCode::OK };
                return json_response(status, answer.into_json());
            }
            Err(error) => error,
        };
        error.code.counter().add(1);
        debug!(address = %caller.address, code = error.code.as_str(), "push call failed");
        let mut response = json_response(error.status(), error.to_json());
        let mut set =
            |name, value| response.headers_mut().insert(name, HeaderValue::from_static(value));
        match error.status() {
            StatusCode::UNAUTHORIZED => set(header::WWW_AUTHENTICATE, "Bearer"),
            StatusCode::METHOD_NOT_ALLOWED => {
                set(header::ALLOW, if is_description { "GET, HEAD" } else { "POST" })
            }
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => {
                set(header::RETRY_AFTER, "1")
            }
            _ => None,
        };
        if caller.permit.get().is_none() || error.code == ErrorCode::SlowBody {
            set(header::CONNECTION, "close");
        }
        // With `Expect`, the caller has not sent the body yet.
        if !body.is_end_stream()
            && error.code != ErrorCode::SlowBody
            && !head.headers.contains_key(header::EXPECT)
        {
            self.push.io.cluster().spawn(async move {
                let mut body = Limited::new(body, MAX_DISCARDED_BYTES);
                let _late =
                    timeout(READ_TIMEOUT, async { while let Some(Ok(_)) = body.frame().await {} })
                        .await;
            });
        }
        response
    }

    async fn call(
        &self,
        head: &Parts,
        body: &mut Incoming,
        caller: &Caller,
    ) -> Result<Answer, CallError> {
        let name = call_name(head)?;
        let permissions = &*self.admit(&head.headers, caller)?;
        self.check_channel(&head.headers)?;
        let (body, permit) = self.bodies.read(body).await?;
        let once = idempotency(&head.headers, permissions, name, &body)?;
        let mut call = Call::parse(name, &body)?;
        call.check_events(&self.push.io)?;
        let _unfinished = self.push.wait_for_room_changes(&self.barrier, &mut call).await;
        // From here on, `raft.max_queued_bytes` limits the memory of waiting calls.
        drop((body, permit));
        let answer = self.push.run(call, permissions, once).await?;
        name.counter().add(1);
        Ok(answer)
    }

    /// An emitter that replaces one for Redis names its channel or key. With Redis, its calls would
    /// not have reached an application with another channel.
    fn check_channel(&self, headers: &HeaderMap) -> Result<(), CallError> {
        let Some(header) = headers.get("flotilla-channel") else { return Ok(()) };
        let channel = percent_decode(header.as_bytes()).decode_utf8_lossy();
        if !self.push.io.cluster().raft().read_state(|state| state.is_foreign_channel(&channel)) {
            return Ok(());
        }
        let problem = format!(
            "the emitter has the Redis channel or key {:?}, and the application of this cluster has \
             a different one; to reach this cluster's clients, use the application's channel or key",
            shorten(&channel)
        );
        Err(CallError::new(ErrorCode::OtherChannel, problem))
    }

    fn admit(&self, headers: &HeaderMap, caller: &Caller) -> Result<Arc<Permissions>, CallError> {
        let known = self.keys.load();
        let permissions = if known.is_empty() {
            if let Some(header) = relay_header(headers) {
                if WARNINGS.admit("relay") {
                    warn!(
                        header,
                        "push call from a browser or through a proxy rejected; set push.keys"
                    );
                }
                let problem = format!(
                    "a request with the header {header} comes from a browser or through a proxy, \
                     and needs a key; set push.keys"
                );
                return Err(CallError::new(ErrorCode::BadKey, problem));
            }
            &self.anybody
        } else {
            let offered = bearer(headers).map(keys::hash);
            known.iter().find(|key| Some(key.hash) == offered).ok_or_else(|| {
                if WARNINGS.admit("key") {
                    warn!(address = %caller.address, "push call rejected, because its key is not in push.keys");
                }
                CallError::new(ErrorCode::BadKey, "send the header `Authorization: Bearer` with one of push.keys")
            })?
        };
        if caller.permit.get().is_none() {
            let permit = self.permits.clone().try_acquire_owned().map_err(|_full| {
                CallError::new(
                    ErrorCode::Overloaded,
                    "this node has reached push.max_connections; reuse connections, or try again",
                )
            })?;
            caller.permit.get_or_init(|| permit);
            caller.admission.admit();
        }
        Ok(permissions.clone())
    }
}

fn call_name(head: &Parts) -> Result<CallName, CallError> {
    let path = head.uri.path().strip_prefix("/v1/").unwrap_or_default();
    let name = CallName::ALL.iter().find(|name| name.as_str() == path);
    match name {
        Some(name) if head.method == Method::POST => Ok(*name),
        Some(_) => Err(CallError::new(ErrorCode::BadMethod, "calls need the method POST")),
        None if path == "openapi.json" => {
            Err(CallError::new(ErrorCode::BadMethod, "this needs the method GET"))
        }
        None => {
            let names: Vec<_> = CallName::ALL.iter().map(|name| name.as_str()).collect();
            let problem =
                format!("the path is /v1/ and one of {}, or /v1/openapi.json", names.join(", "));
            Err(CallError::new(ErrorCode::UnknownCall, problem))
        }
    }
}

/// The key that the cluster remembers for a call, and the digest of the call. Callers with
/// different keys do not share idempotency keys.
fn idempotency(
    headers: &HeaderMap,
    caller: &Permissions,
    name: CallName,
    body: &[u8],
) -> Result<Option<([u8; 16], u64)>, CallError> {
    let Some(key) = idempotency_key(headers)? else { return Ok(None) };
    let key = Sha256::new().chain_update(caller.hash).chain_update(key).finalize();
    let digest = Sha256::new().chain_update(name.as_str()).chain_update(body).finalize();
    let expected = "a hash has 32 bytes";
    Ok(Some((
        *key.first_chunk().expect(expected),
        u64::from_be_bytes(*digest.first_chunk().expect(expected)),
    )))
}

fn json_response(status: StatusCode, json: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(json.into()));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
