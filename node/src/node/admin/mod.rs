//! Serves operators over HTTP, on a port of its own: health, readiness, metrics, the status of the
//! cluster with a page that shows it, and requests that change something.

mod access;
mod cluster_report;
mod readiness_thread;
mod status_page;

use std::convert::Infallible;
use std::future::pending;
use std::io::Cursor;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::{ALLOW, CONTENT_TYPE, WWW_AUTHENTICATE};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, info};

use crate::net::{Admission, GuardedAcceptor, http_server};
use crate::node::telemetry::Exporter;
use crate::operations::diagnostics::{Diagnostics, ServiceMonitor, ServiceStatus};
use crate::operations::rebalance::Rebalancer;
use crate::transport::skip_proxy_header;
use access::{AccessDenied, Source};

pub(crate) use crate::config::AdminToken;
pub(crate) use cluster_report::StatusReport;
pub(crate) use cluster_report::{ClusterReport, MemberReport};

/// Returns the reason if the check fails.
type Check = dyn Fn() -> Result<(), String> + Send + Sync;

/// What operators can see of the cluster, and change in it.
pub(crate) trait Operations: Send + Sync + 'static {
    /// Called for each request for `/status`, and must be quick.
    fn report(&self) -> ClusterReport;

    /// Removes a member that is gone for good, by its name or id. Returns the result, or the
    /// reason why the member stays, as a sentence for operators.
    fn remove(&self, member: String) -> BoxFuture<'static, Result<String, String>>;

    /// Prepares this node to leave its cluster for good with its next drain. The future resolves
    /// once it is no member any more, with a sentence for operators. The error says why the node
    /// must not leave.
    fn leave(&self) -> Result<BoxFuture<'static, String>, String> {
        Err("this node cannot leave its cluster".to_owned())
    }
}

/// The HTTP service of the admin port.
pub(crate) struct Admin {
    exporter: Exporter,
    ready: Box<Check>,
    healthy: Box<Check>,
    drain: CancellationToken,
    operations: Option<Box<dyn Operations>>,
    diagnostics: Option<Diagnostics>,
    rebalancer: Option<Arc<Rebalancer>>,
    monitor: Option<Arc<ServiceMonitor>>,
    token: Option<AdminToken>,
}

/// How many connections may be open. One more closes the oldest, because anybody may connect. Those
/// that wait for a `/leave` or a `/remove` do not count.
const MAX_CONNECTIONS: usize = 64;

/// How long a client may take to send a request's head, and again for the body of `/remove`.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the answer to `/leave` may take to be sent, while the node stops.
const LAST_ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The longest body of a request. It is the name or the id of a node.
const MAX_BODY_BYTES: usize = 256;

/// The longest body of `/explain`, `/watch` and `/rebalance`. The largest body of push fits, with
/// its quotes escaped.
const MAX_QUERY_BYTES: usize = 32 << 20;

impl Admin {
    /// `ready` returns the reason if the node does not serve clients. It is called for each
    /// request, and must be quick. `drain` is cancelled when an operator asks the node to stop.
    pub(crate) fn new(
        exporter: Exporter,
        ready: impl Fn() -> Result<(), String> + Send + Sync + 'static,
        drain: CancellationToken,
    ) -> Self {
        Self {
            exporter,
            ready: Box::new(ready),
            healthy: Box::new(|| Ok(())),
            drain,
            operations: None,
            diagnostics: None,
            rebalancer: None,
            monitor: None,
            token: None,
        }
    }

    /// Also serves `/status`, `/leave` and `/remove`, and the status page at `/`.
    pub(crate) fn with_operations(mut self, operations: impl Operations) -> Self {
        self.operations = Some(Box::new(operations));
        self
    }

    /// Also serves `/explain` and `/watch`.
    pub(crate) fn with_diagnostics(mut self, diagnostics: Diagnostics) -> Self {
        self.diagnostics = Some(diagnostics);
        self
    }

    /// Also serves `/rebalance`.
    pub(crate) fn with_rebalancer(mut self, rebalancer: Arc<Rebalancer>) -> Self {
        self.rebalancer = Some(rebalancer);
        self
    }

    /// Adds the workers and queues of all nodes to `/status`.
    pub(crate) fn with_monitor(mut self, monitor: Arc<ServiceMonitor>) -> Self {
        self.monitor = Some(monitor);
        self
    }

    /// With a token, all requests that change something must carry it.
    pub(crate) fn with_token(mut self, token: Option<AdminToken>) -> Self {
        self.token = token;
        self
    }

    /// `healthy` returns the reason if the node must be restarted. Like `ready`, it is called for
    /// each request.
    pub(crate) fn with_health(
        mut self,
        healthy: impl Fn() -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.healthy = Box::new(healthy);
        self
    }

