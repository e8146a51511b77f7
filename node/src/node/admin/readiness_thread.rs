//! Responds to `/readyz` from a thread of its own, so that a busy node does not look like a dead one.
//!
//! Under a flood of events, a task can wait for the clients' threads for many seconds. A load
//! balancer would take that for silence, and disconnect all clients. Every other request still
//! runs on the clients' threads, so that `/healthz` notices if these hang.

use std::convert::Infallible;
use std::future::{pending, ready};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::Request;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, error, info, warn};

use super::{Admin, HEADER_TIMEOUT, MAX_CONNECTIONS, probe_response};
use crate::net::{Admission, GuardedAcceptor, http_server};
use crate::raft::OwnThreads;

const CHECK: &[u8] = b"GET /readyz ";

/// A node whose tasks wait this long for a thread should get no new clients.
const BUSY_AFTER: Duration = Duration::from_secs(3);

const BUSY: &str = "overloaded: the threads for clients are busy or blocked";

const TURN_INTERVAL: Duration = Duration::from_secs(1);

struct ReadinessThread {
    admin: Arc<Admin>,
    clients: Handle,
    tasks: TaskTracker,
    shutdown: CancellationToken,
    is_busy: AtomicBool,
}

impl Admin {
    /// Like [`serve`](Self::serve). The thread ends with this future.
    pub(crate) async fn serve_with_readiness_thread(
        self: Arc<Self>,
        listener: TcpListener,
        tasks: TaskTracker,
        shutdown: CancellationToken,
    ) {
        let thread = match OwnThreads::start("readiness", 1) {
            Ok(thread) => thread,
            Err(error) => {
                warn!(%error, "cannot start a thread for readiness checks");
                return self.serve(listener, tasks, shutdown).await;
            }
        };
        let port = Arc::new(ReadinessThread {
            admin: self,
            clients: Handle::current(),
            tasks,
            shutdown: shutdown.clone(),
            is_busy: AtomicBool::new(false),
        });
        // A socket belongs to the runtime that has registered it.
        let listener = listener.into_std();
        let served = thread.handle().spawn(shutdown.run_until_cancelled_owned(async move {
            match listener.and_then(TcpListener::from_std) {
                Ok(listener) => {
                    tokio::join!(port.accept(listener), port.watch_clients());
                }
                Err(error) => error!(%error, "cannot serve the admin port"),
            }
        }));
        // A panic has been reported already.
        let _ = served.await;
    }
}

impl ReadinessThread {
    async fn watch_clients(&self) {
        loop {
            // A task from another thread overtakes the waiting ones. After a yield, it is the last.
            let mut turn = self.clients.spawn(tokio::task::yield_now());
            let is_busy = timeout(BUSY_AFTER, &mut turn).await.is_err();
            match (self.is_busy.swap(is_busy, Ordering::Relaxed), is_busy) {
                (false, true) => warn!("node is not ready, because its threads are overloaded"),
                (true, false) => info!("node is no longer overloaded"),
                _ => {}
            }
            if is_busy {
                // An error means that the runtime has ended, and this thread ends with it.
                let _ = turn.await;
            }
            sleep(TURN_INTERVAL).await;
        }
    }

    async fn accept(self: &Arc<Self>, listener: TcpListener) {
        let mut acceptor = GuardedAcceptor::new(listener, "admin", MAX_CONNECTIONS);
        loop {
            let (stream, address, admission) = acceptor.accept().await;
            let port = self.clone();
            self.tasks.spawn(async move {
                tokio::select! {
                    biased;
                    routed = port.route(stream, address.ip(), admission.clone()) => {
                        if let Err(error) = routed {
                            debug!(%address, %error, "admin connection failed");
                        }
                    }
                    () = admission.denied(pending()) => {
                        debug!(%address, "too many connections to the admin port; closed the oldest");
                    }
                    () = port.shutdown.cancelled() => {}
                }
            });
        }
    }

    /// Responds to a check, and gives any other connection to the clients' threads.
    async fn route(
        &self,
        stream: TcpStream,
        address: IpAddr,
        admission: Arc<Admission>,
    ) -> io::Result<()> {
        let mut start = [0; CHECK.len()];
        timeout(HEADER_TIMEOUT, stream.peek(&mut start)).await??;
        if start != CHECK {
            let stream = stream.into_std()?;
            let stream = {
                let _clients = self.clients.enter();
                TcpStream::from_std(stream)?
            };
            let (admin, shutdown) = (self.admin.clone(), self.shutdown.clone());
            let served = admin.serve_until_displaced(stream, address, admission, shutdown);
            self.tasks.spawn_on(served, &self.clients);
            return Ok(());
        }
        let service = service_fn(|_: Request<Incoming>| {
            let is_busy = self.is_busy.load(Ordering::Relaxed);
            let load = if is_busy { Err(BUSY.to_owned()) } else { Ok(()) };
            ready(Ok::<_, Infallible>(probe_response((self.admin.ready)().and(load), "ready\n")))
        });
        // The next request of this connection could be another one.
        let mut server = http_server(HEADER_TIMEOUT);
        let connection = server.keep_alive(false).serve_connection(TokioIo::new(stream), service);
        connection.await.map_err(io::Error::other)
    }
}
