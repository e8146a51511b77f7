//! Puts files from npm packages into the program, if environment variables name their directories:
//!
//! - `FLOTILLA_CLIENT_DIR`: the browser client, `dist` of `socket.io-client`.
//! - `FLOTILLA_ADMIN_UI_DIR`: the page for admins, `ui/dist` of `@socket.io/admin-ui`.

#![allow(clippy::disallowed_methods, reason = "a build script gets its input by the environment")]

use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs};

/// Files with the names under which the program finds them.
type Files = Vec<(String, PathBuf)>;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    enlarge_stack_on_windows()?;
    write_list("FLOTILLA_CLIENT_DIR", "client_bundle.rs", client_files)?;
    write_list("FLOTILLA_ADMIN_UI_DIR", "admin_ui.rs", admin_ui_files)
}

/// Gives the main thread the 8 MiB that it has on Linux. The linkers for Windows give it 1 or 2.
fn enlarge_stack_on_windows() -> Result<(), env::VarError> {
    let flag = match env::var("TARGET")?.split_once("-windows-") {
        Some((_, "msvc")) => "/STACK:",
        Some(_) => "-Wl,--stack,",
        None => return Ok(()),
    };
    println!("cargo::rustc-link-arg={flag}{}", 8 << 20);
    Ok(())
}

/// Writes the source file `list`: an array with the name and the content of each file that `find`
/// returns for the directory in `variable`. Without a directory, the array is empty.
fn write_list(
    variable: &str,
    list: &str,
    find: fn(&Path) -> Result<Files, Box<dyn Error>>,
) -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-env-changed={variable}");
    let mut files = Files::new();
    if let Some(folder) = env::var_os(variable).filter(|folder| !folder.is_empty()) {
        files = Path::new(&folder)
            .canonicalize()
            .map_err(Into::into)
            .and_then(|folder| find(&folder))
            .map_err(|error| format!("{variable}={}: {error}", folder.display()))?;
    }
    let mut text = String::from("&[\n");
    for (name, path) in files {
        println!("cargo::rerun-if-changed={}", path.display());
        text += &format!("    ({name:?}, include_bytes!({path:?})),\n");
    }
    text += "]\n";
    fs::write(Path::new(&env::var("OUT_DIR")?).join(list), text)?;
    Ok(())
}

/// The files `socket.io*.js` and their maps.
fn client_files(folder: &Path) -> Result<Files, Box<dyn Error>> {
    let mut files = files_in(folder)?;
    files.retain(|(name, _)| {
        name.starts_with("socket.io.") && (name.ends_with(".js") || name.ends_with(".js.map"))
    });
    if !folder.join("socket.io.js").is_file() {
        return Err("there is no socket.io.js".into());
    }
    Ok(files)
}

/// All files but the source maps, which are larger than the rest.
fn admin_ui_files(folder: &Path) -> Result<Files, Box<dyn Error>> {
    if !folder.join("index.html").is_file() {
        return Err("there is no index.html".into());
    }
    let mut files = files_in(folder)?;
    for part in ["css", "fonts", "img", "js"] {
        if folder.join(part).is_dir() {
            let inner = files_in(&folder.join(part))?.into_iter();
            files.extend(inner.map(|(name, path)| (format!("{part}/{name}"), path)));
        }
    }
    files.retain(|(name, _)| !name.ends_with(".map"));
    Ok(files)
}

/// The files directly in a folder, sorted by name.
fn files_in(folder: &Path) -> Result<Files, Box<dyn Error>> {
    let mut files = Files::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.path().is_file() {
            files.push((entry.file_name().to_string_lossy().into_owned(), entry.path()));
        }
    }
    files.sort();
    Ok(files)
}
