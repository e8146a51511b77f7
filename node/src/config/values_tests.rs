//! Tries wrong values for every key. The error must name the key and its place, and give a reason
//! that an operator understands.

use std::fs;

use super::ConfigError;
use super::table::SETTINGS;
use super::{Args, FullConfig};

/// Reads settings from the text of a file.
fn load(text: &str) -> Result<FullConfig, String> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.toml");
    fs::write(&path, text).unwrap();
    let args = Args { config: Some(path.clone()), ..Args::default() };
    let said = |error: ConfigError| error.to_string().replace(&*path.to_string_lossy(), "file");
    FullConfig::from_sources(&args, []).map_err(said)
}

/// Returns the error for a wrong value of a key.
fn refused(key: &str, value: &str) -> String {
    match load(&format!("{key} = {value}\n")) {
        Err(error) => error,
        Ok(_) => panic!("{key} = {value} is accepted"),
    }
}

/// The keys, grouped by the type of their values.
const SWITCHES: &[&str] = &[
    "cluster.allow_plain",
    "admin_ui.readonly",
    "gateway.one_process",
    "gateway.prefer_own_workers",
    "gateway.redeliver",
    "engine.add_trailing_slash",
    "engine.allow_eio3",
    "engine.allow_upgrades",
    "engine.check_origin",
    "engine.cookie.http_only",
    "engine.cookie.partitioned",
    "engine.cookie.secure",
    "engine.cors.credentials",
    "engine.cors.preflight_continue",
    "namespaces.\"/\".recovery.skip_middlewares",
    "session.cookie.http_only",
    "session.cookie.secure",
    "session.require_signed",
    "session.required",
    "socketio.cleanup_empty_child_namespaces",
    "socketio.serve_client",
];
const DURATIONS: &[&str] = &[
    "cluster.lease",
    "cluster.stall_grace",
    "drain_delay",
    "drain_timeout",
    "engine.cookie.max_age",
    "engine.cors.max_age",
    "engine.ping_interval",
    "engine.ping_timeout",
    "engine.upgrade_timeout",
    "listen.keep_alive",
    "namespaces.\"/\".recovery.max_age",
    "raft.election_timeout_max",
    "raft.election_timeout_min",
    "raft.gather_interval",
    "raft.heartbeat_interval",
    "raft.propose_timeout",
    "raft.replace_voter_after",
    "session.cookie.max_age",
    "session.max_age",
    "gateway.no_worker_timeout",
    "gateway.save_timeout",
    "gateway.worker_timeout",
    "socketio.connect_timeout",
];
const NUMBERS: &[&str] = &[
    "cluster.bootstrap_expect",
    "cluster.max_feature_level",
    "drain_rate",
    "engine.cors.options_success_status",
    "engine.http_compression.level",
    "engine.http_compression.threshold_bytes",
    "engine.max_payload_bytes",
    "engine.websocket_compression.level",
    "engine.websocket_compression.threshold_bytes",
    "limits.address_rate",
    "limits.connection_rate",
    "limits.event_rate",
    "namespaces.\"/\".recovery.max_bytes",
    "node.threads",
    "gateway.max_data_bytes",
    "gateway.max_message_bytes",
    "gateway.max_pending_bytes",
    "gateway.max_pending_frames",
    "gateway.max_waiting_bytes",
    "gateway.max_waiting_events",
    "gateway.max_workers",
    "outbox.max_bytes",
    "outbox.max_packets",
    "outbox.max_total_bytes",
    "raft.max_queued_bytes",
    "raft.max_queued_changes",
    "raft.parcel_bytes",
    "raft.snapshot_interval",
    "raft.threads",
    "session.max_bytes",
    "session.max_total_bytes",
    "socketio.max_attachments",
    "socketio.max_depth",
    "socketio.max_elements",
    "push.max_body_bytes",
    "push.max_connections",
    "push.max_keys",
];
/// Keys that allow only a few words.
const WORDS: &[&str] = &[
    "admin_ui.mode",
    "engine.cookie.priority",
    "engine.cookie.same_site",
    "gateway.placement",
    "log.format",
    "namespaces.\"/\".delivery",
    "node.scheduling",
    "outbox.policy",
    "raft.durability",
    "session.cookie.same_site",
    "socketio.parser",
];
const ADDRESSES: &[&str] = &[
    "admin.address",
    "cluster.address",
    "cluster.advertise",
    "gateway.address",
    "listen.address",
    "push.address",
];
const TEXTS: &[&str] = &[
    "admin.token",
    "auth.audience",
    "auth.claims.user",
    "auth.jwks_proxy",
    "auth.issuer",
    "auth.jwks",
    "cluster.tls.ca",
    "cluster.tls.certificate",
    "cluster.tls.key",
    "admin_ui.dir",
    "admin_ui.password",
    "admin_ui.username",
    "data_dir",
    "engine.cookie.domain",
    "engine.cookie.name",
    "engine.cookie.path",
    "engine.path",
    "listen.tls.certificate",
    "listen.tls.key",
    "log.filter",
    "session.auth_field",
    "session.cookie.domain",
    "session.cookie.name",
    "session.cookie.path",
    "session.query_parameter",
    "socketio.client_dir",
];
const LISTS: &[&str] = &[
    "apps",
    "auth.namespaces",
    "auth.claims.audience",
    "auth.rooms",
    "auth.secrets",
    "auth.session_claims",
    "push.keys",
    "cluster.seeds",
    "engine.cors.allowed_headers",
    "engine.cors.exposed_headers",
    "engine.cors.methods",
    "engine.transports",
    "session.index",
    "gateway.keys",
    "session.secrets",
    "session.sources",
];
const SECTIONS: &[&str] = &[
    "admin",
    "admin_ui",
    "auth",
    "push",
    "gateway",
    "cluster",
    "engine",
    "engine.cookie",
    "engine.cors",
    "engine.http_compression",
    "engine.websocket_compression",
    "limits",
    "listen",
    "log",
    "namespaces",
    "node",
    "outbox",
    "raft",
    "session",
    "session.cookie",
    "socketio",
];

