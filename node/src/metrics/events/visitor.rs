//! Recognises a client across its connections, by hashes of its address and its credentials.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::num::NonZeroU32;

use serde_json::value::RawValue;

/// The parameters of Engine.IO, which are no credentials.
const ENGINE_PARAMETERS: [&str; 5] = ["EIO", "transport", "t", "sid", "b64"];

/// Each hash includes the ones before it.
#[derive(Clone, Copy)]
pub(crate) struct Visitor {
    /// A local or private address, which can be that of a proxy with many clients.
    pub(super) may_be_proxy: bool,
    pub(super) address: u64,
    /// With the user agent.
    pub(super) browser: u64,
    /// With the credentials of the handshake.
    pub(super) handshake: u64,
    /// With the `auth` of the CONNECT. Equal to `handshake` before the CONNECT.
    pub(super) login: u64,
}

impl Visitor {
    pub(crate) fn new<'a>(
        address: IpAddr,
        query: &str,
        header: impl Fn(&'static str) -> Option<&'a [u8]>,
    ) -> Self {
        let (may_be_proxy, address) = classify(address);
        let browser = hash((address, header("user-agent")));
        let is_own = |pair: &&str| {
            !ENGINE_PARAMETERS.contains(&pair.split_once('=').map_or(*pair, |(name, _)| name))
        };
        let headers = hash((browser, header("cookie"), header("authorization")));
        let handshake = query.split('&').filter(is_own).fold(headers, |sum, it| hash((sum, it)));
        Self { may_be_proxy, address, browser, handshake, login: handshake }
    }

    /// Equal for the attempts of one client, as long as its credentials stay the same.
    pub(crate) fn handshake_hash(self) -> u64 {
        self.handshake
    }

    /// Ignores the fields of a recovery, which differ at each attempt.
    pub(crate) fn with_auth(self, auth: Option<&str>) -> Self {
        let fields = auth.and_then(|it| serde_json::from_str::<BTreeMap<&str, &RawValue>>(it).ok());
        let own = fields.into_iter().flatten().filter(|it| !matches!(it.0, "pid" | "offset"));
        let add = |sum: u64, (name, value): (&str, &RawValue)| hash((sum, name, value.get()));
        Self { login: own.fold(self.handshake, add), ..self }
    }

    /// A visitor of which only the address counts, whatever the node has admitted from there.
    pub(crate) fn into_stranger(self) -> Self {
        let address = self.address;
        Self { may_be_proxy: false, address, browser: address, handshake: address, login: address }
    }
}

/// The hash of an address that is the client's own, as far as the node can tell.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PublicAddress(NonZeroU32);

impl PublicAddress {
    pub(crate) fn new(address: IpAddr) -> Option<Self> {
        let address = address.to_canonical();
        let is_internal = match address {
            // Kubernetes often gives its pods addresses of 100.64.0.0/10.
            IpAddr::V4(it) => it.is_link_local() || matches!(it.octets(), [100, 64..128, ..]),
            IpAddr::V6(it) => it.is_unicast_link_local(),
        };
        let (may_be_proxy, hash) = classify(address);
        NonZeroU32::new(hash as u32).filter(|_| !is_internal && !may_be_proxy).map(Self)
    }
}

/// Returns whether the address can be that of a proxy, and its hash.
fn classify(address: IpAddr) -> (bool, u64) {
    match address.to_canonical() {
        IpAddr::V4(it) => (it.is_loopback() || it.is_private(), hash(it)),
        // One machine may use all addresses of its /64.
        IpAddr::V6(it) => (it.is_loopback() || it.is_unique_local(), hash(&it.octets()[..8])),
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
