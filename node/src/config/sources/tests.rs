//! Tests each source of settings, their order, and the errors for wrong settings.

use std::fs;
use std::path::Path;
use std::time::Duration;

use clap::Parser;

use super::super::{App, Config, DeliveryMode, LogFormat, OutboxPolicy, ParserChoice};
use super::*;
use crate::protocol::engineio::TrustProxy;
use crate::raft::config::Durability;
use crate::server::Secret;

/// Reads settings from a file's text, variables and flags.
fn load(text: &str, variables: &[(&str, &str)], flags: &[&str]) -> Result<Config, ConfigError> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.toml");
    fs::write(&path, text).unwrap();
    let args = ["flotilla", "--config", path.to_str().unwrap()];
    let args = Args::try_parse_from(args.iter().chain(flags)).unwrap();
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    Ok(FullConfig::from_sources(&args, variables.iter().map(owned))?.base)
}

/// Returns the text of the error, without the directory of the file.
fn refused(text: &str, variables: &[(&str, &str)], flags: &[&str]) -> String {
    let error = load(text, variables, flags).unwrap_err().to_string();
    let Some((path, rest)) = error.split_once("node.toml") else { return error };
    assert!(Path::new(path).is_absolute(), "{error}");
    format!("node.toml{rest}")
}

#[test]
fn nothing_set_gives_defaults() {
    let config = FullConfig::from_sources(&Args::default(), []).unwrap();
    assert_eq!(config, FullConfig::default());
}

#[test]
fn keys_of_the_file_are_read() {
    let config = load(
        r#"
        apps = ["relay"]
        data_dir = "d"
        drain_timeout = "3s"
        [node]
        name = "n7"
        [listen]
        address = "0.0.0.0:1"
        [admin]
        address = "127.0.0.1:2"
        [cluster]
        address = "127.0.0.1:3"
        advertise = "n7:3"
        seeds = ["n7:3", "n8:3"]
        bootstrap_expect = 3
        lease = "4s"
        [raft]
        durability = "os"
        [engine]
        path = "/ws"
        ping_interval = "1s"
        ping_timeout = "2s"
        upgrade_timeout = "3s"
        max_payload_bytes = 2000
        transports = ["websocket"]
        allow_upgrades = false
        cors_origins = "*"
        [socketio]
        connect_timeout = "5s"
        parser = "msgpack"
        serve_client = false
        client_dir = "/"
        [namespaces."/"]
        delivery = "direct"
        [outbox]
        max_bytes = 4096
        max_packets = 100
        policy = "drop_volatile"
        [log]
        filter = "debug"
        format = "json"
        "#,
        &[],
        &[],
    )
    .unwrap();
    assert_eq!((config.apps, config.node.name.as_str()), (vec![App::Relay], "n7"));
    assert_eq!(config.drain_timeout, Duration::from_secs(3));
    assert_eq!(config.listen.address.port() + config.admin.address.port(), 3);
    assert_eq!(config.cluster.seeds, ["n7:3", "n8:3"]);
    assert_eq!(config.cluster.lease, Duration::from_secs(4));
    assert_eq!(config.raft.durability, Durability::Os);
    assert_eq!(config.engine.cors_origins, ["*"]);
    assert_eq!(config.namespaces["/"].delivery, DeliveryMode::Direct);
    assert_eq!(config.socketio.parser, ParserChoice::Msgpack);
    assert_eq!(config.outbox.max_packets, 100);
    assert_eq!(config.outbox.policy, OutboxPolicy::DropVolatile);
    assert_eq!(config.log.format, LogFormat::Json);
}

#[test]
fn outbox_follows_the_payload_limit_unless_it_is_set() {
    let file = "engine.max_payload_bytes = 100_000_000\n";
    assert_eq!(load(file, &[], &[]).unwrap().outbox.max_bytes, 100_000_000);
    assert!(load(&format!("{file}outbox.max_bytes = 1_000_000\n"), &[], &[]).is_err());
}

#[test]
fn later_source_overrides_earlier_one() {
    let file = "[engine]\nping_interval = '1s'\nping_timeout = '1s'\nupgrade_timeout = '1s'\n";
    let variables =
        [("FLOTILLA_ENGINE__PING_TIMEOUT", "2s"), ("FLOTILLA_ENGINE__UPGRADE_TIMEOUT", "2s")];
    let flags = ["--set", "engine.upgrade_timeout=3s"];
    let engine = load(file, &variables, &flags).unwrap().engine;
    let seconds =
        [engine.ping_interval, engine.ping_timeout, engine.upgrade_timeout].map(|d| d.as_secs());
    assert_eq!(seconds, [1, 2, 3]);
}

