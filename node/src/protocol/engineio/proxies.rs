//! Decides which proxies the server trusts, and finds the client's real address.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The proxies whose `X-Forwarded-For` and `X-Forwarded-Proto` headers the server trusts. Clients
/// can send these headers too, so by default the server trusts nobody.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Setting", into = "Setting")]
pub enum TrustProxy {
    #[default]
    Nobody,
    /// Trusts one hop: the direct peer, whatever its address. Only the address that this proxy
    /// adds counts, not what it received from another proxy. Use this only if clients cannot reach
    /// the node directly.
    Everybody,
    /// Proxies in these networks. There can be any number of them in a chain.
    Networks(Vec<IpNet>),
}

/// The form in the configuration.
#[derive(Clone, Serialize, Deserialize)]
#[serde(untagged, expecting = "must be true, false or a list of addresses and networks")]
enum Setting {
    Switch(bool),
    One(String),
    Many(Vec<String>),
}

/// The text is neither an address nor a network.
#[derive(Debug, thiserror::Error)]
#[error("\"{0}\" is neither an address nor a network such as 10.0.0.0/8")]
struct InvalidNetwork(String);

impl TryFrom<Setting> for TrustProxy {
    type Error = InvalidNetwork;

    fn try_from(setting: Setting) -> Result<Self, InvalidNetwork> {
        let networks = match setting {
            Setting::Switch(false) => return Ok(Self::Nobody),
            Setting::Switch(true) => return Ok(Self::Everybody),
            // Environment variables use this form.
            Setting::One(list) => list.split(',').map(network).collect::<Result<_, _>>(),
            Setting::Many(list) => list.iter().map(|text| network(text)).collect(),
        };
        networks.map(Self::Networks)
    }
}

impl From<TrustProxy> for Setting {
    fn from(trust: TrustProxy) -> Self {
        match trust {
            TrustProxy::Nobody => Self::Switch(false),
            TrustProxy::Everybody => Self::Switch(true),
            TrustProxy::Networks(networks) => {
                Self::Many(networks.iter().map(ToString::to_string).collect())
            }
        }
    }
}

fn network(text: &str) -> Result<IpNet, InvalidNetwork> {
    let text = text.trim();
    let address = text.parse::<IpAddr>().map(IpNet::from);
    address.or_else(|_| text.parse()).map_err(|_| InvalidNetwork(text.to_owned()))
}

impl TrustProxy {
    pub(crate) fn trusts(&self, peer: IpAddr) -> bool {
        match self {
            Self::Nobody => false,
            Self::Everybody => true,
            Self::Networks(networks) => {
                let peer = peer.to_canonical();
                networks.iter().any(|network| network.contains(&peer))
            }
        }
    }

    /// The client behind a stream from `peer`. `forwarded_for` contains the values of
    /// `X-Forwarded-For`, in order. The result is the last address that a trusted proxy has
    /// reported and that is not a trusted proxy itself.
    ///
    /// The port is 0 if it is unknown. It is known for the peer itself, and if the proxy reports
    /// it.
    pub fn client<'a>(
        &self,
        peer: SocketAddr,
        forwarded_for: impl DoubleEndedIterator<Item = &'a str>,
    ) -> SocketAddr {
        if self.trusts(peer.ip()) { self.client_of_proxy(peer, forwarded_for) } else { peer }
    }

    /// Like [`client`](Self::client), for a peer that has proven to be a proxy.
    pub(crate) fn client_of_proxy<'a>(
        &self,
        proxy: SocketAddr,
        forwarded_for: impl DoubleEndedIterator<Item = &'a str>,
    ) -> SocketAddr {
        let trusts_one_hop = *self == Self::Everybody;
        let mut client = proxy;
        let named = forwarded_for.rev().flat_map(|value| value.rsplit(','));
        for name in named {
            // The proxy does not know its client's address, and reports a word such as "unknown".
            // The proxy itself is then the last known address.
            let Some(address) = address(name.trim()) else { break };
            client = address;
            if trusts_one_hop || !self.trusts(client.ip()) {
                break;
            }
        }
        client
    }

    /// Whether the client behind a stream from `peer` uses TLS. For a trusted proxy, the last
    /// value of `X-Forwarded-Proto` decides. Otherwise the stream itself decides.
    pub fn is_secure(
        &self,
        peer: IpAddr,
        forwarded_proto: Option<&str>,
        is_stream_secure: bool,
    ) -> bool {
        match forwarded_proto.filter(|_| self.trusts(peer)) {
            Some(value) => {
                let scheme = value.rsplit(',').next().unwrap_or_default().trim();
                scheme.eq_ignore_ascii_case("https") || scheme.eq_ignore_ascii_case("wss")
            }
            None => is_stream_secure,
        }
    }
}

/// The first address of an `X-Forwarded-For`, whether or not it is trusted.
pub(crate) fn forwarded_origin(forwarded_for: &str) -> Option<IpAddr> {
    Some(address(forwarded_for.split(',').next()?.trim())?.ip().to_canonical())
}

