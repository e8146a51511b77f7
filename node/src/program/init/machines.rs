//! Checks the addresses and the domain of a cluster. What passes has no character with a meaning
//! in a shell, in TOML, in YAML, or for HAProxy and systemd.

use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, de};

const EXAMPLE: &str = "as in --nodes 10.0.0.1,10.0.0.2,10.0.0.3";

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Machines {
    pub(super) nodes: Nodes,
    #[serde(deserialize_with = "read_domain")]
    pub(super) domain: String,
    /// The only machine that runs the application. With `None`, each one does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) app_on: Option<IpAddr>,
    #[serde(flatten)]
    pub(super) folders: super::app_folders::AppFolders,
}

/// At least three different addresses of one family.
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(super) struct Nodes(Vec<IpAddr>);

impl Nodes {
    pub(super) fn voters(&self) -> usize {
        if self.0.len() < 5 { 3 } else { 5 }
    }

    pub(super) fn could_form_two_clusters(&self) -> bool {
        self.0.len() >= 2 * self.voters()
    }

    pub(super) fn are_ipv6(&self) -> bool {
        self.0[0].is_ipv6()
    }

    pub(super) fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address)
    }

    pub(super) fn has_same_addresses(&self, other: &Self) -> bool {
        self.0.len() == other.0.len() && self.0.iter().all(|it| other.contains(*it))
    }

    /// The other addresses, as words of a command.
    pub(super) fn without(&self, address: IpAddr) -> String {
        let others = self.0.iter().filter(|it| **it != address);
        others.map(IpAddr::to_string).collect::<Vec<_>>().join(" ")
    }

    /// The same addresses, beginning with `first`.
    pub(super) fn with_first(&self, first: Option<IpAddr>) -> Self {
        let mut addresses = self.0.clone();
        addresses.sort_by_key(|it| Some(*it) != first);
        Self(addresses)
    }

    /// Returns the addresses that `other` has too, and those that it lacks.
    pub(super) fn split_by(&self, other: &Self) -> (Vec<String>, Vec<String>) {
        let select = |is_shared| {
            let selected = self.0.iter().filter(|it| other.0.contains(it) == is_shared);
            selected.map(IpAddr::to_string).collect()
        };
        (select(true), select(false))
    }

    /// Joins one text for each address.
    pub(super) fn list(&self, separator: &str, text: impl Fn(IpAddr) -> String) -> String {
        self.0.iter().copied().map(text).collect::<Vec<_>>().join(separator)
    }

    /// Like [`list`](Self::list), for the addresses with a port.
    pub(super) fn list_at(
        &self,
        port: u16,
        separator: &str,
        text: impl Fn(SocketAddr) -> String,
    ) -> String {
        self.list(separator, |address| text(SocketAddr::new(address, port)))
    }
}

impl FromStr for Nodes {
    type Err = String;

    fn from_str(list: &str) -> Result<Self, String> {
        if list.trim().parse::<i64>().is_ok() {
            return Err(format!(
                "expected the addresses of the machines, not their number, {EXAMPLE}. \
                 For several nodes on this machine, use flotilla dev --nodes 3"
            ));
        }
        let mut nodes: Vec<IpAddr> = Vec::new();
        for text in list.split(',') {
            let address = parse_address(text.trim())?;
            if nodes.contains(&address) {
                return Err(format!("{address} appears twice; each node needs its own machine"));
            }
            if nodes.first().is_some_and(|first| first.is_ipv6() != address.is_ipv6()) {
                return Err("the addresses must be all IPv4 or all IPv6".to_owned());
            }
            nodes.push(address);
        }
        if nodes.len() < 3 {
            return Err(format!("a cluster needs three machines to survive a failure, {EXAMPLE}"));
        }
        Ok(Self(nodes))
    }
}

impl TryFrom<String> for Nodes {
    type Error = String;

    fn try_from(list: String) -> Result<Self, String> {
        list.parse()
    }
}

impl From<Nodes> for String {
    fn from(nodes: Nodes) -> Self {
        nodes.list(",", |address| address.to_string())
    }
}

fn parse_address(text: &str) -> Result<IpAddr, String> {
    let Ok(address) = text.parse().map(|it: IpAddr| it.to_canonical()) else {
        return Err(format!(
            "{text:?} is not an IP address; do not use host names or ports, {EXAMPLE}"
        ));
    };
    let is_special = match address {
        IpAddr::V4(address) => address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    if is_special || address.is_unspecified() || address.is_multicast() {
        return Err(format!("other machines cannot connect to {address}; use a private address"));
    }
    Ok(address)
}

pub(super) fn parse_domain(text: &str) -> Result<String, String> {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
            && label.trim_matches('-') == label
    };
    let name = text.strip_suffix('.').unwrap_or(text);
    let is_address = name.chars().all(|c| c.is_ascii_digit() || c == '.');
    if name.len() > 253 || is_address || !name.split('.').all(is_label) {
        return Err(
            "expected a DNS name such as chat.example.com, in ASCII, and without https://, \
                    a port or a path"
                .to_owned(),
        );
    }
    Ok(name.to_ascii_lowercase())
}

fn read_domain<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    parse_domain(&String::deserialize(from)?).map_err(de::Error::custom)
}
