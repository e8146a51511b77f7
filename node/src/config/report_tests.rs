//! Tests values as containers and files supply them, the warnings, and the listed settings.

use std::fs;

use tempfile::TempDir;

use super::setting::{self, INNER_LISTS, secrets};
use super::sources::{Reader, merge};
use super::table::SETTINGS;
use super::{Args, AuthConfig, Config, FullConfig, PushConfig, SettingsReport, listing};
use crate::server::Secret;

const SECRET: &str = "hunter7274-0123456789abcdef0123456789";

/// A settings file, and files beside it.
struct Files(TempDir);

impl Files {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) -> String {
        let path = self.0.path().join(name);
        fs::write(&path, bytes).unwrap();
        path.to_str().unwrap().to_owned()
    }

    fn args(&self, settings: &str) -> Args {
        Args { config: Some(self.write("node.toml", settings).into()), ..Args::default() }
    }
}

/// Reads settings, with a variable for each of the keys.
fn read(args: &Args, keys: &[(&str, &str)]) -> Result<SettingsReport, String> {
    let variable = |key: &str| format!("FLOTILLA_{}", key.to_uppercase().replace('.', "__"));
    let variables = keys.iter().map(|(key, text)| (variable(key), (*text).to_owned()));
    merge(args, variables, Reader::Node).map_err(|error| error.to_string())
}

fn report(keys: &[(&str, &str)]) -> SettingsReport {
    read(&Args::default(), keys).unwrap()
}

fn config(key: &str, text: &str) -> FullConfig {
    report(&[(key, text)]).config
}

#[test]
fn line_break_after_a_secret_does_not_count() {
    for key in secrets() {
        for end in ["\n", "\r\n", "\r"] {
            let report = report(&[(key, &format!("{SECRET}{end}"))]);
            assert_eq!(report.warnings(), [""; 0]);
            assert_eq!(report.config, config(key, SECRET), "{key}");
        }
    }
}

#[test]
fn secrets_keep_what_the_releases_keep_and_get_a_warning() {
    let quoted = format!("\"{SECRET}\"");
    assert_eq!(config("cluster.secret", &quoted).base.cluster.secret, [quoted.as_str().into()]);
    for key in secrets() {
        for quote in ['"', '\''] {
            let warnings = report(&[(key, &format!("{quote}{SECRET}{quote}"))]).warnings().concat();
            assert!(warnings.contains(&format!(": {key}: contains quotes")), "{warnings}");
            assert!(!warnings.contains("7274"), "{warnings}");
        }
    }
    let files = Files::new();
    let text = "session.secrets = [\"key\\n\"]\nadmin_ui.password = \"11 letters.\\n\"";
    let report = read(&files.args(text), &[]).unwrap();
    report.check().unwrap();
    assert_eq!(report.config.base.session.secrets, [Secret::from("key\n")]);
    assert_eq!(report.warnings().concat().matches("or a line break").count(), 2);
}

#[test]
fn empty_secret_is_refused() {
    let files = Files::new();
    for key in secrets() {
        for text in ["", "\n"] {
            let error = report(&[(key, text)]).check().expect_err(key).to_string();
            assert!(error.contains(&format!(": {key}: is empty")), "{error}");
        }
        // For a list, a string is already the wrong type.
        let in_file = read(&files.args(&format!("{key} = ''")), &[]);
        assert!(!in_file.is_ok_and(|report| report.check().is_ok()), "{key}");
    }
    report(&[("gateway.keys", "[]")]).check().unwrap();
    let set_secret = |config: &mut FullConfig| config.base.cluster.secret = vec![SECRET.into()];
    report(&[("cluster.secret", "")]).changed_by(set_secret).check().unwrap();
}

fn with_variables(names: &[&str], reader: Reader) -> SettingsReport {
    let variables = names.iter().map(|name| (format!("FLOTILLA_{name}"), SECRET.to_owned()));
    merge(&Args::default(), variables, reader).unwrap()
}

