//! Finds the worker package of the project, and builds the command that loads it.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::program::init::Backend;
use crate::program::terminal::Failure;
use crate::system::{PROGRAM_SUFFIXES, PYTHON_IN_VENV};

const NODE_PACKAGE: &str = "@flotilla/socket.io";
const PYTHON_MODULE: &str = "flotilla_socketio";

const NODE_COMMANDS: [&str; 12] = [
    "node",
    "npm",
    "npx",
    "pnpm",
    "yarn",
    "bun",
    "bunx",
    "deno",
    "tsx",
    "nodemon",
    "pm2",
    "pm2-runtime",
];
const PYTHON_COMMANDS: [&str; 12] = [
    "python",
    "uv",
    "poetry",
    "pipenv",
    "uvicorn",
    "gunicorn",
    "hypercorn",
    "daphne",
    "granian",
    "uwsgi",
    "flask",
    "fastapi",
];
const PYTHON_FILES: [&str; 3] = ["pyproject.toml", "requirements.txt", "Pipfile"];

const INSTALL_FOR_NODE: &str = "\
the package @flotilla/socket.io is not installed in this folder or above it.
Run this command in the folder of your application. To install the package there, run
`make try APP=FOLDER` in Flotilla's repository, or `npm install ./flotilla-socket.io-*.tgz`";

const INSTALL_FOR_PYTHON: &str = "\
the package flotilla-worker is not installed for the Python of this command.
Activate the virtual environment of your application. With uv, write `uv run flotilla try ...`.
To install the package, run `make try APP=FOLDER` in Flotilla's repository, or
`pip install \"$(echo ./flotilla_worker-*.whl)[socketio]\"`";

/// How the worker package gets into the application's processes.
enum Loader {
    /// The value of `NODE_OPTIONS`. `None` if only the application's own import can load it.
    Node(Option<OsString>),
    /// The interpreter that has the package.
    Python(PathBuf),
}

pub(super) struct Launch {
    /// The command as the user has typed it, for messages.
    pub(super) text: String,
    program: OsString,
    arguments: Vec<OsString>,
    loader: Loader,
}

impl Launch {
    /// Fails with advice if the package or the command is missing. `words` is not empty.
    pub(super) fn prepare(words: &[OsString]) -> Result<Self, Failure> {
        let first = &words[0];
        let loader = find_loader(Path::new(first))?;
        let program = match loader {
            // The launcher for Python also accepts a script or a module, and reports a wrong name.
            Loader::Python(_) if mistake_in(first).is_none() => first.clone(),
            _ => find_program(first).ok_or_else(|| no_command(first))?.into(),
        };
        let text = Vec::from_iter(words.iter().map(|word| word.to_string_lossy())).join(" ");
        Ok(Self { text, program, arguments: words[1..].to_vec(), loader })
    }

    pub(super) fn backend(&self) -> Backend {
        match self.loader {
            Loader::Node(_) => Backend::Node,
            Loader::Python(_) => Backend::Python,
        }
    }

    pub(super) fn command(&self) -> Command {
        let mut command;
        match &self.loader {
            Loader::Node(options) => {
                command = Command::new(&self.program);
                command.envs(options.iter().map(|value| ("NODE_OPTIONS", value)));
            }
            Loader::Python(python) => {
                command = Command::new(python);
                command.args(["-m", PYTHON_MODULE]).arg(&self.program);
            }
        }
        command.args(&self.arguments);
        command
    }
}

/// The command's name suggests a language. But `npm run dev` may start a Python server, and `make`
/// may start anything, so the files of the folder and the installed packages count too.
fn find_loader(first: &Path) -> Result<Loader, Failure> {
    let name = first.file_stem().unwrap_or_default().to_string_lossy();
    let is_python =
        PYTHON_COMMANDS.contains(&name.trim_end_matches('3')) || has_extension(first, &["py"]);
    let is_node = NODE_COMMANDS.contains(&&*name);
    if let Some(loader) = (!is_python).then(node_loader).flatten() {
        return Ok(loader);
    }
    let has_python_files = has_python_files();
    if let Some(python) = (!is_node || has_python_files).then(|| find_python(first)).flatten() {
        return Ok(Loader::Python(python));
    }
    let needs_python = is_python || (!is_node && has_python_files);
    Err(if needs_python { INSTALL_FOR_PYTHON } else { INSTALL_FOR_NODE }.into())
}