    /// Answers requests until `shutdown`. The connections run on `tasks`, and also end at
    /// `shutdown`.
    pub(crate) async fn serve(
        self: Arc<Self>,
        listener: TcpListener,
        tasks: TaskTracker,
        shutdown: CancellationToken,
    ) {
        let mut acceptor = GuardedAcceptor::new(listener, "admin", MAX_CONNECTIONS);
        while let Some((stream, address, admission)) =
            shutdown.run_until_cancelled(acceptor.accept()).await
        {
            let (admin, shutdown) = (self.clone(), shutdown.clone());
            tasks.spawn(admin.serve_until_displaced(stream, address.ip(), admission, shutdown));
        }
    }

    async fn serve_until_displaced(
        self: Arc<Self>,
        stream: TcpStream,
        address: IpAddr,
        admission: Arc<Admission>,
        shutdown: CancellationToken,
    ) {
        tokio::select! {
            biased;
            () = self.serve_connection(stream, address, &admission, &shutdown) => {}
            () = admission.denied(pending()) => {
                debug!(%address, "too many connections to the admin port; closed the oldest");
            }
        }
    }

    async fn serve_connection(
        &self,
        mut stream: TcpStream,
        address: IpAddr,
        admission: &Admission,
        shutdown: &CancellationToken,
    ) {
        // Some balancers put this header before their checks. It gives no right, so anybody may.
        let skipped = tokio::time::timeout(HEADER_TIMEOUT, skip_proxy_header(&mut stream));
        let Some(Ok(Ok((is_proxied, first_bytes)))) = shutdown.run_until_cancelled(skipped).await
        else {
            return debug!(%address, "admin connection sent no request");
        };
        let from = if is_proxied { Source::Proxy } else { Source::Direct(address) };
        let (reader, writer) = stream.split();
        let stream = tokio::io::join(Cursor::new(first_bytes).chain(reader), writer);
        let asked_to_leave = &CancellationToken::new();
        let service = service_fn(|request: Request<Incoming>| async move {
            let (head, body) = request.into_parts();
            let path = path_of(&head);
            if let Some(diagnostics) = &self.diagnostics
                && matches!(path, "/explain" | "/watch")
            {
                let serve = |body: Bytes| async move {
                    match path {
                        "/explain" => diagnostics.explain(&body).await,
                        _ => diagnostics.watch(&body).await,
                    }
                };
                return Ok(self.serve_json(&head, from, body, serve).await);
            }
            if let Some(rebalancer) = self.rebalancer.as_ref().filter(|_| path == "/rebalance") {
                let serve = |body: Bytes| async move { rebalancer.serve(&body).await };
                return Ok(self.serve_json(&head, from, body, serve).await);
            }
            if let Some(operations) = self.operations.as_deref()
                && path == "/status"
                && matches!(head.method, Method::GET | Method::HEAD)
            {
                return Ok(self.report(operations).await);
            }
            let waits = head.method == Method::POST && matches!(path, "/leave" | "/remove");
            let Some(operations) = self.operations.as_deref().filter(|_| waits) else {
                return Ok::<_, Infallible>(self.answer(&head, from));
            };
            if let Err(denied) = self.check(&head, from) {
                return Ok(refuse(denied));
            }
            admission.admit();
            Ok(if path == "/leave" {
                asked_to_leave.cancel();
                self.leave(operations, shutdown).await
            } else {
                Self::remove(operations, body).await
            })
        });
        let connection =
            http_server(HEADER_TIMEOUT).serve_connection(TokioIo::new(stream), service);
        let mut connection = pin!(connection);
        tokio::select! {
            () = shutdown.cancelled() => {
                if asked_to_leave.is_cancelled() {
                    connection.as_mut().graceful_shutdown();
                    // If this fails, the operator sees that the connection has ended.
                    let _ = tokio::time::timeout(LAST_ANSWER_TIMEOUT, connection).await;
                }
            }
            ended = &mut connection => {
                if let Err(error) = ended {
                    debug!(%error, "admin connection failed");
                }
            }
        }
    }

    /// Answers the requests that do not wait for other nodes.
    fn answer(&self, head: &Parts, from: Source) -> Response<Full<Bytes>> {
        let method = &head.method;
        let reads = method == Method::GET || method == Method::HEAD;
        match path_of(head) {
            "/" if reads && self.operations.is_some() && status_page::is_wanted(&head.headers) => {
                status_page::response()
            }
            "/metrics" if reads => {
                let mut response = plain(StatusCode::OK, self.exporter.render());
                let format = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
                response.headers_mut().insert(CONTENT_TYPE, format);
                response
            }
            "/healthz" if reads => probe_response((self.healthy)(), "ok\n"),
            "/readyz" if reads => probe_response((self.ready)(), "ready\n"),
            "/drain" if method == Method::POST => {
                if let Err(denied) = self.check(head, from) {
                    return refuse(denied);
                }
                info!("drain requested on the admin port");
                self.drain.cancel();
                plain(StatusCode::ACCEPTED, "draining\n")
            }
            "/metrics" | "/healthz" | "/readyz" | "/status" => not_allowed("GET, HEAD"),
            "/drain" | "/leave" | "/remove" => not_allowed("POST"),
            _ => plain(
                StatusCode::NOT_FOUND,
                "the available paths are /metrics, /healthz, /readyz, /status, /drain, /leave and \
                 /remove\n",
            ),
        }
    }

