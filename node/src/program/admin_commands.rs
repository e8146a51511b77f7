//! The commands that ask a running node at its admin port: `status`, `drain`, `leave` and
//! `remove`.

use std::error::Error;
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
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

use super::terminal::{Failure, print_warnings};
use crate::admin::{ClusterReport, MemberReport, StatusReport};
use crate::config::{AdminToken, Args, AskedNode, FullConfig, SettingsReport};

/// The program's own changes of the settings, which may set the admin port or its token.
pub(super) type Configure<'a> = &'a dyn Fn(&mut FullConfig);

/// How long to wait for an answer. The cluster may take 10 s to remove a member.
const TIMEOUT: Duration = Duration::from_secs(15);

/// How long to wait for a node that leaves. It answers at the end of its drain.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3600);

/// Shows the members of the cluster, and what is wrong.
pub(super) fn status(
    node: &AskedNode,
    configure: Configure<'_>,
    json: bool,
) -> Result<(), Failure> {
    let answer = ask(node, configure, Method::GET, "/status", "", TIMEOUT)?;
    let text = if json { answer } else { describe_status(&serde_json::from_str(&answer)?) };
    Ok(io::stdout().write_all(text.as_bytes())?)
}

/// Asks the node to drain and stop. Does not wait for that.
pub(super) fn drain(node: &AskedNode, configure: Configure<'_>) -> Result<(), Failure> {
    let answer = ask(node, configure, Method::POST, "/drain", "", TIMEOUT)?;
    Ok(io::stdout().write_all(answer.as_bytes())?)
}

/// Asks the node to drain and to leave its cluster, and waits until it has.
pub(super) fn leave(node: &AskedNode, configure: Configure<'_>) -> Result<(), Failure> {
    let answer = ask(node, configure, Method::POST, "/leave", "", LEAVE_TIMEOUT)?;
    Ok(io::stdout().write_all(answer.as_bytes())?)
}

/// Removes a member that is gone for good.
pub(super) fn remove(
    node: &AskedNode,
    configure: Configure<'_>,
    member: &str,
) -> Result<(), Failure> {
    let answer = ask(node, configure, Method::POST, "/remove", member, TIMEOUT)?;
    Ok(io::stdout().write_all(answer.as_bytes())?)
}

fn ask(
    node: &AskedNode,
    configure: Configure<'_>,
    method: Method,
    path: &str,
    body: &str,
    limit: Duration,
) -> Result<String, Failure> {
    AdminClient::new(node, configure)?.send(method, path, body, limit)
}

/// Sends requests to the admin port of one node.
pub(super) struct AdminClient {
    address: String,
    token: Option<AdminToken>,
    token_warnings: Vec<String>,
}

impl AdminClient {
    pub(super) fn new(node: &AskedNode, configure: Configure<'_>) -> Result<Self, Failure> {
        let args = Args { config: node.config.clone(), ..Args::default() };
        let settings = SettingsReport::read_for_command(&args)?.changed_by(configure);
        let mut token_warnings = settings.warnings();
        token_warnings.retain(|warning| warning.contains("admin.token"));
        let config = settings.into_config().base;
        let address = match &node.admin {
            Some(host) if !host.contains(':') || host.ends_with(']') => {
                format!("{host}:{}", config.admin.address.port())
            }
            Some(address) => address.clone(),
            None => reachable(config.admin.address).to_string(),
        };
        Ok(Self { address, token: config.admin_options.token, token_warnings })
    }

    pub(super) fn post(&self, path: &str, body: &Value) -> Result<String, Failure> {
        self.send(Method::POST, path, &body.to_string(), TIMEOUT)
    }

