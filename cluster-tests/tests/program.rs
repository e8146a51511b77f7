//! A program in Rust has the commands, settings and signals of the binary. A released program
//! starts no node in place of a command.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use cluster_tests::wait::{PATIENCE, START_PATIENCE};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

const KEY: &str = "0123456789abcdef0123456789abcdef";

const LOOK_EVERY: Duration = Duration::from_millis(5);

/// The time for a program's start and for its test.
const LIFETIME: Duration = START_PATIENCE.saturating_add(PATIENCE);

/// Kills `child` after [`LIFETIME`], unless the result is dropped before. This ends each blocking
/// wait for the child, its output or its ports.
fn watchdog(child: &Child) -> SyncSender<()> {
    let pid = Pid::from_child(child);
    let (guard, dropped) = sync_channel(0);
    std::thread::spawn(move || {
        if dropped.recv_timeout(LIFETIME) == Err(RecvTimeoutError::Timeout) {
            kill_process(pid, Signal::KILL).unwrap();
            panic!("killed a program that still ran after {LIFETIME:?}");
        }
    });
    guard
}

fn output_of(command: &mut Command) -> Output {
    let piped = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = piped.spawn().unwrap();
    let _watchdog = watchdog(&child);
    child.wait_with_output().unwrap()
}

/// Runs `src/bin/programs.rs` as one of its programs, in a folder with a file of settings.
struct Program {
    form: &'static str,
    folder: TempDir,
}

/// A node that is killed if the test fails.
struct Running {
    child: Child,
    log: BufReader<std::process::ChildStderr>,
    _watchdog: SyncSender<()>,
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

impl Running {
    fn new(mut child: Child) -> Self {
        let log = BufReader::new(child.stderr.take().unwrap());
        Self { _watchdog: watchdog(&child), child, log }
    }

    fn read_until(&mut self, text: &str) -> String {
        let mut log = String::new();
        while !log.contains(text) {
            assert_ne!(self.log.read_line(&mut log).unwrap(), 0, "no {text:?} in\n{log}");
        }
        log
    }

    /// A program that starts its node itself takes signals only when it calls `run`. Its node can
    /// answer before that.
    fn signal(&mut self, signal: Signal) {
        while !self.catches(signal) {
            assert!(self.child.try_wait().unwrap().is_none());
            std::thread::sleep(LOOK_EVERY);
        }
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    fn catches(&self, signal: Signal) -> bool {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
        u64::from_str_radix(mask.trim(), 16).unwrap() & (1 << (signal.as_raw() - 1)) != 0
    }
}

impl Program {
    fn new(form: &'static str, more_settings: &str) -> Self {
        let program = Self { form, folder: tempfile::tempdir().unwrap() };
        program.write_settings(more_settings);
        program
    }

    fn write_settings(&self, more: &str) {
        let ports = "listen.address = '127.0.0.1:0'\nadmin.address = '127.0.0.1:0'";
        let text = format!("{ports}\nraft.durability = 'memory'\n{more}");
        fs::write(self.path("node.toml"), text).unwrap();
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_programs"));
        command.args(args).env_clear().env("FORM", self.form).current_dir(&self.folder);
        command
    }

    /// Returns the exit code, and all that the program has printed.
    fn run(&self, args: &[&str]) -> (i32, String) {
        let output = output_of(&mut self.command(args));
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.code().unwrap(), text)
    }

    fn start(&self, flags: &[&str]) -> Running {
        let mut command = self.command(&["--config", "node.toml"]);
        let child = command.args(flags).stderr(Stdio::piped()).spawn().unwrap();
        Running::new(child)
    }

