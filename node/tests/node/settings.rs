//! Tests how the binary and applications report wrong settings.

use std::ffi::OsStr;
use std::fs;
use std::net::TcpListener;
use std::os::unix::ffi::OsStrExt;
use std::process::{Command, Output};
use std::time::Duration;

use crate::common::capture_log;
use flotilla::config::{Args, Config, FullConfig, ListenConfig};
use flotilla::net;
use flotilla::node::Node;

/// Runs the binary without the environment variables of this process.
fn flotilla(args: &[&str], variables: &[(&str, &str)]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_flotilla"))
        .args(args)
        .env_clear()
        .envs(variables.iter().copied())
        .output()
        .unwrap()
}

fn refusal(args: &[&str], variables: &[(&str, &str)]) -> String {
    let output = flotilla(args, variables);
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn removed_settings_and_values_are_refused_with_their_fix() {
    for (setting, problem) in [
        ("compatibility=0.1.9", "compatibility: was removed in Flotilla 0.3.0; delete it"),
        ("cluster.relay_timeout=8s", "relay_timeout: was removed in Flotilla 0.3.0; delete it"),
        ("cluster.stall_grace=0s", "`1ms` to `1h`"),
        ("cluster.max_feature_level=10", "max_feature_level: must be at least 11"),
    ] {
        let error = refusal(&["--check-config", "--set", setting], &[]);
        assert!(error.contains(problem), "{error}");
    }
}

#[test]
fn compatibility_variable_is_ignored_without_a_warning() {
    for value in ["", "0.1.8", "0.1.9", "anything"] {
        let output = flotilla(&["--check-config"], &[("FLOTILLA_COMPATIBILITY", value)]);
        assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    }
}

#[test]
fn start_fails_with_name_and_place_of_a_wrong_setting() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node.toml");
    fs::write(&file, "[engine]\nping_intervall = '1s'\n").unwrap();
    let file = file.to_str().unwrap();
    let message = refusal(&["--config", file], &[]);
    let start = format!("flotilla: {file}:2: engine.ping_intervall: unknown key");
    assert!(message.starts_with(&start), "{message}");

    let message = refusal(&[], &[("FLOTILLA_RAFT__DURABILITY", "maybe")]);
    assert!(message.contains("FLOTILLA_RAFT__DURABILITY: raft.durability: "), "{message}");
    let message = refusal(&["--listen", "nowhere"], &[]);
    assert!(message.contains("flag --listen: listen.address: "), "{message}");
    let message = refusal(&["--config", "/nowhere/node.toml"], &[]);
    assert!(message.contains("/nowhere/node.toml: cannot be read: "), "{message}");
    refusal(&["--no-such-flag"], &[]);
}

#[test]
fn settings_that_are_not_in_utf8_are_refused_with_their_place() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node.toml");
    let path = file.to_str().unwrap();
    let text = "apps = []\n# Für alle\n";
    let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
    let latin1 = text.chars().map(|c| c as u8).collect::<Vec<_>>();
    let problems = ["1: the file is in UTF-16", "2: the file is not in UTF-8"];
    for (bytes, problem) in [utf16, latin1].into_iter().zip(problems) {
        fs::write(&file, bytes).unwrap();
        let message = refusal(&["--config", path], &[]);
        assert!(message.starts_with(&format!("flotilla: {path}:{problem}")), "{message}");
    }
    fs::write(&file, format!("\u{feff}{text}")).unwrap();
    assert!(flotilla(&["--check-config", "--config", path], &[]).status.success());

    let mut command = Command::new(env!("CARGO_BIN_EXE_flotilla"));
    command.arg("--check-config").env_clear();
    command.env("FLOTILLA_DATA_DIR", OsStr::from_bytes(b"M\xFCller"));
    let output = command.output().unwrap();
    let message = String::from_utf8(output.stderr).unwrap();
    let start = "flotilla: environment variable FLOTILLA_DATA_DIR: data_dir: is not in UTF-8";
    assert!(message.starts_with(start), "{message}");
}

