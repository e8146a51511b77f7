//! Runs an application of controllers: a node, and the server to which they are bound.

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::config::FullConfig;
use crate::dialects::controllers::{RouteError, SocketServer};
use crate::node::{DrainError, Node, RunError, StartError};
use crate::util::errors::write_with_causes;

type Register = dyn Fn(&SocketServer) -> Result<(), RouteError> + Send + Sync;

/// A node whose application consists of [controllers](crate::dialects::controllers).
///
/// Dropping it does not stop the node. [`stop`](Self::stop) does, and so does [`run`](Self::run)
/// when the node is asked to stop.
pub struct ControllerApplication {
    config: FullConfig,
    register: Box<Register>,
    running: Option<(Node, SocketServer)>,
    url: Option<String>,
}

/// Why an application does not start.
#[derive(thiserror::Error)]
pub enum ApplicationError {
    #[error("the application is already running")]
    Running,
    #[error(transparent)]
    Route(#[from] RouteError),
    #[error(transparent)]
    Start(#[from] StartError),
}

impl fmt::Debug for ApplicationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_with_causes(self, f)
    }
}

impl ControllerApplication {
    /// Creates an application without starting it. Each start calls `register`, which registers
    /// the controllers.
    pub fn new_full(
        config: FullConfig,
        register: impl Fn(&SocketServer) -> Result<(), RouteError> + Send + Sync + 'static,
    ) -> Self {
        Self { config, register: Box::new(register), running: None, url: None }
    }

    /// Starts the node. It accepts clients once it is a member of a cluster with a leader.
    /// `node().ready()` waits for that.
    pub async fn start(&mut self) -> Result<(), ApplicationError> {
        if self.running.is_some() {
            return Err(ApplicationError::Running);
        }
        let mut registered = None;
        let register = &self.register;
        let node = Node::start_full(self.config.clone(), |io| {
            let server = SocketServer::new(io);
            registered = Some(register(&server).map(|()| server));
        });
        let node = node.await?;
        match registered.expect("a node that starts has registered its application") {
            Ok(server) => {
                self.url =
                    Some(url(node.addresses().listen, self.config.base.listen.tls.is_some()));
                self.running = Some((node, server));
                Ok(())
            }
            Err(error) => {
                // The registration has failed, so its error is returned, and not one of the drain.
                let _ = node.drain().await;
                Err(error.into())
            }
        }
    }

    /// Stops the node: it accepts no more clients, closes every connection, and waits until all
    /// tasks have ended. The application can be started again.
    pub async fn stop(&mut self) -> Result<(), DrainError> {
        match self.running.take() {
            Some((node, _)) => node.drain().await,
            None => Ok(()),
        }
    }

    /// Runs the started node until it is asked to stop or fails, and then stops it, like
    /// [`Node::run`].
    pub async fn run(&mut self) -> Result<(), RunError> {
        match self.running.take() {
            Some((node, _)) => node.run().await,
            None => Ok(()),
        }
    }

    pub fn is_listening(&self) -> bool {
        self.running.is_some()
    }

    /// The URL for clients on this machine, once the node has been started. It remains after a
    /// stop.
    pub fn url(&self) -> Option<&str> {
        self.url.as_deref()
    }

    /// `None` unless the node runs.
    pub fn server(&self) -> Option<&SocketServer> {
        self.running.as_ref().map(|(_, server)| server)
    }

    /// `None` unless the node runs.
    pub fn node(&self) -> Option<&Node> {
        self.running.as_ref().map(|(node, _)| node)
    }
}

/// If the node listens at all addresses, the URL has the loopback address.
fn url(mut listen: SocketAddr, is_tls: bool) -> String {
    if listen.ip().is_unspecified() {
        listen.set_ip(match listen {
            SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        });
    }
    let scheme = if is_tls { "https" } else { "http" };
    format!("{scheme}://{listen}")
}

impl fmt::Debug for ControllerApplication {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ControllerApplication").field("url", &self.url).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_can_connect_to_the_url() {
        assert_eq!(url("127.0.0.1:443".parse().unwrap(), true), "https://127.0.0.1:443");
        let url = |listen: &str| url(listen.parse().unwrap(), false);
        assert_eq!(url("127.0.0.2:3001"), "http://127.0.0.2:3001");
        assert_eq!(url("0.0.0.0:3001"), "http://127.0.0.1:3001");
        assert_eq!(url("[::]:3001"), "http://[::1]:3001");
    }
}