#[test]
fn environment_gives_lists_numbers_and_names_that_look_like_numbers() {
    let variables = [
        ("FLOTILLA_CLUSTER__SEEDS", "a:1, b:2"),
        ("FLOTILLA_CLUSTER__BOOTSTRAP_EXPECT", "3"),
        ("FLOTILLA_APPS", "relay"),
        ("FLOTILLA_NODE__NAME", "7"),
        ("FLOTILLA_ENGINE__ALLOW_UPGRADES", "false"),
        ("FLOTILLA_ENGINE__TRANSPORTS", "[\"polling\"]"),
        ("FLOTILLA_NAMESPACES__/__DELIVERY", "direct"),
    ];
    let config = load("", &variables, &[]).unwrap();
    assert_eq!(config.cluster.seeds, ["a:1", "b:2"]);
    assert_eq!(config.cluster.bootstrap_expect, 3);
    assert_eq!((config.apps, config.node.name.as_str()), (vec![App::Relay], "7"));
    assert!(!config.engine.allow_upgrades);
    assert_eq!(config.engine.transports.len(), 1);
    assert_eq!(config.namespaces["/"].delivery, DeliveryMode::Direct);
}

#[test]
fn every_named_flag_sets_its_key() {
    let flags = [
        "--name",
        "n2",
        "--listen",
        "127.0.0.1:1",
        "--admin",
        "127.0.0.1:2",
        "--cluster-address",
        "127.0.0.1:3",
        "--seeds",
        "a:1,b:2",
        "--bootstrap-expect",
        "2",
        "--data-dir",
        "d",
        "--apps",
        "relay",
        "--durability",
        "memory",
        "--log",
        "warn,flotilla=debug",
        "--set",
        "namespaces./chat.delivery=direct",
    ];
    let config = load("", &[], &flags).unwrap();
    assert_eq!((config.node.name.as_str(), config.listen.address.port()), ("n2", 1));
    assert_eq!((config.admin.address.port(), &*config.cluster.address), (2, "127.0.0.1:3"));
    assert_eq!((config.cluster.seeds.len(), config.cluster.bootstrap_expect), (2, 2));
    assert_eq!((config.data_dir.to_str(), config.apps.len()), (Some("d"), 1));
    assert_eq!(config.raft.durability, Durability::Memory);
    assert_eq!(config.log.filter, "warn,flotilla=debug");
    assert_eq!(config.namespaces["/chat"].delivery, DeliveryMode::Direct);
}

#[test]
fn values_in_a_file_are_understood_as_people_type_them() {
    let config = load(
        r#"
        apps = ["Relay"]
        drain_timeout = " 25s "
        [cluster]
        address = " 127.0.0.1:3 "
        bootstrap_expect = "1"
        lease = "4 S"
        [raft]
        durability = "OS"
        [engine]
        allow_eio3 = True
        allow_upgrades = "False"
        cookie = { same_site = "None", secure = TRUE }
        transports = ["WebSocket"]
        trust_proxy = "True"
        [session]
        secrets = [" Key "]
        [outbox]
        policy = "Drop_Volatile"
        [namespaces."/a.b"]
        delivery = "Direct"
        [log]
        filter = "Info, openraft=Error"
        format = "JSON"
        "#,
        &[],
        &[],
    )
    .unwrap();
    assert_eq!((config.apps, config.drain_timeout), (vec![App::Relay], Duration::from_secs(25)));
    assert_eq!(config.cluster.address, "127.0.0.1:3");
    assert_eq!(config.cluster.lease, Duration::from_secs(4));
    assert_eq!(config.raft.durability, Durability::Os);
    assert!(config.engine.allow_eio3 && !config.engine.allow_upgrades);
    assert!(config.engine.cookie.unwrap().secure);
    assert_eq!(config.engine.transports.len(), 1);
    assert_eq!(config.engine.trust_proxy, TrustProxy::Everybody);
    assert_eq!(config.session.secrets, [Secret::from(" Key ")]);
    assert_eq!(config.outbox.policy, OutboxPolicy::DropVolatile);
    assert_eq!(config.namespaces["/a.b"].delivery, DeliveryMode::Direct);
    assert_eq!(config.log.format, LogFormat::Json);
}