#[test]
fn misspelt_variable_of_a_protection_stops_a_node_but_no_command() {
    for (wrong, right) in [
        ("CLUSTER_SECRET", "CLUSTER__SECRET"),
        ("CLUSTER_SECRETS", "CLUSTER__SECRET"),
        ("CLUSTER_SECRET_FILE", "CLUSTER__SECRET_FILE"),
        ("ADMIN_TOKEN", "ADMIN__TOKEN"),
        ("PUSH_KEYS", "PUSH__KEYS"),
        ("AUTH_NAMESPACES", "AUTH__NAMESPACES"),
        ("AUTH_NAMESPACE", "AUTH__NAMESPACES"),
        ("AUTH_REQUIRED_CLAIMS", "AUTH__REQUIRED_CLAIMS"),
    ] {
        let node = with_variables(&[wrong], Reader::Node);
        let error = node.check().unwrap_err().to_string();
        assert!(error.starts_with(&format!("environment variable FLOTILLA_{wrong}: ")), "{error}");
        assert!(error.ends_with(&format!(" FLOTILLA_{right}")), "{error}");
        assert_eq!(node.warnings(), [""; 0]);
        let command = with_variables(&[wrong], Reader::Command);
        command.check().unwrap();
        assert_eq!(command.warnings().len(), 1, "{wrong}");
    }
}

#[test]
fn variables_of_an_application_stop_no_node() {
    let own = "KEY SECRET TOKEN PUSH_KEY SESSION_KEYS AUTH_SECRET AUTH_TOKEN AUTH_URL \
               GATEWAY_KEY SESSION_SECRET WEBHOOK_SECRET";
    with_variables(&own.split(' ').collect::<Vec<_>>(), Reader::Node).check().unwrap();
    let both = with_variables(&["ADMIN_TOKEN", "ADMIN__TOKEN"], Reader::Node);
    both.check().unwrap();
    assert_eq!(both.warnings().len(), 1);
    let set_secret = |config: &mut FullConfig| config.base.cluster.secret = vec![SECRET.into()];
    with_variables(&["CLUSTER_SECRET"], Reader::Node).changed_by(set_secret).check().unwrap();
}

#[test]
fn file_of_a_secret_gives_the_same_as_its_variable() {
    let files = Files::new();
    for key in secrets() {
        let file_key = format!("{key}_file");
        for text in [SECRET.to_owned(), format!("{SECRET}\n\n"), format!("\u{feff}{SECRET}\r\n")] {
            let path = files.write("secret", text);
            let in_file = read(&files.args(&format!("{file_key} = '{path}'")), &[]).unwrap();
            for report in [in_file, report(&[(&file_key, &path), (key, "")])] {
                assert_eq!(report.warnings(), [""; 0]);
                assert_eq!(report.config, config(key, SECRET), "{key}");
            }
        }
    }
    let path = files.write("keys", "first\rsecond,\r\n\nthird\r\n");
    assert_eq!(config("gateway.keys_file", &path), config("gateway.keys", "first,second,third"));
    let path =
        files.write("keys", "[\n  { key = 'a', scopes = ['emit'] }, # the shop\n  'b',\n]\n");
    assert_eq!(config("push.keys_file", &path).push.keys.len(), 2);
}

#[test]
fn comment_among_keys_is_no_key() {
    let files = Files::new();
    for key in ["gateway.keys", "push.keys"] {
        let (file_key, expected) = (format!("{key}_file"), config(key, "first,sec#ond"));
        for text in [
            "#billing-service-key\nfirst\n  #the-shop,and-its-cart\r\nsec#ond",
            "first # billing, old\nsec#ond,#shop",
            "first,sec#ond\t#both",
            "# all keys\n[\n#billing\n'first', # a\n'sec#ond']",
        ] {
            assert_eq!(config(&file_key, &files.write("keys", text)), expected, "{text}");
            assert_eq!(config(key, &format!("#keys\n{text}")), expected, "{text}");
        }
        let path = files.write("keys", "#billing-service-key\n");
        let error = read(&Args::default(), &[(&file_key, &path)]).err().unwrap();
        assert!(error.contains("contains only comments"), "{error}");
    }
    assert_eq!(config("gateway.keys", "#one-line\n").base.gateway.keys, ["#one-line".into()]);
    for key in ["auth.secrets", "cluster.secret", "session.secrets"] {
        let report = report(&[(key, &format!("# for billing, of May\n{SECRET}"))]);
        let error = report.check().unwrap_err().to_string();
        assert!(error.contains(&format!(": {key}: contains a comment")), "{error}");
    }
}

#[test]
fn later_source_decides_between_a_secret_and_its_file() {
    let files = Files::new();
    let path = files.write("secret", "of-the-file");
    let token = |settings: &str, keys: &[(&str, &str)]| {
        let report = read(&files.args(settings), keys)?;
        Ok::<_, String>(report.config.base.admin.token.unwrap().authorization())
    };
    let (direct, file) = (("admin.token", "direct"), ("admin.token_file", path.as_str()));
    assert_eq!(token("admin.token = 'direct'", &[file]).unwrap(), "Bearer of-the-file");
    assert_eq!(token("admin.token_file = '/nowhere'", &[direct]).unwrap(), "Bearer direct");
    assert!(token("", &[direct, file]).unwrap_err().contains("admin.token is set too"));
}

