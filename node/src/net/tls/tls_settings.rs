//! The settings of TLS: `listen.tls`, `cluster.tls` and `cluster.secret`.

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Deserializer};

/// The key `listen.tls`: the certificate that clients see. The files are read again when they
/// change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ListenTls {
    /// A file in PEM: the certificate, and the intermediate ones up to the CA.
    pub certificate: PathBuf,
    /// A file in PEM: the private key of the certificate.
    pub key: PathBuf,
}

/// The key `cluster.tls`: the certificates with which nodes recognise each other. The files are
/// read again when they change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ClusterTls {
    /// A file in PEM: the CA of the nodes, or several. Each certificate from them admits a node.
    pub ca: PathBuf,
    /// A file in PEM: the certificate of this node, and the intermediate ones up to the CA.
    pub certificate: PathBuf,
    /// A file in PEM: the private key of the certificate.
    pub key: PathBuf,
}

/// A secret that all nodes of a cluster know. Its `Debug` output does not show it.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct ClusterSecret(String);

impl ClusterSecret {
    /// The length of the shortest secret. 32 random hexadecimal digits cannot be guessed.
    pub(crate) const MIN_LEN: usize = 32;

    /// The secret without leading and trailing white space.
    pub(crate) fn text(&self) -> &str {
        self.0.trim()
    }
}

impl<T: Into<String>> From<T> for ClusterSecret {
    fn from(text: T) -> Self {
        Self(text.into())
    }
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterSecret(…)")
    }
}

/// Reads `cluster.secret`: one text, or a list.
pub(crate) fn read_secrets<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<ClusterSecret>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "must be a string, or a list of two while it is replaced")]
    enum Secrets {
        One(ClusterSecret),
        Several(Vec<ClusterSecret>),
    }
    Ok(match Secrets::deserialize(deserializer)? {
        Secrets::One(secret) => vec![secret],
        Secrets::Several(secrets) => secrets,
    })
}