/// Words that only a Rust programmer understands. No error may contain them.
const RUST: &[&str] = &[
    "usize",
    "u16",
    "u32",
    "u64",
    "i64",
    "i128",
    "nonzero",
    "NonZero",
    "struct ",
    "enum ",
    "Config",
    "untagged",
    "variant",
    "newtype",
    "invalid type",
    "invalid value",
    "sequence",
    "a map",
    "path string",
    "Option",
];

#[test]
fn value_of_another_type_is_refused_in_words_for_operators() {
    let of = |keys: &[&'static str], values: &'static [&str]| {
        let pairs = keys.iter().flat_map(|key| values.iter().map(|value| (*key, *value)));
        pairs.collect::<Vec<_>>()
    };
    let number = &["-1", "1.5", "true", "\"\"", "\"many\"", "[]", "{}", "'9999999999999999999999'"];
    let cases = [
        of(SWITCHES, &["0", "-1", "1.5", "\"\"", "\"yes\"", "[]", "{}"]),
        of(DURATIONS, &["0", "5", "-1", "1.5", "true", "\"\"", "\"5\"", "\"-5s\"", "[]", "{}"]),
        of(NUMBERS, number),
        of(WORDS, &["0", "-1", "1.5", "true", "\"\"", "\"maybe\"", "[]", "{}"]),
        of(ADDRESSES, &["3001", "-1", "true", "\"\"", "\"3001\"", "\"a b:1\"", "[]", "{}"]),
        of(TEXTS, &["0", "-1", "1.5", "true", "[]", "{}"]),
        of(LISTS, &["0", "-1", "1.5", "true", "\"\"", "{}", "[[]]", "[true]", "[{}]"]),
        of(SECTIONS, &["0", "-1", "1.5", "\"\"", "\"on\""]),
        of(&["cluster.secret"], &["0", "1.5", "true", "\"\"", "{}", "[1]", "[\"short\"]"]),
        of(&["node.name"], &["1.5", "true", "\"\"", "\"two words\"", "[]", "{}"]),
        of(
            &["engine.trust_proxy", "listen.proxy_protocol"],
            &["0", "\"\"", "\"balancer\"", "[1]", "{}"],
        ),
        of(&["engine.cors_origins"], &["0", "true", "[1]", "{}"]),
        of(&["engine.cors.origin"], &["0", "{}", "[1]"]),
    ];
    for (key, value) in cases.concat() {
        let error = refused(key, value);
        let plain = key.replace('"', "");
        assert!(error.starts_with(&format!("file:1: {plain}")), "{key} = {value}: {error}");
        for word in RUST {
            let reason = error.trim_start_matches(&format!("file:1: {plain}"));
            assert!(!reason.contains(word), "{key} = {value}: {error}");
        }
    }
}

/// This needs no entry in the lists above.
#[test]
fn every_declared_key_refuses_wrong_values_in_words_for_operators() {
    for key in SETTINGS.iter().map(|setting| setting.key) {
        for value in ["1.5", "[[]]", "{ unknown = 1.5 }"] {
            let error = refused(key, value);
            let reason = error.strip_prefix(&format!("file:1: {key}"));
            let is_plain = |reason: &str| !RUST.iter().any(|word| reason.contains(word));
            assert!(reason.is_some_and(is_plain), "{key} = {value}: {error}");
        }
    }
}

#[test]
fn section_may_be_empty_or_a_list_of_its_values() {
    assert_eq!(load("[push]\n[listen]\n[session.cookie]").unwrap(), FullConfig::default());
    assert_eq!(load("listen = ['[::]:7']").unwrap().base.listen.address.port(), 7);
}

#[test]
fn error_names_the_expected_value() {
    let cases = [
        ("node.threads", "-1", "-1 is not a whole number, 1 or more"),
        ("raft.threads", "\"two\"", "\"two\" is not a whole number, 0 or more"),
        ("engine.allow_eio3", "1", "1 is not true or false"),
        ("drain_timeout", "20", "20 is not a duration with its unit, such as 300ms, 25s or 2m"),
        ("listen.address", "3001", "3001 is not an address with a port, such as 127.0.0.1:3001"),
        ("listen.address", "\"x\"", "must be an address with a port, such as 127.0.0.1:3001"),
        (
            "apps",
            "[\"chess\"]",
            "\"chess\" is not one of relay, admin, conformance, engine-echo, gateway, push",
        ),
        ("engine.cookie", "7", "7 is not true, false or a table"),
        ("raft", "\"on\"", "\"on\" is not a table of settings"),
        ("node.name", "true", "must be a string"),
    ];
    for (key, value, reason) in cases {
        let error = refused(key, value);
        assert!(error.ends_with(&format!(": {reason}")), "{error}");
    }
}

/// Values that have the right type but cannot work: the key, the value, and a part of the reason.
const UNUSABLE: &[(&str, &str, &str)] = &[
    ("data_dir", "\"\"", "must not be empty"),
    ("drain_delay", "\"2days\"", "must not exceed a day"),
    ("drain_rate", "0", "1 or more"),
    ("drain_timeout", "\"0s\"", "more than zero"),
    ("drain_timeout", "\"9999999years\"", "must not exceed a day"),
    ("node.threads", "0", "1 or more"),
    ("node.threads", "100000", "at most 1024"),
    ("listen.keep_alive", "\"0s\"", "more than zero"),
    ("limits.event_rate", "0", "1 or more"),
    ("limits.connection_rate", "2000000", "at most 1000000"),
    ("admin.address", "\"127.0.0.1:3001\"", "must differ from listen.address"),
    ("admin.token", "\"short\"", "16 to 256"),
    ("admin.token", "\"sixteen or more letters\"", "without spaces"),
    ("admin_ui.dir", "\"\"", "has no index.html"),
    ("admin_ui.password", "\"short\"", "at least 12 characters"),
    ("admin_ui.username", "\"\"", "must not be empty"),
    ("apps", "['gateway', 'relay']", "only with admin"),
    ("gateway.keys", "['short']", "at least 16"),
    ("gateway.keys", "['sha256:0123456789abcdef']", "64 hexadecimal"),
    ("gateway.max_pending_frames", "0", "more than zero"),
    ("gateway.placement", "'single'", "needs the gateway application"),
    ("gateway.placement", "'query:'", "query:NAME"),
    ("apps", "['push']", "needs auth.namespaces"),
    ("push.address", "'0.0.0.0:7001'", "`flotilla key` generates a key"),
    ("push.keys", "['short']", "at least 16"),
    ("push.keys", "[{key = '0123456789abcdef', scopes = ['write']}]", "emit, manage, read, token"),
    ("push.keys", "[{key = '0123456789abcdef', namespaces = ['chat']}]", "with a slash"),
    ("push.max_body_bytes", "0", "from 1024"),
    ("push.max_keys", "0", "from 1 to"),
    ("auth.namespaces", "['/']", "needs auth.secrets or auth.jwks"),
    ("auth.secrets", "['short']", "at least 32"),
    ("auth.secrets", "['0123456789abcdef0123456789abcdef']", "no client would need a token"),
    ("auth.jwks", "'/nowhere.json'", "https://, or a file"),
    ("auth.jwks", "'https://example.com/keys'", "is needed with auth.jwks"),
    ("session.max_total_bytes", "1", "at least 1048576"),
    ("cluster.address", "\"http://10.0.0.1:5001\"", "host:port"),
    ("cluster.address", "\"fd00::1:7\"", "write [fd00::1]:7"),
    ("cluster.address", "\"10.0.0.1:99999\"", "host:port"),
    ("cluster.advertise", "\"n1:0\"", "connect to"),
    ("cluster.seeds", "[\"n1\"]", "\"n1\" is not host:port"),
    ("cluster.seeds", "[\"\"]", "host:port"),
    ("cluster.bootstrap_expect", "0", "from 1 to 64"),
    ("cluster.bootstrap_expect", "100000", "from 1 to 64"),
    ("cluster.lease", "\"0s\"", "from 1s to 1h"),
    ("cluster.secret", "\"0123456789\"", "`flotilla secret` prints a new one"),
    ("cluster.tls.ca", "\"/dev/null\"", "no certificate in PEM"),
    ("listen.tls.certificate", "\"/nowhere.pem\"", "/nowhere.pem cannot be read"),
    ("cluster.lease", "\"9999999years\"", "from 1s to 1h"),
    ("cluster.stall_grace", "\"0s\"", "`1ms` to `1h`"),
    ("cluster.stall_grace", "\"2h\"", "`1ms` to `1h`"),
    ("raft.threads", "100000", "at most 1024"),
    ("raft.heartbeat_interval", "\"0s\"", "at least 1ms"),
    ("raft.heartbeat_interval", "\"1us\"", "at least 1ms"),
    ("raft.heartbeat_interval", "\"1day\"", "half of election_timeout_min"),
    ("raft.election_timeout_min", "\"0s\"", "half of election_timeout_min"),
    ("raft.election_timeout_min", "\"1h\"", "more than election_timeout_min"),
    ("raft.election_timeout_max", "\"0s\"", "more than election_timeout_min"),
    ("raft.election_timeout_max", "\"2s\"", "half of cluster.lease"),
    ("raft.election_timeout_max", "\"9999999years\"", "half of cluster.lease"),
    ("raft.gather_interval", "\"1s\"", "at most heartbeat_interval"),
    ("raft.propose_timeout", "\"0s\"", "from 100ms to 1h"),
    ("raft.propose_timeout", "\"9999999years\"", "from 100ms to 1h"),
    ("raft.max_queued_changes", "0", "at least 1"),
    ("raft.max_queued_bytes", "0", "at least 1048576"),
    ("raft.snapshot_interval", "0", "from 100"),
    ("raft.snapshot_interval", "9223372036854775807", "from 100"),
    ("raft.replace_voter_after", "\"0s\"", "at least cluster.lease"),
    ("raft.replace_voter_after", "\"9999999years\"", "at most 30 days"),
    ("engine.path", "\"\"", "start with a slash"),
    ("engine.path", "\"/a b\"", "as it appears in a URL"),
    ("engine.ping_interval", "\"0s\"", "more than zero"),
    ("engine.ping_timeout", "\"2days\"", "a day"),
    ("engine.upgrade_timeout", "\"0s\"", "more than zero"),
    ("engine.max_payload_bytes", "0", "from 1024"),
    ("engine.max_payload_bytes", "9223372036854775807", "from 1024"),
    ("engine.transports", "[]", "at least one"),
    ("engine.cors_origins", "[\"foo\"]", "https://example.com"),
    ("engine.cors_origins", "[\"/(/\"]", "invalid regular expression"),
    ("engine.cors.origin", "\"foo\"", "https://example.com"),
    ("engine.cors.methods", "[\"\"]", "list of names"),
    ("engine.cookie.name", "\"\"", "token"),
    ("engine.cookie.path", "\"a\"", "start with a slash"),
    ("engine.cookie.max_age", "\"0s\"", "at least a second"),
    ("engine.http_compression.level", "0", "from 1 to 9"),
    ("engine.websocket_compression.level", "0", "from 1 to 9"),
    ("engine.trust_proxy", "[\"10.0.0.0/99\"]", "neither an address nor a network"),
    ("socketio.connect_timeout", "\"0s\"", "more than zero"),
    ("socketio.connect_timeout", "\"9999999years\"", "a day"),
    ("socketio.max_attachments", "9", "from 10 to 1000"),
    ("socketio.max_elements", "200000", "from 100 to 4096"),
    ("socketio.max_depth", "128", "from 100 to 127"),
    ("socketio.client_dir", "\"\"", "not a directory"),
    ("session.max_age", "\"0s\"", "from one second to one year"),
    ("session.max_bytes", "0", "from 64 bytes"),
    ("session.auth_field", "\"\"", "must not be empty"),
    ("session.query_parameter", "\"sid\"", "Engine.IO parameter"),
    ("session.index", "[\"\"]", "names of keys"),
    ("session.secrets", "[\"\"]", "must not be empty"),
    ("session.cookie.max_age", "\"0s\"", "at least a second"),
    ("namespaces.chat.delivery", "\"direct\"", "must start with a slash"),
    ("namespaces.\"/a,b\".delivery", "\"direct\"", "must not contain a comma"),
    ("namespaces.\"/\".recovery.max_age", "\"0s\"", "more than zero"),
    ("namespaces.\"/\".recovery.max_age", "\"9999999years\"", "at most a year"),
    ("namespaces.\"/\".recovery.max_bytes", "0", "more than 320"),
    ("outbox.max_bytes", "0", "at least engine.max_payload_bytes"),
    ("outbox.max_packets", "0", "at least 16"),
    ("outbox.max_total_bytes", "1", "at least outbox.max_bytes"),
    ("log.filter", "\"flotilla=loud\"", "expected one of"),
];

#[test]
fn value_that_cannot_work_is_refused_with_a_reason() {
    for (key, value, reason) in UNUSABLE {
        let error = refused(key, value);
        assert!(error.contains(reason), "{key} = {value}: {error}");
        // If two keys do not fit each other, the error names one of them.
        let part = key.split('.').next().unwrap();
        assert!(error.contains(&format!(": {part}")), "{key} = {value}: {error}");
    }
}

#[test]
fn errors_never_contain_secrets() {
    let files = [
        "session.secrets = ['ok', 7274]",
        "session.secrets = 'hunter7274'",
        "session.secrets = { a = 'hunter7274' }",
        "session.secrets = [{ a = 'hunter7274' }]",
        "session = 'hunter7274'",
        "cluster.secret = 'hunter7274'",
        "cluster.secret = ['hunter7274', 7274]",
        "cluster.secret = { a = 'hunter7274' }",
        "cluster = 'hunter7274'",
        "session = ['hunter7274']",
        "session = [['cookie'], {}, [7274]]",
        "[session]\nsecrets = ['hunter7274\n",
        "[session]\nsecrets = [hunter7274]\n",
        "[session]\nsecrets = ['hunter7274' 'b']\n",
        "[session]\nsecrets = ['hunter7274']\nsecrets = []\n",
        "[session]\nsecrets = ['hunter7274']\nmax_age = 7\n",
        "admin.token = 7274",
        "admin_ui.password = 7274",
        "gateway.keys = ['hunter7274']",
        "admin_ui = 'hunter7274'",
        "push.keys = 'hunter7274'",
        "push.keys = ['hunter7274']",
        "push.keys = [{ key = 7274 }]",
        "push.keys = [{ key = 'hunter7274', scopes = 7 }]",
        "push = 'hunter7274'",
        "auth.secrets = 'hunter7274'",
        "auth.secrets = ['hunter7274']",
        "auth.secrets = [7274]",
        "auth = 'hunter7274'",
        "admin.token = 'hunter7274'",
        "[admin]\ntoken = 'hunter7274'\naddress = 7\n",
    ];
    for text in files {
        let error = load(text).unwrap_err();
        assert!(!error.contains("7274"), "{text}: {error}");
    }
    let flags = [
        "session.secrets=hunter7274,",
        "session.secrets={a=hunter7274}",
        "session.secrets=[7274]",
        "session.secrets=[[hunter7274]]",
        "session={secrets=[7274]}",
        "session.secrets hunter7274",
        "session.secrets:hunter7274",
        "cluster.secret=hunter7274",
        "cluster.secret hunter7274",
        "admin.token=hunter7274",
        "admin={token=7274}",
    ];
    for flag in flags {
        let args = Args { set: vec![flag.to_owned()], ..Args::default() };
        assert!(!format!("{args:?}").contains("7274"), "{args:?}");
        let broken = ("FLOTILLA_SESSION__MAX_AGE".to_owned(), "0s".to_owned());
        let error = FullConfig::from_sources(&args, [broken]).unwrap_err();
        assert!(!error.to_string().contains("7274"), "{flag}: {error}");
        assert!(!format!("{error:?}").contains("7274"), "{flag}: {error:?}");
    }
    let variable = ("FLOTILLA_SESSION__SECRETS".to_owned(), "[7274]".to_owned());
    let error = FullConfig::from_sources(&Args::default(), [variable]).unwrap_err().to_string();
    assert_eq!(
        error,
        "environment variable FLOTILLA_SESSION__SECRETS: session.secrets.0: this is not a string; put it in quotes"
    );
    let secrets = "session.secrets = ['hunter7274']\nadmin.token = 'a-long-hunter-7274'";
    let config = load(secrets).unwrap();
    assert!(!format!("{config:?}").contains("7274"));
}
