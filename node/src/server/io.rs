//! Starts the server, and defines its methods that concern no single namespace.

use std::sync::Arc;

use super::base::connect_error::ConnectError;
use super::base::server_settings::Settings;
use super::handlers::guard::{self, Middleware};
use super::namespace::{middleware, server_side};
use super::objects::server_object::Io;
use super::objects::socket_object::Socket;
use crate::adapter::Cluster;

impl Io {
    /// Creates a server. [`Node`](crate::node::Node) makes this call: applications get the server
    /// from the node.
    pub(crate) fn new(cluster: Arc<Cluster>, settings: Settings) -> Self {
        let questions = cluster.questions();
        let copy_queue = Arc::default();
        let io = Self::without_tasks(cluster, settings, Arc::downgrade(&copy_queue));
        io.cluster().spawn(io.clone().copy_data(copy_queue));
        if let Some(questions) = questions {
            io.cluster().spawn(server_side::answer_questions(io.clone(), questions));
        }
        io.report_denied_handshakes();
        io
    }

    /// Registers middleware for all namespaces. It runs for each client that connects to a
    /// namespace, before the middleware of that namespace. If it returns an error, the client gets
    /// a `connect_error`.
    pub fn with<F, Fut>(&self, middleware: F) -> &Self
    where
        F: Fn(Socket) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), ConnectError>> + Send + 'static,
    {
        let middleware = middleware::boxed(middleware);
        self.add_middleware(&middleware);
        self
    }

    /// Like [`with`](Self::with): see [`NamespaceHandle::guard`](super::NamespaceHandle::guard).
    ///
    /// ```
    /// # use flotilla::prelude::*;
    /// use flotilla::extractors::Rejection;
    ///
    /// # async fn example(io: Io) -> anyhow::Result<()> {
    /// io.guard(async |session: Session| match session.get().get("banned") {
    ///     Some(_) => Err(Rejection::new("banned")),
    ///     None => Ok(()),
    /// });
    /// # Ok(())
    /// # }
    /// ```
    pub fn guard<Args>(&self, middleware: impl Middleware<Args>) -> &Self {
        self.with(guard::adapt(middleware))
    }

    /// Whether a namespace, a parent of dynamic ones, or middleware has been registered.
    pub(crate) fn has_application(&self) -> bool {
        !self.namespaces().is_empty()
            || !self.0.parents.load().is_empty()
            || !self.middleware().is_empty()
    }

    /// Whether this node leads the cluster. This is false before another node can lead, so for a
    /// moment no node may lead. For work that one node does for all, use
    /// [`run_on_one_node`](Self::run_on_one_node).
    pub fn is_leader(&self) -> bool {
        self.cluster().raft().is_only_leader()
    }
}
