//! Sends requests to the admin port of a running node, and has the commands `leave` and `remove`.

use std::cell::Cell;
use std::error::Error;
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONNECTION, HOST};
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::runtime::Builder;
use tokio::time::timeout;

use super::terminal::{Failure, print_warnings};
use crate::config::{AdminToken, Args, AskedNode, FullConfig, Reader, SettingsReport, installed};

/// The sources that may set the admin port or its token.
#[derive(Clone, Copy)]
pub(super) struct Configure<'a> {
    /// Each `--config`. The closed `AskedNode` has only the first.
    pub(super) files: &'a [PathBuf],
    /// The program's own changes of the settings.
    pub(super) change: &'a dyn Fn(&mut FullConfig),
}

/// How long to wait for an answer. The cluster may take 10 s to remove a member.
const TIMEOUT: Duration = Duration::from_secs(15);

/// How long to wait for a node that leaves. It answers at the end of its drain.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3600);

/// How long to wait for a connection, if there is another address to try.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Asks the node to drain and to leave its cluster, and waits until it has.
pub(super) fn leave(node: &AskedNode, configure: Configure<'_>) -> Result<(), Failure> {
    let client = AdminClient::of_one_node(node, configure)?;
    let answer = client.send(Method::POST, "/leave", "", LEAVE_TIMEOUT)?;
    Ok(io::stdout().write_all(answer.as_bytes())?)
}

/// Removes a member that is gone for good.
pub(super) fn remove(
    node: &AskedNode,
    configure: Configure<'_>,
    member: &str,
) -> Result<(), Failure> {
    let answer = AdminClient::new(node, configure)?.post_text("/remove", member)?;
    Ok(io::stdout().write_all(answer.as_bytes())?)
}

/// Why a request has no response. Each variant has the address.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error("no node answers at {0} (see --admin): {1}")]
    Connect(String, io::Error),
    #[error("no node answers at {0} (see --admin): {1}")]
    Exchange(String, Box<dyn Error>),
    #[error("the node at {0} does not answer")]
    Timeout(String),
}

/// Sends requests to the admin port of a node.
pub(super) struct AdminClient {
    /// Never empty.
    addresses: Vec<String>,
    /// The index of the address that is tried first.
    current: Cell<usize>,
    token: Option<AdminToken>,
    token_warnings: Vec<String>,
}

impl AdminClient {
    /// For a command that any node can carry out.
    pub(super) fn new(node: &AskedNode, configure: Configure<'_>) -> Result<Self, Failure> {
        let mut settings =
            SettingsReport::read_files(&Args::default(), configure.files, Reader::Command)?;
        // The installed token must not go to an address that may belong to another cluster.
        let is_unnamed = node.admin.is_none() && configure.files.is_empty();
        let of_project = (is_unnamed && !settings.sets("admin.address"))
            .then(|| super::dev_cluster::running_port("admin"))
            .flatten();
        if is_unnamed && of_project.is_none() {
            settings = settings.or_installed();
        }
        let settings = settings.changed_by(configure.change);
        let mut token_warnings = settings.warnings();
        token_warnings.retain(|warning| warning.contains("admin.token"));
        let config = settings.into_config().base;
        let addresses = match &node.admin {
            Some(list) => {
                let parse = |text| parse_address(text, config.admin.address.port());
                list.split(',').map(parse).collect::<Result<_, _>>()?
            }
            None => vec![reachable(of_project.unwrap_or(config.admin.address)).to_string()],
        };
        let token = config.admin.token;
        Ok(Self { addresses, current: Cell::new(0), token, token_warnings })
    }

    /// For a command that stops the asked node. It must not go on to another one.
    pub(super) fn of_one_node(node: &AskedNode, configure: Configure<'_>) -> Result<Self, Failure> {
        let client = Self::new(node, configure)?;
        if client.addresses.len() > 1 {
            return Err("this command stops a node, so --admin must be a single address".into());
        }
        Ok(client)
    }

    pub(super) fn get(&self, path: &str) -> Result<String, Failure> {
        self.send(Method::GET, path, "", TIMEOUT)
    }

    pub(super) fn post(&self, path: &str, body: &Value) -> Result<String, Failure> {
        self.post_text(path, &body.to_string())
    }

    pub(super) fn post_text(&self, path: &str, body: &str) -> Result<String, Failure> {
        self.send(Method::POST, path, body, TIMEOUT)
    }

