//! Every piece of Rust in the README, the changelog and the manual is compiled: as a documentation
//! test, as part of an example or a test, or in `manual_pieces.rs`.

use std::fs;
use std::path::{Path, PathBuf};

use regex::Regex;

use super::architecture::sources;

/// Pages whose inline code is in other languages, or names internals.
const OTHER_PAGES: [&str; 12] = [
    "ARCHITECTURE.md",
    "getting-started/nodejs.md",
    "getting-started/python.md",
    "concepts/workers.md",
    "guides/zero-downtime-deploys.md",
    "guides/stateful-and-single-process-apps.md",
    "concepts/worker-failures.md",
    "guides/migrating-from-redis.md",
    "guides/background-jobs.md",
    "reference/performance.md",
    "guides/streaming.md",
    "operations/runbook.md",
];

/// Calls of Socket.IO for JavaScript and of socketioxide, which pages set beside ours.
const FOREIGN: [&str; 14] = [
    "RemoteSocket::data()",
    "app.set(\"trust proxy\", process.env.FORWARDED_ALLOW_IPS)",
    "io.attach(httpServer)",
    "io.bind(engine)",
    "io.dyn_ns(\"/chat/{id}\", …)",
    "io.nsps()",
    "io.set(\"authorization\", …)",
    "io.start()",
    "io.timeout(ms).fetchSockets()",
    "socket.connect()",
    "socket.disconnect()",
    "socket.emit_with_ack::<_, V>(…)?",
    "bytes::Bytes",
    "socket.ns()",
];

fn node() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Each page with its path from the root of the repository.
fn pages() -> Vec<(String, String)> {
    let root = node().parent().unwrap();
    let mut files = vec![root.join("README.md"), root.join("CHANGELOG.md")];
    super::links::pages(&root.join("docs"), &mut files);
    let name = |file: &PathBuf| file.strip_prefix(root).unwrap().to_str().unwrap().to_owned();
    files.iter().map(|file| (name(file), fs::read_to_string(file).unwrap())).collect()
}

fn without_spaces(code: &str) -> String {
    code.split_whitespace().collect()
}

/// The examples, and the tests that hold code of the manual.
fn compiled() -> String {
    let examples = fs::read_dir(node().join("examples")).unwrap();
    let examples = examples.map(|entry| entry.unwrap().path());
    let examples = examples.filter(|file| file.extension().is_some_and(|it| it == "rs"));
    let tests = ["project/manual_pieces.rs", "transport/header_fields.rs"];
    let files = examples.chain(tests.map(|test| node().join("tests").join(test)));
    without_spaces(&files.map(|file| fs::read_to_string(file).unwrap()).collect::<String>())
}

#[test]
fn each_block_is_a_documentation_test_or_stands_in_compiled_code() {
    let library: String = sources("").into_iter().map(|(_, text)| text).collect();
    let (compiled, mut seen) = (compiled(), 0);
    let block = Regex::new(r"(?s)```(?:rust|rs)([^\n]*)\n(.*?)```").unwrap();
    for (page, text) in pages() {
        // `make started-test` builds the program of this page.
        let is_tested = library.contains(&format!("../{page}\")]")) || page.ends_with("/rust.md");
        for (_, [options, code]) in block.captures_iter(&text).map(|found| found.extract()) {
            seen += 1;
            if options.contains("ignore") {
                assert!(code.contains("SocketRef"), "{page} ignores our own code:\n{code}");
            } else if !is_tested {
                assert!(compiled.contains(&without_spaces(code)), "{page}: not compiled:\n{code}");
            }
        }
    }
    assert!(seen > 40, "{seen} blocks");
}

/// In a piece, `…` stands for any code.
#[test]
fn each_call_and_path_in_a_sentence_stands_in_compiled_code() {
    let compiled = compiled();
    let span = Regex::new(r"`([^`\n]+)`").unwrap();
    let is_rust = Regex::new(r"^[a-z_]+\.[a-z_]+(\(|::)|^\w+::[A-Za-z]").unwrap();
    let removed_names = Regex::new(r"(?s)# Removed Rust names\n.*?\n#").unwrap();
    let (mut seen, mut missing) = (0, Vec::new());
    for (page, text) in pages() {
        if OTHER_PAGES.iter().any(|other| page.ends_with(other)) {
            continue;
        }
        // The changelog's table of removed names ends at the next heading.
        let text = removed_names.replace_all(&text, "");
        let prose: String = text.split("```").step_by(2).collect();
        for (_, [piece]) in span.captures_iter(&prose).map(|found| found.extract()) {
            if is_rust.is_match(piece) && !FOREIGN.contains(&piece) {
                seen += 1;
                let pattern = regex::escape(&without_spaces(piece)).replace('…', "[^;]*");
                if !Regex::new(&pattern).unwrap().is_match(&compiled) {
                    missing.push(format!("{page}: {piece}"));
                }
            }
        }
    }
    assert!(missing.is_empty(), "add these to manual_pieces.rs: {missing:#?}");
    assert!(seen > 50, "{seen} pieces");
}
