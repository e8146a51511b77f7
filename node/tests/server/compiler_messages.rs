//! Tests that the compiler names the usual mistakes in an application.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Code that must not compile, and a part of the expected error message.
const MISTAKES: [(&str, &str); 15] = [
    (r#"io.of("/").on("a", async |_: Socket, room: String| drop(room))"#, "cannot take `"),
    (r#"io.of("/").on("a", greet)"#, "a handler cannot take `&str`"),
    (r#"io.of("/").on("a", async |_: Data<Order>| {})"#, "Order: serde::Deserialize<"),
    (r#"io.of("/").on("a", |socket: Socket| drop(socket))"#, "has to be an `async` function"),
    (r#"io.of("/").on("a", async |socket: Socket| socket.id())"#, "a handler cannot return `"),
    (r#"io.of("/").on("a", "b")"#, "has to be an `async` function"),
    (r#"io.to(7).emit("a", ())"#, "does not name a room"),
    (r#"io.emit(ADD, "one")"#, "is not an event that can carry `&str`"),
    (r#"io.to("a").emit_with_ack(ADD, (1, 2)).answer::<String>()"#, "takes 0 generic arguments"),
    (r#"io.of("/").on_typed(ADD, async |_: Data<String>| 1)"#, "payload `(i64, i64)` cannot take"),
    (r#"io.of("/").on_typed(ADD, async |_: flotilla::server::Ack| 1)"#, "return the ack instead"),
    (r#"io.of("/").on_typed(ADD, async || "one")"#, "with the ack `i64` cannot return"),
    (r#"io.of("/").on(ADD, async || {})"#, "found `TypedEvent<"),
    (r#"io.run_periodically("a", Default::default(), async |_: Socket| {})"#, "task cannot take"),
    // The compiler offers to remove any extra argument. Before that, it quotes the signature.
    (
        r#"let _ = |api: &ApiHandle| api.emit("a", 1, "filter")"#,
        "With a filter, call `emit_filtered`",
    ),
];

const HEAD: &str = "
use flotilla::apps::api::ApiHandle;
use flotilla::server::{Data, Io, Socket, TypedEvent};

const ADD: TypedEvent<(i64, i64), i64> = TypedEvent::new(\"add\");

struct Order;

async fn greet(_socket: Socket, _name: &str) {}
";

fn entries(folder: PathBuf) -> impl Iterator<Item = PathBuf> {
    std::fs::read_dir(folder).into_iter().flatten().map(|entry| entry.unwrap().path())
}

/// Cargo builds each crate, and this test, into a folder `build/PACKAGE/HASH/out`.
fn crate_folders() -> Vec<PathBuf> {
    let build = std::env::current_exe().unwrap().ancestors().nth(4).unwrap().to_owned();
    entries(build).flat_map(entries).map(|unit| unit.join("out")).collect()
}

/// Returns the metadata of the newest build of this package's library.
fn library(folders: &[PathBuf]) -> PathBuf {
    let libraries = folders.iter().cloned().flat_map(entries).filter(|file| {
        let name = file.file_name().unwrap().to_string_lossy();
        name.starts_with("libflotilla-") && name.ends_with(".rlib")
    });
    let newest = libraries.max_by_key(|file| file.metadata().unwrap().modified().unwrap());
    newest.expect("the tests are linked with the library").with_extension("rmeta")
}

/// Compiles the code with the compiler of this test, and returns its messages.
fn compile(code: &str) -> String {
    let folder = tempfile::tempdir().unwrap();
    let source = folder.path().join("mistakes.rs");
    std::fs::write(&source, code).unwrap();
    let folders = crate_folders();
    let output = Command::new(Path::new(env!("CARGO")).with_file_name("rustc"))
        // The library's source paths are relative to this directory. The compiler needs the files
        // to quote them.
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(".."))
        .args(["--edition=2024", "--crate-type=lib", "--emit=metadata", "--cap-lints=allow"])
        .args(folders.iter().map(|folder| format!("-Ldependency={}", folder.display())))
        .arg(format!("--extern=flotilla={}", library(&folders).display()))
        .arg("--out-dir")
        .arg(folder.path())
        .arg(source)
        .output()
        .unwrap();
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn compiler_names_the_mistake() {
    let mut program = HEAD.to_owned();
    for (n, (code, _)) in MISTAKES.iter().enumerate() {
        program += &format!("fn mistake_{n}(io: &Io) {{ {code}; }}\n");
    }
    let messages = compile(&program);
    // Each message shows the line that it is about, and ends with an empty line.
    let about = |n: usize| {
        let line = format!("fn mistake_{n}(");
        messages.split("\n\n").filter(move |message| message.contains(&line))
    };
    for (n, (code, expected)) in MISTAKES.iter().enumerate() {
        let is_named = about(n).any(|message| message.contains(expected));
        assert!(is_named, "{code} should be told {expected:?}:\n{messages}");
    }
}
