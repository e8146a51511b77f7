//! Serves the official page: the files in `ui/dist` of the npm package `@socket.io/admin-ui`.

use std::fs;
use std::io;
use std::path::Path;

use bytes::Bytes;
use regex::Regex;
use serde_json::json;
use tracing::warn;

use super::config::AdminUiConfig;
use super::{NAMESPACE, icons};
use crate::protocol::socketio::ParserChoice;
use crate::transport::Pages;

/// The files that the build has put into the program. There are none if it had no npm package.
const BUILT_IN: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/admin_ui.rs"));

/// The folders of the package that have files for browsers. `""` is the main folder.
const FOLDERS: [&str; 5] = ["", "css", "fonts", "img", "js"];

/// What a browser gets from a node without the files.
const NO_FILES: &str = "This node does not have the admin UI's files. Set admin_ui.dir to the directory `ui/dist` \
     of the npm package `@socket.io/admin-ui`, or open https://admin.socket.io and enter the \
     address of this node there.\n";

/// Adds the page at `/admin`. Its login form proposes this node, with the path `engine_path` and
/// the parser of the node.
pub(crate) fn add_pages(
    mut pages: Pages,
    config: &AdminUiConfig,
    engine_path: &str,
    parser: &ParserChoice,
) -> io::Result<Pages> {
    let files = match &config.dir {
        Some(dir) => read_files(dir)?,
        None => BUILT_IN.iter().map(|(name, body)| ((*name).to_owned(), (*body).into())).collect(),
    };
    if files.is_empty() {
        warn!("the admin UI's files are missing: admin_ui.dir is not set");
        return Ok(pages.with_page(NAMESPACE, "text/plain; charset=utf-8", NO_FILES));
    }
    for (name, body) in files {
        let Some(content_type) = content_type(&name) else { continue };
        if name == "index.html" {
            // The links are relative, because a proxy may serve the node below a path.
            let folder = format!("{NAMESPACE}/");
            for (path, base) in [(NAMESPACE, format!(".{folder}")), (&folder, "./".to_owned())] {
                let page = with_defaults(&body, &base, engine_path, parser);
                pages = pages.with_file(path, content_type, page.into());
            }
        } else {
            pages = pages.with_file(&format!("{NAMESPACE}/{name}"), content_type, body);
        }
    }
    Ok(pages)
}

fn read_files(dir: &Path) -> io::Result<Vec<(String, Bytes)>> {
    let mut files = Vec::new();
    for folder in FOLDERS {
        let entries = match fs::read_dir(dir.join(folder)) {
            // Versions of the package differ in their folders.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            let file = entry.file_name();
            let name = Path::new(folder).join(&file).to_string_lossy().into_owned();
            if content_type(&name).is_some() {
                files.push((name, fs::read(entry.path())?.into()));
            }
        }
    }
    Ok(files)
}

/// Returns `None` for files that browsers do not need, such as source maps.
fn content_type(name: &str) -> Option<&'static str> {
    let (_, extension) = name.rsplit_once('.')?;
    Some(match extension {
        "css" => "text/css; charset=utf-8",
        "html" => "text/html; charset=utf-8",
        "ico" => "image/x-icon",
        "js" => "application/javascript; charset=utf-8",
        "png" => "image/png",
        "svg" => "image/svg+xml",
        "woff2" => "font/woff2",
        _ => return None,
    })
}

/// Fills the login form, whose values the page keeps in `localStorage`. A value that the admin has
/// changed stays. A proxy may have stripped a prefix from the path of the page. Then it does the
/// same for clients, unless `engine.path` has that prefix.
const PROPOSE_NODE: &str = r#"(path, parser) => {
    const prefix = new URL("..", document.baseURI).pathname;
    if (!path.startsWith(prefix)) path = prefix + path.slice(1);
    for (const [key, value] of Object.entries({server_url: location.origin, path, parser})) {
        const proposed = `proposed_${key}`;
        if (!localStorage[key] || localStorage[key] === localStorage[proposed]) {
            localStorage[key] = localStorage[proposed] = value;
        }
    }
}"#;

/// Adds two elements to the head of the page. The first makes its links relative to `base`, so
/// that they work without a slash at the end of the URL. The second runs [`PROPOSE_NODE`].
///
/// Also replaces the style sheets from the internet. Without internet they would delay the page.
fn with_defaults(page: &[u8], base: &str, engine_path: &str, parser: &ParserChoice) -> String {
    let parser = if matches!(parser, ParserChoice::Msgpack) { "msgpack" } else { "default" };
    // `</script>` would end the element, even inside of a string.
    let arguments = json!([engine_path, parser]).to_string().replace('<', "\\u003c");
    let head =
        format!("<head><base href=\"{base}\"><script>({PROPOSE_NODE})(...{arguments})</script>");
    let page = String::from_utf8_lossy(page).replacen("<head>", &head, 1);
    let page =
        page.replacen("</head>", &format!("<style>{}</style></head>", icons::style_sheet()), 1);
    let remote = Regex::new(r#"<link rel="stylesheet" href="https://[^>]*>"#);
    remote.expect("the pattern is valid").replace_all(&page, "").into_owned()
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;

    use super::*;

    #[test]
    fn files_for_browsers_are_served() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("js")).unwrap();
        fs::write(dir.path().join("index.html"), "<html><head><title></title>").unwrap();
        fs::write(dir.path().join("js/app.js"), "1").unwrap();
        fs::write(dir.path().join("js/app.js.map"), "{}").unwrap();
        let config = AdminUiConfig { dir: Some(dir.path().to_owned()), ..Default::default() };
        let pages = add_pages(Pages::new(), &config, "/io", &ParserChoice::Default).unwrap();
        let content_type = |path: &str| {
            let response = pages.respond(path, &HeaderMap::new())?;
            Some(response.headers()["content-type"].to_str().unwrap().to_owned())
        };
        for path in ["/admin", "/admin/"] {
            assert_eq!(content_type(path).as_deref(), Some("text/html; charset=utf-8"));
        }
        let script = "application/javascript; charset=utf-8";
        assert_eq!(content_type("/admin/js/app.js").as_deref(), Some(script));
        assert_eq!(content_type("/admin/js/app.js.map"), None);
    }

    #[test]
    fn login_form_proposes_this_node() {
        let page = with_defaults(b"<head><title>", "./", "/io</script>", &ParserChoice::Msgpack);
        assert!(page.starts_with("<head><base href=\"./\"><script>"), "{page}");
        assert!(page.contains(r#"...["/io\u003c/script>","msgpack"]"#), "{page}");
        assert!(page.ends_with("</script><title>"), "{page}");
    }
}