fn node_loader() -> Option<Loader> {
    let folder = env::current_dir().ok()?;
    let mut options = env::var_os("NODE_OPTIONS").unwrap_or_default();
    for folder in folder.ancestors() {
        let register = folder.join("node_modules").join(NODE_PACKAGE).join("register.js");
        if register.is_file() {
            // An absolute path also works for a process in another folder.
            let path = register.to_string_lossy().replace('\\', "/").replace('"', "\\\"");
            options.push(format!(" --require \"{path}\""));
            return Some(Loader::Node(Some(options)));
        }
        // Yarn's Plug'n'Play has no `node_modules`. Its resolver is loaded only below `yarn`.
        if fs::read_to_string(folder.join(".pnp.cjs")).is_ok_and(|it| it.contains(NODE_PACKAGE)) {
            let has_resolver = options.to_string_lossy().contains(".pnp.cjs");
            options.push(format!(" --require {NODE_PACKAGE}/register"));
            return Some(Loader::Node(has_resolver.then_some(options)));
        }
    }
    None
}

fn has_python_files() -> bool {
    let mut files = fs::read_dir(".").into_iter().flatten().flatten();
    files.any(|file| {
        has_extension(&file.path(), &["py"])
            || PYTHON_FILES.iter().any(|it| file.file_name() == *it)
    })
}

/// Returns the first interpreter that has the package. Its environment need not be activated.
fn find_python(first: &Path) -> Option<PathBuf> {
    let beside = |program: PathBuf| find_program(program.with_file_name("python").as_os_str());
    let program = find_program(first.as_os_str());
    let is_interpreter = first.file_name()?.to_string_lossy().starts_with("python");
    let mut candidates = if is_interpreter && !has_extension(first, &["py"]) {
        // No other interpreter can take the place of one that the user has named by its path.
        if first.components().count() > 1 {
            return program.filter(|it| has_package(it));
        }
        vec![program]
    } else {
        vec![program.and_then(beside)]
    };
    candidates.push(env::current_exe().ok().and_then(beside));
    candidates.extend([".venv", "venv"].map(|it| Some(Path::new(it).join(PYTHON_IN_VENV))));
    candidates.extend(["python3", "python"].map(|name| find_program(name.as_ref())));
    candidates.into_iter().flatten().find(|it| has_package(it))
}

fn has_package(python: &Path) -> bool {
    let script =
        format!("import importlib.util as u; raise SystemExit(not u.find_spec('{PYTHON_MODULE}'))");
    let mut command = Command::new(python);
    command.args(["-c", &script]).stdin(Stdio::null());
    command.output().is_ok_and(|it| it.status.success())
}

/// Searches like a shell, and then in `node_modules/.bin`, like `npx`.
fn find_program(name: &OsStr) -> Option<PathBuf> {
    let folders = if Path::new(name).components().count() > 1 {
        vec![PathBuf::new()]
    } else {
        let path = env::var_os("PATH").unwrap_or_default();
        env::split_paths(&path).chain(["node_modules/.bin".into()]).collect()
    };
    let with_suffix = |folder: &PathBuf, suffix: &str| {
        let mut path = folder.join(name).into_os_string();
        path.push(suffix);
        Some(PathBuf::from(path)).filter(|it| it.is_file())
    };
    folders.iter().find_map(|it| PROGRAM_SUFFIXES.iter().find_map(|end| with_suffix(it, end)))
}

fn no_command(name: &OsStr) -> String {
    let advice = mistake_in(name).unwrap_or("Give the command that starts your application");
    format!("cannot find the command `{}`. {advice}", name.display())
}

/// Advice for a first word that only a shell would understand, or that lacks its interpreter.
fn mistake_in(name: &OsStr) -> Option<&'static str> {
    let text = name.to_string_lossy();
    if find_program(name).is_some() {
        None
    } else if text.contains('=') {
        Some("Put variables before `flotilla try`")
    } else if text.contains(' ') && !Path::new(name).exists() {
        Some("Leave out the quotes around the command")
    } else {
        has_extension(Path::new(name), &["js", "mjs", "cjs", "ts"])
            .then_some("Put `node` before it")
    }
}

fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    path.extension().is_some_and(|found| extensions.iter().any(|it| found == *it))
}