#[test]
fn sample_settings_files_are_valid() {
    for file in ["node.toml", "local.toml", "single.toml"] {
        let path = format!("{}/../deploy/{file}", env!("CARGO_MANIFEST_DIR"));
        // The client directory exists only after `make run`.
        let client_dir = "socketio.client_dir=.";
        let arguments = ["--check-config", "--config", &path, "--set", client_dir];
        let secret = [("FLOTILLA_CLUSTER__SECRET", "qTd1xVb7cKm4Zr9LwYf2Hs6NpGu8Ja3E")];
        let output = flotilla(&arguments, &secret);
        assert_eq!(output.status.code(), Some(0), "{output:?}");
    }
}

#[test]
fn secret_is_not_shown() {
    let flag = ["--check-config", "--set", "session.secrets=[{hunter7274=1}]"];
    let variable = [("FLOTILLA_SESSION__SECRETS", "[7274]")];
    for message in [refusal(&flag, &[]), refusal(&flag[..1], &variable)] {
        assert!(message.contains("session.secrets"), "{message}");
        assert!(!message.contains("7274"), "{message}");
    }
}

#[test]
fn settings_can_be_checked_without_a_start() {
    let output = flotilla(&["--check-config", "--set", "engine.ping_interval=1s"], &[]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
}

#[test]
fn ignored_variable_is_named_by_a_check_and_beside_an_error() {
    let variables = [("FLOTILLA_GATEWAY_KEY", "hunter7274"), ("FLOTILLA_PORT", "tcp://n1:80")];
    let warning = "flotilla: warning: environment variable FLOTILLA_GATEWAY_KEY is ignored; a key \
                   of [gateway] follows two underscores, as in FLOTILLA_GATEWAY__ADDRESS\n";
    let output = flotilla(&["--check-config"], &variables);
    assert_eq!(String::from_utf8_lossy(&output.stderr), warning);
    assert_eq!(output.stdout, b"a node would start, but see the warnings\n");
    assert!(output.status.success());
    let message = refusal(&["--set", "gateway.address=0.0.0.0:0"], &variables);
    assert!(message.starts_with(warning) && message.contains("needs gateway.keys"), "{message}");
}

#[test]
fn mistake_that_leaves_a_protection_off_stops_the_start_and_the_check() {
    for (name, value, fix) in [
        ("FLOTILLA_CLUSTER_SECRET", "hunter7274", "FLOTILLA_CLUSTER__SECRET"),
        ("FLOTILLA_CLUSTER__SECRET", "", "flotilla secret"),
        ("FLOTILLA_GATEWAY__KEYS", "only-for-a-try-worker", "flotilla secret"),
        ("FLOTILLA_AUTH__NAMESPACES", "/team-*", "list each name"),
        ("FLOTILLA_AUTH__JWKS", "http://login.invalid/keys", "auth.jwks_allow_plain"),
    ] {
        for args in [&["--check-config"][..], &[]] {
            let message = refusal(args, &[(name, value)]);
            assert!(message.contains(name) && message.contains(fix), "{message}");
            assert!(!message.contains("warning"), "{message}");
        }
    }
}

#[test]
fn dev_accepts_a_sample_secret_and_a_misspelt_variable() {
    let data = tempfile::tempdir().unwrap();
    let variables = [
        ("FLOTILLA_DATA_DIR", data.path().to_str().unwrap()),
        ("FLOTILLA_GATEWAY__KEYS", "only-for-a-try-worker"),
        ("FLOTILLA_ADMIN_TOKEN", "hunter7274"),
    ];
    let output = flotilla(&["dev", "--check-config"], &variables);
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("FLOTILLA_ADMIN_TOKEN is ignored"));
}

#[test]
fn settings_are_printed_with_the_flags_of_a_node() {
    let output = flotilla(&["settings", "--name", "n7"], &[]);
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    let line = text.lines().find(|line| line.starts_with("node.name = \"n7\" "));
    assert!(line.is_some_and(|line| line.ends_with("# flag --name")), "{text}");
}