#[test]
fn values_of_variables_and_flags_are_understood_as_people_type_them() {
    let variables = [
        ("FLOTILLA_APPS", "Relay"),
        ("FLOTILLA_ENGINE__ALLOW_EIO3", "True"),
        ("FLOTILLA_ENGINE__PING_INTERVAL", "26 S"),
        ("FLOTILLA_LOG__FORMAT", " Json "),
    ];
    let (timeout, cookie) = ("engine.ping_timeout=21 SEC", "engine.cookie=TRUE");
    let flags = ["--durability", "OS", "--set", timeout, "--set", cookie];
    let config = load("", &variables, &flags).unwrap();
    assert_eq!((config.apps, config.log.format), (vec![App::Relay], LogFormat::Json));
    assert_eq!(config.raft.durability, Durability::Os);
    let engine = config.engine;
    let times = [engine.ping_interval, engine.ping_timeout].map(|time| time.as_secs());
    assert_eq!((times, engine.allow_eio3), ([26, 21], true));
    assert!(engine.cookie.is_some());
}

#[test]
fn error_shows_a_value_as_it_was_typed() {
    let error = refused("[engine]\nping_interval = '25 Parsecs'\n", &[], &[]);
    assert!(error.contains(": \"25 Parsecs\" is not a duration"), "{error}");
    let error = refused("[raft]\ndurability = 'Maybe'\n", &[], &[]);
    assert!(error.ends_with(": \"Maybe\" is not one of fsync, os, memory"), "{error}");
    // A number is not the position of a word.
    let error = refused("", &[("FLOTILLA_RAFT__DURABILITY", "1")], &[]);
    assert!(error.ends_with(": raft.durability: 1 is not a string"), "{error}");
}

#[test]
fn unrelated_variables_are_ignored() {
    let variables = [("FLOTILLA_PORT", "tcp://10.0.0.1:80"), ("FLOTILLA_NODES", "x"), ("A", "b")];
    assert_eq!(load("", &variables, &[]).unwrap(), Config::default());
}

#[test]
fn unknown_key_is_refused_with_its_name_and_place() {
    let error = refused("[engine]\npath = '/a'\nping_intervall = '1s'\n", &[], &[]);
    assert!(error.starts_with("node.toml:3: engine.ping_intervall: unknown key"), "{error}");
    assert!(error.contains("ping_interval,"), "{error}");

    let error = refused("[engin]\npath = '/a'\n", &[], &[]);
    assert!(error.starts_with("node.toml:1: engin: unknown key"), "{error}");
    let error = refused("\ndatadir = 'x'\n", &[], &[]);
    assert!(error.starts_with("node.toml:2: datadir: unknown key"), "{error}");
    let error = refused("[namespaces.'/']\ndelivry = 'direct'\n", &[], &[]);
    assert!(error.starts_with("node.toml:2: namespaces./.delivry: unknown key"), "{error}");

    let error = refused("[engine]\npath = '/a'\n", &[("FLOTILLA_ENGINE__PNIG", "1")], &[]);
    let place = "environment variable FLOTILLA_ENGINE__PNIG: engine.pnig: unknown key";
    assert!(error.starts_with(place), "{error}");
    let error = refused("", &[("FLOTILLA_ENGIN__PATH", "1")], &[]);
    assert!(error.starts_with("environment variable FLOTILLA_ENGIN__PATH: engin: "), "{error}");

    let error = refused("", &[], &["--set", "raft.durabilty=os"]);
    assert!(error.starts_with("flag --set raft.durabilty=os: raft.durabilty: unknown"), "{error}");
}

#[test]
fn bad_value_is_refused_with_its_key_and_place() {
    let error = refused("[engine]\nping_interval = '25 parsecs'\n", &[], &[]);
    assert!(error.starts_with("node.toml:2: engine.ping_interval: "), "{error}");
    let error = refused("[cluster]\nbootstrap_expect = 'three'\n", &[], &[]);
    assert!(error.starts_with("node.toml:2: cluster.bootstrap_expect: "), "{error}");
    let error = refused("", &[("FLOTILLA_RAFT__DURABILITY", "maybe")], &[]);
    let place = "environment variable FLOTILLA_RAFT__DURABILITY: raft.durability: ";
    assert!(error.starts_with(place), "{error}");
    let error = refused("[raft]\ndurability = 'os'", &[], &["--durability", "maybe"]);
    assert!(error.starts_with("flag --durability: raft.durability: "), "{error}");
    let error = refused("[socketio]\nparser = 'custom'", &[], &[]);
    assert!(error.contains("socketio.parser") && error.contains("custom"), "{error}");
    let environment = [("FLOTILLA_APPS", "chess")];
    let error = refused("apps = ['relay']", &environment, &[]);
    assert!(error.starts_with("environment variable FLOTILLA_APPS: apps"), "{error}");
    let error = refused("apps = ['chess']", &[], &[]);
    assert!(error.starts_with("node.toml:1: apps"), "{error}");
    let error = refused("", &[], &["--listen", "3001"]);
    assert!(error.starts_with("flag --listen: listen.address: "), "{error}");
}

