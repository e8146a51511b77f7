//! The rules of docs/ARCHITECTURE.md that a test can check.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use regex::Regex;

const CORES: [&str; 5] = [
    "protocol",
    "state",
    "gateway/router/core",
    "gateway/agent/cores",
    "gateway/agent/calls/order",
];

/// The folders in the map's table of layers, from top to bottom.
fn layers() -> Vec<&'static str> {
    let map = include_str!("../../../docs/ARCHITECTURE.md");
    let table = map.split("\n## ").find(|section| section.starts_with("Layers")).unwrap();
    table.lines().filter_map(|row| row.strip_prefix("| `")?.split('/').next()).collect()
}

/// Text that the code of a core must not contain.
const IO: [&str; 7] =
    [".await", "async ", "tokio::net", "tokio::spawn", "std::net::Tcp", "Mutex", "Instant::now"];

pub(crate) fn sources(of: &str) -> Vec<(PathBuf, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut found = Vec::new();
    let mut folders = vec![root.join(of)];
    let file = root.join(format!("{of}.rs"));
    if file.exists() {
        found.push(file);
    }
    while let Some(folder) = folders.pop() {
        let Ok(entries) = fs::read_dir(folder) else { continue };
        for entry in entries {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                found.push(path);
            }
        }
    }
    found.into_iter().map(|path| (path.clone(), fs::read_to_string(path).unwrap())).collect()
}

pub(crate) fn is_test(path: &Path) -> bool {
    path.iter().any(|part| part == "tests" || part == "tests.rs")
}

/// The code without its comments, and without the module of tests at its end.
pub(crate) fn code(text: &str) -> String {
    let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
    lines.filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n")
}

#[test]
fn code_after_the_declaration_of_a_file_of_tests_is_checked() {
    let code =
        code("#[cfg(test)]\nmod tests;\nfn kept() {}\n#[cfg(test)]\nmod tests {\nfn cut() {}\n}");
    assert!(code.contains("kept") && !code.contains("cut"), "{code}");
}

#[test]
fn each_folder_is_a_layer_and_its_imports_point_down() {
    let layers = layers();
    let entries = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("src")).unwrap();
    let folders = entries.map(Result::unwrap).filter(|entry| entry.path().is_dir());
    let folders: BTreeSet<_> = folders.map(|it| it.file_name().into_string().unwrap()).collect();
    assert_eq!(folders, layers.iter().map(ToString::to_string).collect());
    // These paths of `lib.rs` would hide the layer of an import.
    let aliases = ["application", "apps", "internals", "prelude", "telemetry", "testing"];
    for (index, layer) in layers.iter().enumerate() {
        for (path, text) in sources(layer) {
            let code = code(&text);
            for above in layers[..index].iter().chain(&aliases) {
                let import = format!("crate::{above}::");
                assert!(!code.contains(&import), "{} imports {above} from above", path.display());
            }
        }
    }
}

#[test]
fn links_to_peers_know_nothing_of_the_adapter_above_them() {
    for (path, text) in sources("adapter/peers") {
        let code = code(&text).replace("crate::adapter::peers", "");
        assert!(!code.contains("crate::adapter"), "{} imports the adapter", path.display());
    }
}

#[test]
fn cores_do_no_io() {
    let longer_name = Regex::new(r"\.await\w").unwrap();
    for core in CORES {
        assert!(!sources(core).is_empty(), "{core} does not exist");
        for (path, text) in sources(core) {
            if is_test(&path) {
                continue;
            }
            // A field such as `.awaited` is no `.await`.
            let code = longer_name.replace_all(&code(&text), "").into_owned();
            for word in IO {
                assert!(!code.contains(word), "{} says {word}", path.display());
            }
        }
    }
}

/// An `Operator` cannot carry the link and the sequence number of a worker's call.
#[test]
fn calls_of_workers_reach_the_log_in_arguments() {
    for (part, word) in [("raft", "thread_local!"), ("gateway/agent", "Operator")] {
        for (path, text) in sources(part) {
            assert!(!code(&text).contains(word), "{} says {word}", path.display());
        }
    }
}