#[test]
fn file_without_a_secret_stops_a_node_but_no_command() {
    let files = Files::new();
    for (path, problem) in [
        (files.write("empty", " \n"), "empty is empty"),
        (files.write("utf16", b"\xFF\xFEa\0"), "UTF-16"),
        (files.write("large", vec![b'a'; 2 << 20]), "larger than 1 MiB"),
        (files.write("missing", "") + ".txt", "missing.txt: the file cannot be read"),
        (SECRET.to_owned(), "secret_file: the file cannot be read"),
        (String::new(), "must be the path of a file"),
    ] {
        let args = files.args(&format!("cluster.secret_file = '{path}'"));
        let error = read(&args, &[]).err().unwrap();
        assert!(error.contains("node.toml:1: cluster.secret_file: "), "{error}");
        assert!(error.contains(problem) && !error.contains("hunter"), "{error}");
        assert_eq!(merge(&args, [], Reader::Command).unwrap().warnings(), [error]);
    }
}

#[test]
fn texts_that_look_like_numbers_stay_as_they_were_typed() {
    for text in ["1001", "007", "1.50", "True"] {
        let keys = ["admin_ui.username", "data_dir", "node.name", "session.cookie.domain"];
        let base = report(&keys.map(|key| (key, text))).config.base;
        assert_eq!([&base.admin_ui.username, &base.node.name], [text; 2]);
        assert_eq!(base.data_dir.to_str(), Some(text));
        assert_eq!(base.session.cookie.domain.as_deref(), Some(text));
    }
    report(&[("node.name", "''")]).check().unwrap();
    let error = read(&Files::new().args("admin_ui.username = 1001"), &[]).err().unwrap();
    assert!(error.ends_with("1001 is not a string; put it in quotes"), "{error}");
}

#[test]
fn audience_is_a_list_only_in_brackets() {
    for typed in [r#"["web", "007"]"#, r#"'["web","007"]'"#] {
        let auth = config("auth.audience", typed).auth;
        assert_eq!(auth.audience, ["web", "007"]);
    }
    let auth = config("auth.audience", "CN=a,O=b").auth;
    assert_eq!(auth.audience, ["CN=a,O=b"]);
}

#[test]
fn kept_quotes_and_line_breaks_do_not_change_other_values() {
    let lists = SETTINGS.iter().filter(|it| it.is_list && !it.is_secret).map(|it| it.key);
    let lists = lists.chain(INNER_LISTS).map(|key| match key {
        "apps" => (key, "relay,admin"),
        "engine.transports" => (key, "polling"),
        "session.sources" => (key, "auth,query"),
        _ => (key, "a,b"),
    });
    let others = [
        ("admin_ui.username", "1001"),
        ("auth.issuer", "https://example.com"),
        ("cluster.bootstrap_expect", "3"),
        ("engine.cookie", "true"),
        ("engine.ping_interval", "7s"),
        ("engine.trust_proxy", "10.0.0.0/8,fd00::/8"),
        ("listen.address", "[::]:80"),
        ("log.filter", "warn,flotilla=debug"),
    ];
    for (key, text) in lists.chain(others) {
        for typed in [format!("\"{text}\""), format!("'{text}'"), format!("{text}\r\n")] {
            assert_eq!(config(key, &typed), config(key, text), "{key}={typed}");
        }
    }
}

#[test]
fn seeds_may_be_ipv6_addresses_and_take_the_port_of_the_node() {
    for seeds in [
        "[fd00::1]:7,[fd00::2]:7",
        "[fd00::1]:7 [fd00::2]:7",
        "[[fd00::1]:7, [fd00::2]:7]",
        "['[fd00::1]:7', \"[fd00::2]:7\"]",
        "\"[fd00::1]:7\",\"[fd00::2]:7\"",
        "[fd00::1],[fd00::2]",
        "fd00::1,fd00::2",
    ] {
        let report = report(&[
            ("cluster.address", "[::]:7"),
            ("cluster.advertise", "fd00::1"),
            ("cluster.allow_plain", "true"),
            ("cluster.seeds", seeds),
        ]);
        report.check().unwrap();
        let cluster = report.config.base.cluster;
        assert_eq!(cluster.seeds, ["[fd00::1]:7", "[fd00::2]:7"], "{seeds}");
        assert_eq!(cluster.advertise.as_deref(), Some("[fd00::1]:7"));
    }
}

