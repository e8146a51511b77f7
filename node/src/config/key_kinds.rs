//! Lists the keys that are read in a special way.

/// Keys without a section.
pub(super) const TOP_LEVEL: [&str; 5] =
    ["apps", "data_dir", "drain_delay", "drain_rate", "drain_timeout"];

/// Keys whose values are secret. For each `KEY`, `KEY_file` names a file with the value.
pub(super) const SECRETS: [&str; 7] = [
    "admin.token",
    "admin_ui.password",
    "auth.secrets",
    "cluster.secret",
    "gateway.keys",
    "push.keys",
    "session.secrets",
];

/// Keys whose values are lists. In the environment and in flags, commas separate the items.
pub(super) const LISTS: [&str; 16] = [
    "apps",
    "auth.namespaces",
    "auth.secrets",
    "auth.session_claims",
    "cluster.secret",
    "cluster.seeds",
    "engine.cors.allowed_headers",
    "engine.cors.exposed_headers",
    "engine.cors.methods",
    "engine.cors_origins",
    "engine.transports",
    "gateway.keys",
    "push.keys",
    "session.index",
    "session.secrets",
    "session.sources",
];

/// The addresses at which a node listens, each with the port that it has if it names none.
pub(super) const LISTENING: [(&str, u16); 5] = [
    ("listen.address", 3001),
    ("admin.address", 4001),
    ("cluster.address", 5001),
    ("gateway.address", 6001),
    ("push.address", 7001),
];

/// The key of a section that holds its secret, without the section.
pub(super) fn secret_of(section: &str) -> Option<&'static str> {
    SECRETS.into_iter().find_map(|key| key.strip_prefix(section)?.strip_prefix('.'))
}