/// Parses an address. Some proxies add the port.
fn address(text: &str) -> Option<SocketAddr> {
    let unbracketed = text.strip_prefix('[').and_then(|text| text.strip_suffix(']'));
    match unbracketed.unwrap_or(text).parse::<IpAddr>() {
        Ok(ip) => Some(SocketAddr::new(ip, 0)),
        Err(_) => text.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_is_the_first_address_in_each_form() {
        for list in ["1.2.3.4, 10.0.0.1", " 1.2.3.4:51234", "[::ffff:1.2.3.4]"] {
            assert_eq!(forwarded_origin(list), Some([1, 2, 3, 4].into()), "{list}");
        }
        assert_eq!(forwarded_origin("unknown, 1.2.3.4"), None);
    }

    fn trust(json: &str) -> TrustProxy {
        serde_json::from_str(json).unwrap()
    }

    fn client(trust: &TrustProxy, peer: &str, forwarded_for: &[&str]) -> String {
        let peer = SocketAddr::new(peer.parse().unwrap(), 1);
        trust.client(peer, forwarded_for.iter().copied()).to_string()
    }

    #[test]
    fn no_proxy_is_trusted_by_default() {
        assert_eq!(trust("false"), TrustProxy::default());
        assert_eq!(client(&trust("false"), "10.0.0.1", &["1.2.3.4"]), "10.0.0.1:1");
        assert!(!trust("false").is_secure([10, 0, 0, 1].into(), Some("https"), false));
    }

    #[test]
    fn proven_proxy_names_its_peer_and_only_listed_proxies_name_more() {
        let client = |setting| {
            let forwarded_for = ["6.6.6.6, 1.2.3.4", "127.0.0.1"].into_iter();
            trust(setting).client_of_proxy(([127, 0, 0, 1], 1).into(), forwarded_for).to_string()
        };
        assert_eq!(client("false"), "127.0.0.1:0");
        assert_eq!(client("true"), "127.0.0.1:0");
        assert_eq!(client(r#"["127.0.0.1"]"#), "1.2.3.4:0");
    }

    #[test]
    fn client_is_the_last_address_that_is_not_a_trusted_proxy() {
        let trust = trust(r#"["10.0.0.0/8", "192.168.0.7", "fd00::/8"]"#);
        let client = |peer, forwarded_for| client(&trust, peer, forwarded_for);
        assert_eq!(client("10.0.0.1", &["1.2.3.4"]), "1.2.3.4:0");
        assert_eq!(client("10.0.0.1", &["6.6.6.6, 1.2.3.4,10.9.9.9 , 192.168.0.7"]), "1.2.3.4:0");
        assert_eq!(client("10.0.0.1", &["6.6.6.6", "1.2.3.4", "fd00::5"]), "1.2.3.4:0");
        assert_eq!(client("::ffff:10.0.0.1", &["1.2.3.4:567"]), "1.2.3.4:567");
        assert_eq!(client("10.0.0.1", &["[2001:db8::1]"]), "[2001:db8::1]:0");
        assert_eq!(client("10.0.0.1", &["[2001:db8::1]:8"]), "[2001:db8::1]:8");
        // A client that sends a false header, and proxies that do not know their client.
        assert_eq!(client("9.9.9.9", &["1.2.3.4"]), "9.9.9.9:1");
        assert_eq!(client("10.0.0.1", &["1.2.3.4, unknown"]), "10.0.0.1:1");
        assert_eq!(client("10.0.0.1", &[""]), "10.0.0.1:1");
        assert_eq!(client("10.0.0.1", &[]), "10.0.0.1:1");
        // All addresses are trusted proxies. The first one is the farthest known address.
        assert_eq!(client("10.0.0.1", &["10.0.0.3, 10.0.0.2"]), "10.0.0.3:0");
    }

    #[test]
    fn only_the_last_forwarded_address_counts_if_one_hop_is_trusted() {
        assert_eq!(client(&trust("true"), "9.9.9.9", &["6.6.6.6, 1.2.3.4"]), "1.2.3.4:0");
    }

    #[test]
    fn last_forwarded_proto_of_a_trusted_proxy_decides_about_tls() {
        let trust = trust(r#""10.0.0.0/8, 192.168.0.7""#);
        let secure = |peer: [u8; 4], proto, own| trust.is_secure(peer.into(), proto, own);
        assert!(secure([10, 0, 0, 1], Some("https"), false));
        assert!(secure([192, 168, 0, 7], Some("http, WSS"), false));
        assert!(!secure([10, 0, 0, 1], Some("https, http"), true));
        assert!(!secure([9, 9, 9, 9], Some("https"), false));
        assert!(secure([9, 9, 9, 9], Some("http"), true));
        assert!(secure([10, 0, 0, 1], None, true));
    }

    #[test]
    fn invalid_networks_are_refused_by_name() {
        let refused = serde_json::from_str::<TrustProxy>(r#"["10.0.0.0/8","balancer"]"#);
        assert!(refused.unwrap_err().to_string().contains("balancer"));
        let refused = serde_json::from_str::<TrustProxy>("7").unwrap_err().to_string();
        assert!(refused.contains("a list of addresses"), "{refused}");
        for form in ["true", "false", r#"["10.0.0.0/8","1.2.3.4/32"]"#] {
            assert_eq!(serde_json::to_string(&trust(form)).unwrap(), form);
        }
    }
}
