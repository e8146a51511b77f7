//! Plays the shared scenarios (`../matrix/scenarios.json`) with the crate `rust_socketio`.
//!
//! `../matrix/README.md` explains the steps. Set FLOTILLA_NODES to the nodes.json of a cluster.

mod client;
mod play;

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use rust_socketio::TransportType;
use serde_json::Value;

use play::Play;

/// The abilities that a scenario can need and this crate has. The crate does not know the id of
/// its socket. It sends binary data only as the one argument of an event. It cannot answer an ack
/// of the server. It chooses its ack ids at random from 999 values, and does not report the reason
/// for a disconnect.
const ABILITIES: [&str; 2] = ["auth", "wide numbers"];

/// The crate takes binary events over WebSocket only: by polling it reads no attachment.
const WEBSOCKET_ABILITIES: [&str; 1] = ["binary event"];

const LACKS: [&str; 12] = [
    "id",
    "multiplexing",
    "transport",
    "binary anywhere",
    "answers",
    "silence",
    "concurrent acks",
    "loss",
    "reconnection",
    "cut",
    "farewell",
    "recovery",
];

const MODES: [(&str, TransportType); 3] = [
    ("polling only", TransportType::Polling),
    ("websocket only", TransportType::Websocket),
    ("upgrade", TransportType::WebsocketUpgrade),
];

fn main() {
    let scenarios = read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../matrix/scenarios.json"));
    let scenarios = scenarios.as_array().expect("the scenarios are a list");
    let named =
        std::env::var("FLOTILLA_NODES").expect("FLOTILLA_NODES names a cluster's nodes.json");
    let nodes = read(Path::new(&named));
    let nodes = nodes.as_array().expect("the nodes are a list");
    let urls: Vec<_> = (0..3).map(|index| text(&nodes[index % nodes.len()]["url"])).collect();

    if let [_, mode, name] = &std::env::args().collect::<Vec<_>>()[..] {
        let (_, transport) = MODES.into_iter().find(|(known, _)| known == mode).expect("a mode");
        let scenario = scenarios.iter().find(|scenario| scenario["name"] == name.as_str());
        let result = Play::new(transport, &urls).play(scenario.expect("a scenario"));
        if let Err(error) = &result {
            print!("{error}");
        }
        std::process::exit(i32::from(result.is_err()));
    }
    println!("rust_socketio {}", version());
    let (mut passed, mut failed) = (0, 0);
    for (mode, _) in MODES {
        for scenario in played(scenarios, mode) {
            let started = Instant::now();
            match play_apart(mode, scenario) {
                Ok(()) => {
                    passed += 1;
                    let took = started.elapsed().as_millis();
                    println!("  ✔ {} ({took}ms)", text(&scenario["name"]));
                }
                Err(error) => {
                    failed += 1;
                    println!("  ✖ {}: {error}", text(&scenario["name"]));
                }
            }
        }
    }
    println!("ℹ tests {}\nℹ pass {passed}\nℹ fail {failed}", passed + failed);
    std::process::exit(i32::from(failed > 0));
}

/// Plays one scenario in a process of its own, because the crate leaves a spinning thread behind
/// for each client that has left.
fn play_apart(mode: &str, scenario: &Value) -> Result<(), String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let played = Command::new(program).args([mode, &text(&scenario["name"])]).output();
    let played = played.map_err(|error| error.to_string())?;
    let said = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if played.status.success() { Ok(()) } else { Err(said(&played.stdout) + &said(&played.stderr)) }
}

/// The scenarios for this crate; says which ones are not for it.
fn played<'a>(scenarios: &'a [Value], mode: &str) -> Vec<&'a Value> {
    let mut abilities = ABILITIES.to_vec();
    if mode != "polling only" {
        abilities.extend(WEBSOCKET_ABILITIES);
    }
    let lacks = |scenario: &Value| -> Vec<String> {
        let needs = scenario["needs"].as_array().into_iter().flatten().map(text);
        needs.filter(|need| !abilities.contains(&need.as_str())).collect()
    };
    let played: Vec<_> = scenarios.iter().filter(|scenario| lacks(scenario).is_empty()).collect();
    println!("rust_socketio, {mode} plays {} of {} scenarios", played.len(), scenarios.len());
    for scenario in scenarios {
        let lacking = lacks(scenario);
        for need in &lacking {
            let is_known =
                LACKS.contains(&need.as_str()) || WEBSOCKET_ABILITIES.contains(&need.as_str());
            assert!(is_known, "no such need: {need}");
        }
        if !lacking.is_empty() {
            println!("  not for it, lacking {}: {}", lacking.join(","), text(&scenario["name"]));
        }
    }
    played
}

fn read(path: &Path) -> Value {
    let text =
        std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    serde_json::from_str(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("{value} is no text")).to_owned()
}

/// As locked: the crate does not say its version itself.
fn version() -> &'static str {
    let locked =
        include_str!("../Cargo.lock").split("name = \"rust_socketio\"\nversion = \"").nth(1);
    locked.and_then(|rest| rest.split('"').next()).expect("the crate is locked")
}
