//! Finds the worker package of the project, and builds the command that loads it.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::program::init::{Backend, shell_word};
use crate::program::terminal::Failure;
use crate::util::system::{self, PROGRAM_SUFFIXES, PYTHON_IN_VENV};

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
const PYTHON_COMMANDS: [&str; 13] = [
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
    "pytest",
];
const PYTHON_FILES: [&str; 3] = ["pyproject.toml", "requirements.txt", "Pipfile"];

const INSTALL_FOR_NODE: &str = "\
the package @flotilla/socket.io is not installed in this directory or any parent directory.
Run this command in your application's directory. To install the package there, run
`make try APP=FOLDER` in Flotilla's repository, or `npm install ./flotilla-socket.io-*.tgz`";

const INSTALL_FOR_PYTHON: &str = "\
the package flotilla-worker is not installed for the Python interpreter that this command uses.
Activate the virtual environment of your application. With uv, write `uv run flotilla try ...`.
To install the package, run `make try APP=FOLDER` in Flotilla's repository, or
`pip install \"$(echo ./flotilla_worker-*.whl)[socketio]\"`";

/// How the package for Node.js gets into the application's processes.
enum NodeLoader {
    /// The absolute path of `register.js`, which also works for a process in another folder.
    File(PathBuf),
    /// Yarn's Plug'n'Play has no `node_modules`. Its resolver is loaded only below `yarn`.
    Resolver,
}

pub(super) struct Launch {
    /// The command as the user has typed it, for messages.
    pub(super) text: String,
    program: OsString,
    arguments: Vec<OsString>,
    node: Option<NodeLoader>,
    /// The interpreter that has the package, if the command needs its launcher.
    python: Option<PathBuf>,
}

impl Launch {
    /// Fails with advice if the package or the command is missing. `words` is not empty.
    pub(super) fn prepare(words: &[OsString]) -> Result<Self, Failure> {
        let first = &words[0];
        let node = node_loader();
        let python = find_launcher(Path::new(first), node.is_some())?;
        let program = match python {
            // The launcher for Python also accepts a script or a module, and reports a wrong name.
            Some(_) if mistake_in(first).is_none() => first.clone(),
            _ => find_program(first).ok_or_else(|| no_command(first))?.into(),
        };
        let text = Vec::from_iter(words.iter().map(|word| word.to_string_lossy())).join(" ");
        Ok(Self { text, program, arguments: words[1..].to_vec(), node, python })
    }

    pub(super) fn backend(&self) -> Backend {
        if self.python.is_some() { Backend::Python } else { Backend::Node }
    }

    /// Loads each installed package, because one script can start both languages. `folder` gets
    /// the stand-in for `node`.
    pub(super) fn command(&self, folder: &Path) -> Result<Command, Failure> {
        let mut command =
            Command::new(self.python.as_ref().map_or(&*self.program, |it| it.as_ref()));
        if self.python.is_some() {
            command.args(["-m", PYTHON_MODULE]).arg(&self.program);
        }
        command.env("FLOTILLA_PRELOAD", "1").env("FLOTILLA_TRY_FOLDER", folder);
        let mut options = env::var_os("NODE_OPTIONS").unwrap_or_default();
        match &self.node {
            Some(NodeLoader::File(register)) => {
                let escaped = register.to_string_lossy().replace('\\', r"\\").replace('"', "\\\"");
                let option = format!(" --require \"{escaped}\"");
                if cfg!(unix) {
                    command.env("PATH", path_with_stand_in(folder, register, &option)?);
                }
                let is_node = Path::new(&self.program).file_stem().is_some_and(|it| it == "node");
                if is_node && self.arguments.iter().any(|it| reads_options_file(it)) {
                    command.arg("--require").arg(register);
                } else {
                    options.push(&option);
                    command.env("NODE_OPTIONS", options);
                }
                command.env("FLOTILLA_TRY_OPTION", option);
            }
            Some(NodeLoader::Resolver) if options.to_string_lossy().contains(".pnp.cjs") => {
                options.push(format!(" --require {NODE_PACKAGE}/register"));
                command.env("NODE_OPTIONS", options);
            }
            Some(NodeLoader::Resolver) | None => {}
        }
        command.args(&self.arguments);
        Ok(command)
    }
}

/// Whether this flag makes Node.js read options from a file. The environment variable
/// `NODE_OPTIONS` would replace them. `node.sh` and `trial.js` have the same list.
fn reads_options_file(argument: &OsStr) -> bool {
    const FLAGS: [&str; 4] = [
        "--env-file",
        "--config-file",
        "--experimental-config-file",
        "--experimental-default-config-file",
    ];
    FLAGS.iter().any(|flag| argument.to_string_lossy().starts_with(flag))
}

/// Writes `node.sh` into `folder`, and returns a `PATH` that begins with it.
fn path_with_stand_in(folder: &Path, register: &Path, option: &str) -> Result<OsString, Failure> {
    let folder = folder.join("bin");
    let (shebang, script) = include_str!("node.sh").split_once('\n').expect("it has lines");
    let [own, register, option] =
        [&*folder.to_string_lossy(), &*register.to_string_lossy(), option].map(shell_word);
    let text = format!("{shebang}\nfolder={own} register={register} option={option}\n{script}");
    fs::create_dir_all(&folder)?;
    system::create_file(&folder.join("node"), 0o755)?.write_all(text.as_bytes())?;
    let path = env::var_os("PATH").unwrap_or_default();
    Ok(env::join_paths([folder].into_iter().chain(env::split_paths(&path)))?)
}

/// The command's name suggests a language. But `npm run dev` may start a Python server, and `make`
/// may start anything, so the files of the folder and the installed packages count too.
fn find_launcher(first: &Path, has_node_package: bool) -> Result<Option<PathBuf>, Failure> {
    let name = first.file_stem().unwrap_or_default().to_string_lossy();
    let is_python =
        PYTHON_COMMANDS.contains(&name.trim_end_matches('3')) || has_extension(first, &["py"]);
    let is_node = NODE_COMMANDS.contains(&&*name);
    if has_node_package && !is_python {
        return Ok(None);
    }
    let has_python_files = has_python_files();
    if let Some(python) = (!is_node || has_python_files).then(|| find_python(first)).flatten() {
        return Ok(Some(python));
    }
    let needs_python = is_python || (!is_node && has_python_files);
    Err(if needs_python { INSTALL_FOR_PYTHON } else { INSTALL_FOR_NODE }.into())
}

fn node_loader() -> Option<NodeLoader> {
    for folder in env::current_dir().ok()?.ancestors() {
        let register = folder.join("node_modules").join(NODE_PACKAGE).join("register.js");
        if register.is_file() {
            return Some(NodeLoader::File(register));
        }
        if fs::read_to_string(folder.join(".pnp.cjs")).is_ok_and(|it| it.contains(NODE_PACKAGE)) {
            return Some(NodeLoader::Resolver);
        }
    }
    None
}

/// The project's folder and those in it, such as `backend`.
fn project_folders() -> impl Iterator<Item = PathBuf> {
    let inner = fs::read_dir(".").into_iter().flatten().flatten().map(|entry| entry.path());
    [PathBuf::from(".")].into_iter().chain(inner.filter(|path| path.is_dir()))
}

fn has_python_files() -> bool {
    let mut files = project_folders().filter_map(|it| fs::read_dir(it).ok()).flatten().flatten();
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
    let environments = project_folders().flat_map(|it| [it.join(".venv"), it.join("venv")]);
    candidates.extend(environments.map(|it| Some(it.join(PYTHON_IN_VENV))));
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
        Some("Put environment variables before `flotilla try`")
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