#[test]
fn value_that_cannot_work_is_refused_with_its_key_and_place() {
    let error = refused("[engine]\nping_interval = '0s'\n", &[], &[]);
    assert_eq!(error, "node.toml:2: engine.ping_interval: must be more than zero");
    let error = refused("", &[("FLOTILLA_CLUSTER__LEASE", "1ms")], &[]);
    assert!(error.starts_with("environment variable FLOTILLA_CLUSTER__LEASE: cluster.lease: "));
    let error = refused("", &[], &["--name", "two words"]);
    assert!(error.starts_with("flag --name: node.name: must be"), "{error}");
    let error = refused("[socketio]\nclient_dir = '/nowhere'", &[], &[]);
    assert!(error.starts_with("node.toml:2: socketio.client_dir: is not a directory"), "{error}");
    let error = refused("[log]\nfilter = 'flotilla=loud'", &[], &[]);
    assert!(error.starts_with("node.toml:2: log.filter: "), "{error}");
    let error = refused("[namespaces.chat]\ndelivery = 'direct'", &[], &[]);
    assert!(error.starts_with("node.toml:1: namespaces.chat: "), "{error}");
    let error = refused("", &[], &["--bootstrap-expect", "3"]);
    assert!(error.contains("cluster.seeds: "), "{error}");
    let error = refused("[outbox]\nmax_bytes = 10", &[], &[]);
    assert!(error.starts_with("node.toml:2: outbox.max_bytes: "), "{error}");
}

#[test]
fn file_with_a_syntax_error_is_refused_with_the_line() {
    let error = refused("[engine]\npath = \n", &[], &[]);
    assert!(error.starts_with("node.toml:2: string values must be quoted"), "{error}");
    let args = Args { config: Some("/nowhere/node.toml".into()), ..Args::default() };
    let error = FullConfig::from_sources(&args, []).unwrap_err();
    assert_eq!(error.to_string(), "/nowhere/node.toml: cannot be read");
}

#[test]
fn set_without_value_is_refused() {
    let error = refused("", &[], &["--set", "engine.path"]);
    assert_eq!(error, "--set engine.path: must be SECTION.KEY=VALUE");
}

#[test]
fn help_names_every_section() {
    use clap::CommandFactory;
    let help = Args::command().render_help().to_string();
    for word in ["--bootstrap-expect", "[namespaces.\"/\"]", "FLOTILLA_", "inspect", "Examples:"] {
        assert!(help.contains(word), "{word} is not in\n{help}");
    }
    // The error for an unknown section lists all sections.
    let error = load("[none]", &[], &[]).unwrap_err().to_string();
    let (_, sections) = error.split_once("expected one of ").unwrap();
    let sections = sections.split(", ").filter(|key| setting::find(key).is_none());
    for section in sections {
        assert!(help.contains(&format!("[{section}")), "[{section}] is not in\n{help}");
    }
}

/// Reads the files `1.toml`, `2.toml` and so on. Errors and places lack the directory.
fn merged(texts: &[&str]) -> Result<(FullConfig, String), String> {
    let dir = tempfile::tempdir().unwrap();
    let prefix = format!("{}/", dir.path().display());
    fs::write(dir.path().join("secret"), "f".repeat(32)).unwrap();
    let write = |(text, number): (&&str, usize)| {
        let path = dir.path().join(format!("{number}.toml"));
        fs::write(&path, text.replace("DIR/", &prefix)).unwrap();
        path
    };
    let paths: Vec<_> = texts.iter().zip(1..).map(write).collect();
    let report = merge_with(&Args::default(), &paths, [], Vec::new(), Reader::Node)
        .and_then(|report| report.check().map(|()| report))
        .map_err(|error| error.to_string().replace(&prefix, ""))?;
    let listing = report.to_string().replace(&prefix, "");
    Ok((report.config, listing))
}

fn place<'l>(listing: &'l str, key: &str) -> &'l str {
    let line = listing.lines().find(|line| line.starts_with(&format!("{key} = "))).unwrap();
    line.rsplit_once("# ").unwrap().1
}