    /// Returns the answer. Fails with the reason of the node if it refuses the request.
    fn send(
        &self,
        method: Method,
        path: &str,
        body: &str,
        limit: Duration,
    ) -> Result<String, Failure> {
        let Self { address, token, token_warnings } = self;
        let mut request = Request::builder().uri(path).header(HOST, address);
        if let Some(token) = token.as_ref().filter(|_| method == Method::POST) {
            request = request.header(AUTHORIZATION, token.authorization());
        }
        let request = request.method(method).header(CONNECTION, "close");
        let request = request.body(Full::new(Bytes::from(body.to_owned())))?;

        let runtime = Builder::new_current_thread().enable_all().build()?;
        let answered = runtime
            .block_on(async { tokio::time::timeout(limit, exchange(address, request)).await });
        let (status, text) = match answered {
            Ok(Ok(answer)) => answer,
            Ok(Err(error)) => {
                return Err(format!("no node answers at {address} (see --admin): {error}").into());
            }
            Err(_elapsed) => return Err(format!("the node at {address} does not answer").into()),
        };
        match status {
            StatusCode::NOT_FOUND => {
                Err(format!("the node at {address} has an older version").into())
            }
            status if status.is_success() => Ok(text),
            _ => {
                print_warnings(token_warnings);
                Err(text.trim().into())
            }
        }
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

async fn exchange(
    address: &str,
    request: Request<Full<Bytes>>,
) -> Result<(StatusCode, String), Box<dyn Error>> {
    let stream = TcpStream::connect(address).await?;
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

fn describe_status(status: &StatusReport) -> String {
    let mut text = describe(&status.cluster);
    if !status.warnings.is_empty() {
        text += "\nWarnings:\n";
        text.extend(status.warnings.iter().map(|warning| format!("- {warning}\n")));
    }
    text
}

/// Lays out a report for people: a table of the members, and the problems.
fn describe(report: &ClusterReport) -> String {
    let headings = ["NAME", "ROLE", "STATE", "VERSION", "SOCKETS", "LAG", "ADDRESS"];
    let mut rows = vec![headings.map(str::to_owned)];
    rows.extend(report.members.iter().map(cells));
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let widths: [usize; 7] = std::array::from_fn(width);
    let mut text = String::new();
    for row in &rows {
        let padded = row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}"));
        text += padded.collect::<Vec<_>>().join("  ").trim_end();
        text.push('\n');
    }
    let ClusterReport { node, clients, feature_level, .. } = report;
    text += &format!("\n{node} has {clients} clients. Feature level: {feature_level}\n");
    if report.problems.is_empty() {
        text += "All is well\n";
    } else {
        text += "\nProblems:\n";
        text.extend(report.problems.iter().map(|problem| format!("- {problem}\n")));
    }
    text
}

/// A member's row in the table.
fn cells(member: &MemberReport) -> [String; 7] {
    let MemberReport { name, role, state, version, address, .. } = member;
    let lag = member.lag.map_or_else(|| "?".to_owned(), |lag| lag.to_string());
    let sockets = member.sockets.to_string();
    [name, role, state, version, &sockets, &lag, address].map(String::clone)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_is_a_table_with_the_problems_below() {
        let member = |name: &str, state: &str, lag| MemberReport {
            name: name.to_owned(),
            role: "voter".to_owned(),
            state: state.to_owned(),
            version: "0.1.1".to_owned(),
            address: "10.0.0.1:5001".to_owned(),
            sockets: 12,
            lag,
            ..MemberReport::default()
        };
        let mut report = ClusterReport {
            node: "n1".to_owned(),
            clients: 7,
            feature_level: 2,
            members: vec![member("n1", "alive", Some(0)), member("long-name", "down", None)],
            ..ClusterReport::default()
        };
        let table = "\
NAME       ROLE   STATE  VERSION  SOCKETS  LAG  ADDRESS
n1         voter  alive  0.1.1    12       0    10.0.0.1:5001
long-name  voter  down   0.1.1    12       ?    10.0.0.1:5001

n1 has 7 clients. Feature level: 2
";
        assert_eq!(describe(&report), format!("{table}All is well\n"));
        report.problems = vec!["long-name is down".to_owned()];
        assert_eq!(describe(&report), format!("{table}\nProblems:\n- long-name is down\n"));
    }

    #[test]
    fn node_that_listens_everywhere_is_asked_on_this_machine() {
        let reachable = |address: &str| reachable(address.parse().unwrap()).to_string();
        assert_eq!(reachable("0.0.0.0:4001"), "127.0.0.1:4001");
        assert_eq!(reachable("[::]:4001"), "127.0.0.1:4001");
        assert_eq!(reachable("10.0.0.1:4001"), "10.0.0.1:4001");
    }
}