    /// Returns the answer. Fails with the reason of the node if it refuses the request.
    fn send(
        &self,
        method: Method,
        path: &str,
        body: &str,
        limit: Duration,
    ) -> Result<String, Failure> {
        let (status, text) = self.request(method, path, body, limit)?;
        let address = &self.addresses[self.current.get()];
        match status {
            // Each release lists its paths in this way.
            StatusCode::NOT_FOUND if text.contains("/metrics") => {
                Err(format!("the node at {address} has an older version").into())
            }
            StatusCode::NOT_FOUND => {
                Err(format!("{address} is not the admin port of a node; see admin.address").into())
            }
            status if status.is_success() => Ok(text),
            StatusCode::UNAUTHORIZED => {
                print_warnings(&self.token_warnings);
                let cause = if self.token.is_some() { "a wrong" } else { "no" };
                Err(format!(
                    "{}. This command has {cause} token: set FLOTILLA_ADMIN__TOKEN. On a node's \
                     machine, root can read the token in {}",
                    text.trim(),
                    installed::VARIABLES
                )
                .into())
            }
            _ => {
                print_warnings(&self.token_warnings);
                Err(text.trim().into())
            }
        }
    }

    /// Tries each address, until one takes the request. A read also goes on after a failure.
    pub(super) fn request(
        &self,
        method: Method,
        path: &str,
        body: &str,
        limit: Duration,
    ) -> Result<(StatusCode, String), RequestError> {
        let mut untried = self.addresses.len();
        loop {
            untried -= 1;
            let address = &self.addresses[self.current.get()];
            let failed = |error: Box<dyn Error>| RequestError::Exchange(address.clone(), error);
            let mut request = Request::builder().uri(path).header(HOST, address);
            if let Some(token) = self.token.as_ref().filter(|_| method == Method::POST) {
                request = request.header(AUTHORIZATION, token.authorization());
            }
            let request = request.method(method.clone()).header(CONNECTION, "close");
            let request = request.body(Full::new(Bytes::from(body.to_owned())));
            let request = request.map_err(|error| failed(error.into()))?;
            let runtime = Builder::new_current_thread().enable_all().build();
            let runtime = runtime.map_err(|error| failed(error.into()))?;

            let mut is_connected = false;
            let response = runtime.block_on(async {
                let late = |_elapsed| RequestError::Timeout(address.clone());
                let connect_limit = if untried > 0 { CONNECT_TIMEOUT } else { limit };
                let stream =
                    timeout(connect_limit, TcpStream::connect(address)).await.map_err(late)?;
                let stream =
                    stream.map_err(|error| RequestError::Connect(address.clone(), error))?;
                is_connected = true;
                timeout(limit, exchange(stream, request)).await.map_err(late)?.map_err(failed)
            });
            if response.is_ok() || untried == 0 {
                return response;
            }
            self.current.set((self.current.get() + 1) % self.addresses.len());
            if is_connected && method != Method::GET {
                return response;
            }
        }
    }
}

/// Reads a host, an address or a URL of `--admin`.
fn parse_address(text: &str, default_port: u16) -> Result<String, String> {
    let text = text.trim();
    let rest = text.strip_prefix("http://").unwrap_or(text);
    if rest.contains("://") {
        return Err(format!("--admin {text}: the admin port supports only http://"));
    }
    match rest.split('/').next().unwrap_or_default() {
        "" => Err("--admin has an empty address".to_owned()),
        host if !host.contains(':') || host.ends_with(']') => Ok(format!("{host}:{default_port}")),
        address => Ok(address.to_owned()),
    }
}

/// A node that listens at all addresses can be reached at the loopback address.
fn reachable(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        // `[::]` serves IPv4 too, and many containers have no `::1`.
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    address
}

pub(super) async fn exchange(
    stream: TcpStream,
    request: Request<Full<Bytes>>,
) -> Result<(StatusCode, String), Box<dyn Error>> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let answer = async {
        let response = sender.send_request(request).await?;
        let status = response.status();
        let body = response.into_body().collect().await?.to_bytes();
        Ok::<_, hyper::Error>((status, String::from_utf8_lossy(&body).into_owned()))
    };
    // The connection moves bytes only while it is polled. If it fails, the answer fails, too.
    let (answer, _ended) = tokio::join!(answer, connection);
    Ok(answer?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admin_port_is_a_host_an_address_or_a_url() {
        let parse = |text| parse_address(text, 4001);
        for text in ["n1", " n1:4001", "http://n1", "http://n1:4001/status"] {
            assert_eq!(parse(text).as_deref(), Ok("n1:4001"), "{text}");
        }
        assert_eq!(parse("http://[::1]/").as_deref(), Ok("[::1]:4001"));
        assert!(parse("https://n1").is_err() && parse("").is_err());
    }

    #[test]
    fn node_that_listens_everywhere_is_asked_on_this_machine() {
        let reachable = |address: &str| reachable(address.parse().unwrap()).to_string();
        assert_eq!(reachable("0.0.0.0:4001"), "127.0.0.1:4001");
        assert_eq!(reachable("[::]:4001"), "127.0.0.1:4001");
        assert_eq!(reachable("10.0.0.1:4001"), "10.0.0.1:4001");
    }
}