    fn gives_token_for(&self, key: &str) -> bool {
        let call = ["push", "token", r#"{"sub": "7"}"#, "--url", &self.address("push")];
        output_of(self.command(&call).env("FLOTILLA_PUSH_KEY", key)).status.success()
    }

    fn address(&self, name: &str) -> String {
        let addresses = fs::read(self.path("data/addresses.json")).unwrap();
        serde_json::from_slice::<Value>(&addresses).unwrap()[name].as_str().unwrap().to_owned()
    }
}

fn with_push(key: &str) -> String {
    format!(
        "push = {{ address = '127.0.0.1:0', keys = ['{key}'] }}\n\
         auth = {{ namespaces = ['/'], secrets = ['{KEY}'] }}"
    )
}

#[test]
fn each_form_of_program_carries_out_the_commands() {
    for form in ["main", "run", "flags"] {
        let program = Program::new(form, &with_push(KEY));
        for (args, code, text) in [
            (&["--config", "node.toml", "--check-config"][..], 0, "the settings are right"),
            (&["--check-config", "--durability", "maybe"], 2, "flag --durability"),
            (&["--durability", "maybe"], 2, "flag --durability"),
            (&["settings"], 0, "# the application"),
            (&["key"], 0, "hash: sha256:"),
            (&["inspect", "--data-dir", "nowhere"], 1, "nowhere"),
            (&["completions", "bash"], 0, " programs\n"),
        ] {
            let (ended, output) = program.run(args);
            assert!(ended == code && output.contains(text), "{form} {args:?}: {ended} {output}");
        }
        assert!(!program.path("data").exists(), "{form} has started a node");
    }
}

#[test]
fn each_form_of_program_has_push_and_tokens_takes_new_keys_and_drains() {
    for form in ["main", "run", "flags"] {
        let program = Program::new(form, &with_push(KEY));
        let mut node = program.start(&[]);
        node.read_until("node is up");
        let (code, status) = program.run(&["status", "--admin", &program.address("admin")]);
        assert!(code == 0 && status.contains("named-in-code has 0 clients"), "{status}");
        let has_token = |key: &str| program.gives_token_for(key);
        let new_key = KEY.to_uppercase();
        assert!(has_token(KEY) && !has_token(&new_key), "{form}");
        program.write_settings(&with_push(&new_key));
        node.signal(Signal::HUP);
        node.read_until("reload has finished");
        assert!(!has_token(KEY) && has_token(&new_key), "{form}");
        node.signal(Signal::TERM);
        node.read_until("draining");
        assert!(node.child.wait().unwrap().success(), "{form}");
    }
}

#[test]
fn key_from_an_own_flag_counts_and_outlasts_a_reload() {
    let (program, own_key) = (Program::new("flags", &with_push(KEY)), KEY.to_uppercase());
    assert!(program.run(&["--help"]).1.contains("--push-key"));
    assert_eq!(program.run(&["settings", "--push-key", &own_key]).0, 0);
    let mut node = program.start(&["--push-key", &own_key]);
    node.read_until("node is up");
    assert!(program.gives_token_for(&own_key) && !program.gives_token_for(KEY));
    node.signal(Signal::HUP);
    node.read_until("reload has finished");
    assert!(program.gives_token_for(&own_key) && !program.gives_token_for(KEY));
}

#[test]
fn each_form_of_program_runs_for_development_and_takes_workers_unless_it_has_handlers() {
    for (form, has_workers) in [("main", true), ("run", true), ("flags", true), ("chat", false)] {
        let ports = "push.address = '127.0.0.1:0'\ngateway.address = '127.0.0.1:0'";
        let program = Program::new(form, &format!("data_dir = 'data'\n{ports}"));
        let mut command = program.command(&["dev", "--config", "node.toml"]);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let printed = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        let _node = Running::new(child);
        let variable = printed.into_iter().find(|line| line.starts_with("export ")).unwrap();
        assert_eq!(variable.starts_with("export FLOTILLA_URL="), has_workers, "{form}");
        assert!(program.gives_token_for("any"), "{form}");
    }
}

#[test]
fn each_form_of_program_runs_as_a_cluster_for_development() {
    for (form, has_workers) in [("flags", true), ("chat", false)] {
        let ports = "push.address = '127.0.0.1:0'\ngateway.address = '127.0.0.1:0'";
        let program = Program::new(form, ports);
        fs::write(program.path("more.toml"), "data_dir = 'data'").unwrap();
        let files = ["--config", "node.toml", "--config", "more.toml"];
        let mut command = program.command(&[&["dev", "--nodes", "3"][..], &files].concat());
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let printed = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        let _cluster = Running::new(child);
        let variable = printed.into_iter().find(|line| line.starts_with("export ")).unwrap();
        assert_eq!(variable.starts_with("export FLOTILLA_URL="), has_workers, "{form}");
        assert!(program.gives_token_for("any"), "{form}");
        let admin = program.address("admin");
        let status = ["status", "--json", "--admin", &admin];
        let status = output_of(&mut program.command(&[&status[..], &files].concat()));
        let status: Value = serde_json::from_slice(&status.stdout).unwrap();
        assert_eq!(status["members"].as_array().unwrap().len(), 3, "{form}");
    }
}

#[test]
fn settings_of_express_io_minify_the_client_and_limit_the_log() {
    let program = Program::new("express.io", "socketio.client_dir = '.'");
    fs::write(program.path("socket.io.js"), "// Socket.IO v4.8.4 in full").unwrap();
    fs::write(program.path("socket.io.min.js"), "// minified").unwrap();
    let mut node = program.start(&[]);
    assert!(!node.read_until("shown line").contains("hidden line"));
    while !program.path("data/addresses.json").exists() {
        assert!(node.child.try_wait().unwrap().is_none());
        std::thread::sleep(LOOK_EVERY);
    }
    let get = |headers: &str| {
        let mut stream = TcpStream::connect(program.address("listen")).unwrap();
        write!(stream, "GET /socket.io/socket.io.js HTTP/1.0\r\n{headers}\r\n").unwrap();
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).unwrap();
        String::from_utf8_lossy(&answer).into_owned()
    };
    assert!(get("").ends_with("// minified"));
    assert!(get("Accept-Encoding: gzip\r\n").contains("content-encoding: gzip"));
}

#[test]
fn program_whose_registration_fails_says_why_and_serves_nobody() {
    let program = Program::new("failing", "");
    let (code, output) = program.run(&["--config", "node.toml"]);
    assert!(code == 1 && output.ends_with("flotilla: the database is away\n"), "{output}");
    assert!(!program.path("data/addresses.json").exists());
}

#[test]
fn program_with_own_parser_starts_no_node_in_place_of_a_command() {
    let program = Program::new("own", "");
    let data = ["--data-dir", "data"];
    for args in [
        &["--check-config"][..],
        &["status"],
        &["drain"],
        &["secret"],
        &["remove", "n2"],
        &["inspect", data[0], data[1]],
        &["recover", data[0], data[1]],
    ] {
        let (code, output) = program.run(args);
        let refusal = format!("{}: this binary does not support this command", args[0]);
        assert!(code == 1 && output.contains(&refusal), "{args:?}: {output}");
    }
    assert!(!program.path("data").exists());
    program.start(&[]).read_until("node is up");
}

#[test]
fn program_with_own_parser_that_checks_its_settings_itself_still_does() {
    let program = Program::new("own-check", "");
    assert_eq!(program.run(&["--check-config"]).0, 0);
}