#[test]
fn probable_mistakes_get_a_warning() {
    let warnings = |keys: &[(&str, &str)]| report(keys).warnings().concat();
    assert_eq!(warnings(&[("apps", "relay"), ("listen.address", "::1")]), "");
    assert_eq!(warnings(&[("listen.address", "::")]), "");
    assert!(warnings(&[("presence.rooms", "user:{sub}")]).contains("does not support templates"));
    assert!(warnings(&[("apps", "relay"), ("listen.address", "::")]).contains("non-loopback"));
    let families = [("cluster.address", "0.0.0.0"), ("cluster.advertise", "fd00::1")];
    assert!(warnings(&families).contains("cluster.address: is for IPv4 only"));
    let files = Files::new();
    for text in ["", "# apps = []\n"] {
        let warnings = read(&files.args(text), &[]).unwrap().warnings().concat();
        assert!(warnings.ends_with("node.toml: the settings file sets nothing"), "{warnings}");
    }
}

#[test]
fn sample_in_any_secret_is_refused_and_not_shown() {
    for key in secrets() {
        let config = config(key, "replace-this-by-your-own-secret-0123");
        let found = super::guessable_secrets::check(&config).unwrap_err();
        assert_eq!(found.key, key);
        assert!(found.problem.starts_with("contains a sample") && !found.problem.contains("0123"));
    }
}

#[test]
fn cluster_port_beyond_loopback_needs_a_secret_or_trust_in_the_network() {
    let (secret, trust) = (("cluster.secret", SECRET), ("cluster.allow_plain", "true"));
    let advertise = ("cluster.advertise", "n1:1");
    for address in ["0.0.0.0:1", "10.0.0.1:1", "[::ffff:10.0.0.1]:1", "n1:1", "localhost.example:1"]
    {
        let with = |keys: &[(&str, &str)]| {
            report(&[&[("cluster.address", address), advertise], keys].concat())
        };
        let error = with(&[]).check().unwrap_err().to_string();
        assert!(error.contains("cluster.address: is not a loopback address"), "{error}");
        for (keys, warnings) in [(&[secret][..], 0), (&[trust], 0), (&[secret, trust], 1)] {
            with(keys).check().unwrap();
            assert_eq!(with(keys).warnings().len(), warnings, "{address}");
        }
    }
    for address in ["[::1]:1", "127.0.0.2:1", "localhost:1"] {
        report(&[("cluster.address", address)]).check().unwrap();
    }
}

#[test]
fn quotes_around_the_data_directory_are_an_error() {
    let error = report(&[("data_dir", "'/data'")]).check().unwrap_err().to_string();
    assert!(error.contains("data_dir: contains quotes"), "{error}");
}

#[test]
fn printed_settings_can_be_read_again() {
    let files = Files::new();
    let settings = r#"
        apps = ["engine-echo", "push"]
        data_dir = "a \"b\"\n"
        node.threads = 3
        raft.threads = 0
        outbox = { policy = "drop_volatile", max_total_bytes = 7 }
        engine = { cookie = true, cors = true, http_compression = false, trust_proxy = ["::1"] }
        gateway.placement = "query:Doc"
        listen.tls = { certificate = "c", key = "k" }
        namespaces."/a.b".recovery.max_age = "90s""#;
    let first = read(&files.args(settings), &[]).unwrap();
    let second = read(&files.args(&first.to_string()), &[]).unwrap();
    assert_eq!(first.config, second.config);
}

#[test]
fn printed_settings_have_their_sources_and_no_secrets() {
    let files = Files::new();
    let mut args = files.args("\nengine.cookie = { name = 'sid' }");
    args.set.push(format!(" cluster.secret={SECRET}"));
    args.set.push(format!("auth.jwks=https://u:{SECRET}@example.com/keys?key={SECRET}"));
    let text =
        read(&args, &secrets().map(|key| (key, SECRET)).collect::<Vec<_>>()).unwrap().to_string();
    assert!(!text.contains("hunter"), "{text}");
    for (start, end) in [
        ("engine.cookie.name = \"sid\" ", "node.toml:2"),
        ("engine.cookie.path = \"/\" ", "# default"),
        ("# admin.token has 1 secret ", "# environment variable FLOTILLA_ADMIN__TOKEN"),
        ("# cluster.secret has 1 secret ", "# flag --set cluster.secret"),
        ("# drain_rate is not set ", "# default"),
    ] {
        let is_line = |line: &str| line.starts_with(start) && line.ends_with(end);
        assert!(text.lines().any(is_line), "{start} is not in\n{text}");
    }
}