#[test]
fn later_files_win_key_by_key() {
    let first = "[engine]\npath = '/a'\nping_interval = '1s'\ncors = { credentials = true }";
    let second = "[engine]\npath = '/b'\ncors = { origin = 'https://b.test' }";
    let (config, listing) = merged(&[first, "", second]).unwrap();
    let engine = config.base.engine;
    assert_eq!((&*engine.path, engine.ping_interval), ("/b", Duration::from_secs(1)));
    assert!(engine.cors.unwrap().credentials);
    for (key, expected) in [
        ("engine.path", "3.toml:2"),
        ("engine.ping_interval", "1.toml:3"),
        ("engine.cors.credentials", "1.toml:4"),
        ("engine.cors.origin", "3.toml:3"),
    ] {
        assert_eq!(place(&listing, key), expected);
    }
    let error = merged(&["\n[engine]\npaht = '/a'", second]).unwrap_err();
    assert!(error.starts_with("1.toml:3: engine.paht: unknown key"), "{error}");
}

#[test]
fn repeated_table_counts_like_a_later_file() {
    let text = "[engine]\npath = '/a'\nallow_eio3 = true\n[namespaces.'/'.recovery]\nmax_age = '1s'\n\
                [engine]\npath = '/b'\n[namespaces.'/']\nrecovery = { max_bytes = 999 }";
    let (config, listing) = merged(&[text]).unwrap();
    assert_eq!((&*config.base.engine.path, config.base.engine.allow_eio3), ("/b", true));
    let recovery = config.base.namespaces["/"].recovery.unwrap();
    assert_eq!((recovery.max_age.as_secs(), recovery.max_bytes), (1, 999));
    assert_eq!(place(&listing, "engine.path"), "1.toml:7");
    let error = merged(&[&format!("{text}\n[log]\nformat = 'json'\nformat = 'text'")]).unwrap_err();
    assert!(error.starts_with("1.toml:12: duplicate key"), "{error}");
}

#[test]
fn whole_key_below_a_table_counts_like_a_later_file() {
    let text =
        "engine.path = '/a'\n[session]\ncookie.name = 'c'\nengine.path = '/b'\nlog.format = 'json'";
    let (config, listing) = merged(&[text]).unwrap();
    assert_eq!((&*config.base.engine.path, &*config.base.session.cookie.name), ("/b", "c"));
    assert_eq!(place(&listing, "log.format"), "1.toml:5");
}

#[test]
fn secret_and_its_file_may_stand_in_different_files() {
    let given = format!("[cluster]\nsecret = '{}'", "g".repeat(32));
    let named = "[cluster]\nsecret_file = 'DIR/secret'";
    let secret = |texts: &[&str]| merged(texts).unwrap().0.base.cluster.secret;
    assert_eq!(secret(&[&given, named]), secret(&[named]));
    assert_eq!(secret(&[named, &given]), secret(&[&given]));
}

#[test]
fn namespace_inherits_the_recovery_keys_that_it_omits() {
    let own =
        "[namespaces.'/a.b'.recovery]\nmax_age = '5s'\n[namespaces.'/d']\ndelivery = 'direct'";
    let shared = "[recovery]\nmax_age = '1m'\nmax_bytes = '1 MiB'\nskip_middlewares = false";
    let (config, listing) = merged(&[own, shared]).unwrap();
    let inherited = config.base.namespaces["/a.b"].recovery.unwrap();
    let max_age = Duration::from_secs(5);
    assert_eq!(inherited, RecoveryConfig { max_age, ..config.recovery.unwrap() });
    assert_eq!((inherited.max_bytes, inherited.skip_middlewares), (1 << 20, false));
    assert_eq!(config.base.namespaces["/d"].recovery, None);
    assert_eq!(place(&listing, "namespaces.\"/a.b\".recovery.max_bytes"), "2.toml:3");

    assert_eq!(merged(&["[recovery]"]).unwrap().0.recovery, Some(Default::default()));
    assert_eq!(merged(&[shared, "recovery = false"]).unwrap().0.recovery, None);
    for (wrong, start) in [
        ("max_bytes = 1", "2.toml:1: recovery: max_bytes must be more"),
        ("max_aeg = '1s'", "2.toml:2: recovery.max_aeg: unknown key"),
        ("max_bytes = 'much'", "2.toml:2: recovery.max_bytes: "),
    ] {
        let error = merged(&[own, &format!("[recovery]\n{wrong}")]).unwrap_err();
        assert!(error.starts_with(start), "{error}");
    }
}