    /// These requests move clients or show their data, so they need the permission for a change.
    async fn serve_json<F: Future<Output = Result<String, String>>>(
        &self,
        head: &Parts,
        from: Source,
        body: Incoming,
        serve: impl FnOnce(Bytes) -> F,
    ) -> Response<Full<Bytes>> {
        if head.method != Method::POST {
            return not_allowed("POST");
        }
        if let Err(denied) = self.check(head, from) {
            return refuse(denied);
        }
        let body = Limited::new(body, MAX_QUERY_BYTES).collect();
        let Ok(Ok(body)) = tokio::time::timeout(HEADER_TIMEOUT, body).await else {
            return plain(StatusCode::BAD_REQUEST, "send a body of at most 32 MiB\n");
        };
        let answer = serve(body.to_bytes()).await;
        answer.map_or_else(|reason| plain(StatusCode::CONFLICT, reason + "\n"), json_response)
    }

    /// Checks a request that changes something. See [`access::check`].
    fn check(&self, head: &Parts, from: Source) -> Result<(), AccessDenied> {
        access::check(self.token.as_ref(), &head.headers, from)
    }

    async fn report(&self, operations: &dyn Operations) -> Response<Full<Bytes>> {
        let services = match &self.monitor {
            Some(monitor) => monitor.status().await,
            None => ServiceStatus::default(),
        };
        let mut cluster = operations.report();
        cluster.problems.extend(services.problems);
        for member in &mut cluster.members {
            member.admin_port = services.admin_ports.get(&member.id).copied();
        }
        let report = StatusReport {
            cluster,
            degraded: !services.warnings.is_empty(),
            warnings: [services.warnings, services.table_warnings].concat(),
            has_gateway: services.has_gateway,
            workers: services.workers,
            workers_unknown: services.workers_unknown,
        };
        json_response(serde_json::to_string_pretty(&report).expect("a report is plain values"))
    }

    /// Drains the node, and answers once it has left its cluster, or stops without that.
    async fn leave(
        &self,
        operations: &dyn Operations,
        shutdown: &CancellationToken,
    ) -> Response<Full<Bytes>> {
        let left = match operations.leave() {
            Ok(left) => left,
            Err(reason) => return plain(StatusCode::CONFLICT, reason + "\n"),
        };
        info!("leave requested on the admin port");
        self.drain.cancel();
        tokio::select! {
            biased;
            result = left => plain(StatusCode::OK, result + "\n"),
            () = shutdown.cancelled() => plain(
                StatusCode::CONFLICT,
                "the node has stopped, but may still be a member: run flotilla status on another \
                 node. If there is no quorum, start this node again\n",
            ),
        }
    }

    /// Removes the member that the body names.
    async fn remove(operations: &dyn Operations, body: Incoming) -> Response<Full<Bytes>> {
        let body = Limited::new(body, MAX_BODY_BYTES).collect();
        let Ok(Ok(body)) = tokio::time::timeout(HEADER_TIMEOUT, body).await else {
            return plain(StatusCode::BAD_REQUEST, "send the name or the id of a node\n");
        };
        let member = String::from_utf8_lossy(&body.to_bytes()).trim().to_owned();
        match operations.remove(member).await {
            Ok(result) => plain(StatusCode::OK, result + "\n"),
            Err(reason) => plain(StatusCode::CONFLICT, reason + "\n"),
        }
    }
}

/// A proxy that replaces its prefix `/x` by `/` sends `//status`.
fn path_of(head: &Parts) -> &str {
    let path = head.uri.path();
    path.strip_prefix('/').filter(|rest| rest.starts_with('/')).unwrap_or(path)
}

fn refuse(denied: AccessDenied) -> Response<Full<Bytes>> {
    let status = match denied {
        AccessDenied::NoToken => StatusCode::UNAUTHORIZED,
        AccessDenied::NotLocal | AccessDenied::Relayed(_) => StatusCode::FORBIDDEN,
    };
    let mut response = plain(status, format!("{denied}\n"));
    if denied == AccessDenied::NoToken {
        response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

fn probe_response(check: Result<(), String>, ok_text: &'static str) -> Response<Full<Bytes>> {
    match check {
        Ok(()) => plain(StatusCode::OK, ok_text),
        Err(reason) => plain(StatusCode::SERVICE_UNAVAILABLE, reason + "\n"),
    }
}

fn plain(status: StatusCode, text: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(text.into()));
    *response.status_mut() = status;
    let format = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, format);
    response
}

fn json_response(json: String) -> Response<Full<Bytes>> {
    let mut response = plain(StatusCode::OK, json + "\n");
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

fn not_allowed(methods: &'static str) -> Response<Full<Bytes>> {
    let mut response = plain(StatusCode::METHOD_NOT_ALLOWED, "method not allowed\n");
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(methods));
    response
}

#[cfg(test)]
mod tests;