#[test]
fn secrets_are_known_by_their_types() {
    let released = "admin.token cluster.secret session.secrets admin_ui.password gateway.keys \
                    push.keys auth.secrets";
    for key in released.split(' ') {
        assert!(secrets().any(|secret| secret == key), "{key}");
    }
}

#[test]
fn sizes_have_units_in_every_source() {
    let files = Files::new();
    let sizes = [
        ("512 KiB", 512 << 10),
        ("1GiB", 1 << 30),
        ("16 MB", 16_000_000),
        ("2 kb", 2_000),
        ("1.5 mib", 3 << 19),
        ("64Mi", 64 << 20),
        ("2048\u{a0}B", 2048),
    ];
    let keys = listing::all_keys().into_iter().filter(|key| key.ends_with("_bytes"));
    for key in keys {
        for (text, bytes) in sizes {
            let expected = config(&key, &u64::to_string(&bytes));
            assert_ne!(expected, config(&key, "7"), "{key}");
            assert_eq!(config(&key, text), expected, "{key}={text}");
            let line = format!("{} = '{text}'", key.replace('/', "'/'"));
            assert_eq!(read(&files.args(&line), &[]).unwrap().config, expected, "{line}");
        }
    }
    for text in ["16M", "KiB", "-1 KiB", "1,5 GiB", "1.2.3 MB", "9999999999 TiB", "5 Mbit", "1 µB"]
    {
        let error = read(&Args::default(), &[("outbox.max_bytes", text)]).err().unwrap();
        assert!(error.ends_with("is not a size, such as 65536, 512 KiB or 16 MB"), "{error}");
    }
    assert!(read(&Args::default(), &[("outbox.max_packets", "1 KiB")]).is_err());
}

#[test]
fn values_that_a_program_changes_have_it_as_their_source() {
    let report = report(&[("node.name", "n7"), ("drain_delay", "1s")]);
    let text = report.changed_by(|config| config.base.node.name = "own".to_owned()).to_string();
    let line = |start| text.lines().find(|line| line.starts_with(start)).unwrap();
    assert!(line("node.name = \"own\"").ends_with("# the application"), "{text}");
    assert!(line("drain_delay").ends_with("FLOTILLA_DRAIN_DELAY"), "{text}");
}

/// A field that is not declared could not be set. The error of its struct names all fields.
#[test]
fn every_field_of_a_section_is_declared() {
    fn fields<T: serde::de::DeserializeOwned>(path: &str) -> Vec<String> {
        let unknown = figment::util::nest(format!("{path}unknown"), 1.into());
        let figment::error::Kind::UnknownField(_, names) =
            unknown.deserialize::<T>().err().unwrap().kind
        else {
            return Vec::new();
        };
        let nested = |name: &&str| {
            let key = format!("{path}{name}");
            if setting::names_below(&format!("{key}.")).is_empty() {
                vec![key]
            } else {
                fields::<T>(&format!("{key}."))
            }
        };
        names.iter().flat_map(nested).collect()
    }
    let of = |section: &str, keys: Vec<String>| -> Vec<_> {
        keys.iter().map(|key| format!("{section}{key}")).collect()
    };
    let push = of("push.", fields::<PushConfig>(""));
    let mut auth = [fields::<AuthConfig>(""), fields::<AuthConfig>("claims.")].concat();
    auth.retain(|key| key != "claims");
    let keys = [
        fields::<Config>(""),
        push,
        of("auth.", auth),
        of("metrics.", fields::<super::MetricsConfig>("")),
        of("presence.", fields::<super::PresenceConfig>("")),
        of("webhook.", fields::<super::WebhookConfig>("")),
        of("publish.", fields::<super::PublishConfig>("")),
    ]
    .concat();
    assert!(keys.len() > 90, "{keys:?}");
    for key in keys {
        assert!(setting::find(&key).is_some(), "{key} is not in config/table.rs");
    }
}

/// The error for an unknown key names all keys of its section.
#[test]
fn every_key_is_listed() {
    let (files, keys) = (Files::new(), listing::all_keys());
    let sections = keys.iter().filter_map(|key| Some(format!("{}.", key.rsplit_once('.')?.0)));
    let mut sections: std::collections::BTreeSet<_> = sections.collect();
    sections.insert(String::new());
    for section in sections {
        let unknown = format!("{}unknown = 1", section.replace('/', "'/'"));
        let error = read(&files.args(&unknown), &[]).err().unwrap();
        for name in error.split_once("expected one of ").unwrap().1.split(", ") {
            let wanted = format!("{section}{name}.");
            let is_listed = keys.iter().any(|key| format!("{key}.").starts_with(&wanted));
            assert!(is_listed, "{section}{name} is not in config/listing.rs");
        }
    }
}