#[test]
fn router_and_agent_each_have_their_methods_in_at_most_four_files() {
    for name in ["Router", "WorkerAgent"] {
        let mut files = sources("gateway");
        files.retain(|(_, text)| text.contains(&format!("impl {name} {{")));
        assert!((1..=4).contains(&files.len()), "give a part of {name} a type of its own");
    }
}

#[test]
fn only_raft_names_openraft_and_every_file_says_what_it_is_for() {
    for part in layers() {
        for (path, text) in sources(part) {
            assert!(text.starts_with("//!"), "{} does not say what it is for", path.display());
            let is_raft = path.to_string_lossy().contains("/src/raft/");
            assert!(
                is_raft || !code(&text).contains("openraft::"),
                "{} names openraft",
                path.display()
            );
        }
    }
}

/// A parser may be another than the default one, whose text `Encoded` writes by itself.
#[test]
fn packets_are_encoded_by_the_servers_parser() {
    for (path, text) in ["adapter", "server"].into_iter().flat_map(sources) {
        let file = path.file_name().unwrap().to_string_lossy();
        if ["outbox.rs", "encoder.rs"].contains(&&*file) || file.contains("tests") {
            continue;
        }
        for call in ["Encoded::packet(", "Encoded::pieces("] {
            assert!(!code(&text).contains(call), "{} says {call}..)", path.display());
        }
    }
}

#[test]
fn files_that_comments_and_the_map_name_exist() {
    let node = Path::new(env!("CARGO_MANIFEST_DIR"));
    let sources = sources("");
    let pages = ["../docs/ARCHITECTURE.md", "../proto/FORMATS.md"]
        .map(|page| (PathBuf::from(page), fs::read_to_string(node.join(page)).unwrap()));
    let file_name = Regex::new(r"`([\w/-]+\.rs)`").unwrap();
    let mut missing = Vec::new();
    for (path, text) in sources.iter().chain(&pages) {
        for (_, [name]) in file_name.captures_iter(text).map(|found| found.extract()) {
            let is_outside = node.join(name).exists() || node.join("..").join(name).exists();
            if !is_outside && !sources.iter().any(|(source, _)| source.ends_with(name)) {
                missing.push(format!("{}: {name}", path.display()));
            }
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

/// A file that no program names is not compiled, and its tests do not run.
#[test]
fn every_file_of_tests_belongs_to_a_program() {
    let node = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut folders = vec![node.join("tests"), node.join("../cluster-tests/tests")];
    while let Some(folder) = folders.pop() {
        let roots = ["main.rs", "mod.rs", "stories.rs"].map(|root| folder.join(root));
        let root: String = roots.iter().filter_map(|root| fs::read_to_string(root).ok()).collect();
        for entry in fs::read_dir(&folder).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_stem().unwrap().to_str().unwrap();
            let line = format!("mod {name};");
            let is_named = root.lines().any(|it| it.trim_start_matches("pub(crate) ") == line);
            // `whole_process/` is a program of its own.
            let is_root = roots.contains(&path) || name == "whole_process";
            assert!(is_named || is_root || name == "README", "no `{line}` for {}", path.display());
            if path.is_dir() {
                folders.push(path);
            }
        }
    }
}

/// New programs must not learn paths of internals.
#[test]
fn guides_and_examples_name_no_internals() {
    let node = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = vec![node.join("../README.md")];
    super::links::pages(&node.join("../docs"), &mut files);
    let examples = fs::read_dir(node.join("examples")).unwrap().map(|entry| entry.unwrap().path());
    // The two benchmarks measure internals.
    files.extend(
        examples.filter(|file| file.is_file() && !file.to_string_lossy().ends_with("_bench.rs")),
    );
    for file in files {
        let text = fs::read_to_string(&file).unwrap();
        assert!(!text.contains("flotilla::internals"), "{}", file.display());
    }
}