#[test]
fn completions_and_the_manual_have_commands_and_flags() {
    for args in [&["completions", "bash"][..], &["completions", "zsh"], &["man"]] {
        let output = flotilla(args, &[]);
        assert!(output.status.success(), "{output:?}");
        let text = String::from_utf8(output.stdout).unwrap().replace("\\-", "-");
        for word in ["status", "leave", "--bootstrap-expect", "--idempotency-key"] {
            assert!(text.contains(word), "{word} is not in {args:?}");
        }
    }
}

/// Returns the warnings of a program that loads its settings and has handlers or none.
fn warnings_at_start(variables: &[(&str, &str)]) -> Vec<String> {
    let data = tempfile::tempdir().unwrap();
    let (_crate, module) = module_path!().split_once("::").unwrap();
    let program = format!("{module}::program_that_loads_its_settings");
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--ignored", "--exact", "--nocapture", &program]).env_clear();
    command.env("FLOTILLA_DATA_DIR", data.path()).env("FLOTILLA_RAFT__DURABILITY", "memory");
    command.env("FLOTILLA_ADMIN__ADDRESS", "127.0.0.1:0").envs(variables.iter().copied());
    let output = command.output().unwrap();
    let log = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success() && log.contains("node is up"), "{log}");
    let lines = log.lines().take_while(|line| !line.contains("node is up"));
    lines.filter(|line| line.contains("WARN")).map(str::to_owned).collect()
}

#[tokio::test]
#[ignore = "`warnings_at_start` runs it"]
async fn program_that_loads_its_settings() {
    let config = FullConfig::load(&Args::default()).unwrap();
    let has_handlers = config.base.node.name == "with-handlers";
    let node = Node::embed_full(config, |io| {
        if has_handlers {
            io.of("/").on("hello", async || {});
        }
    });
    let node = node.await.unwrap();
    node.ready().await;
    node.drain().await.unwrap();
}

#[test]
fn node_logs_ignored_variables_and_a_relay_that_can_do_harm() {
    let count = |warnings: &[String], text: &str| warnings.concat().matches(text).count();
    let relay = ("FLOTILLA_APPS", "relay");
    assert_eq!(count(&warnings_at_start(&[relay]), "application relay"), 0);
    let warnings = warnings_at_start(&[
        relay,
        ("FLOTILLA_NODE__NAME", "with-handlers"),
        ("FLOTILLA_LISTEN__ADDRESS", "0.0.0.0:0"),
        ("FLOTILLA_CLUSTER_SEEDS", "n1"),
    ]);
    for text in ["FLOTILLA_CLUSTER__SEEDS", "non-loopback address", "alongside other handlers"] {
        assert_eq!(count(&warnings, text), 1, "{text} in {warnings:#?}");
    }
}

#[tokio::test]
async fn settings_from_an_application_are_checked_too() {
    let mut config = Config::default();
    config.engine.cors_origins = vec!["/(/".to_owned()];
    let config = FullConfig::from(config);
    for started in
        [Node::start_full(config.clone(), |_io| {}).await, Node::embed_full(config, |_io| {}).await]
    {
        let message = started.err().unwrap().to_string();
        let start = "the application: engine.cors_origins: has an invalid regular expression";
        assert_eq!(message, start);
    }
}

/// If `main` returns an error, Rust prints its `Debug` text.
#[tokio::test]
async fn errors_that_main_returns_are_written_for_people() {
    capture_log();
    let other_program = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = other_program.local_addr().unwrap();
    let config =
        Config { listen: ListenConfig { address, ..ListenConfig::default() }, ..Config::default() };
    let started = Node::start_full(config.into(), |_io| {}).await.err().unwrap();
    let advice = "stop the process that listens there, or set another address";
    let cause = "Address already in use (os error 98)";
    let message = format!("cannot listen on {address} (listen.address); {advice}: {cause}");
    assert_eq!(format!("{started:?}"), message);
    let message = format!("cannot listen on {address}; {advice}: {cause}");
    assert_eq!(format!("{:?}", net::listen(address).unwrap_err()), message);

    let config = Config { drain_timeout: Duration::ZERO, ..Config::default() };
    let message = "the application: drain_timeout: must be more than zero";
    assert_eq!(format!("{:?}", FullConfig::from(config).check().unwrap_err()), message);
}
