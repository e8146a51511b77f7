//! Recognises the usual commands that run tests, so that they need no `--test`.

use std::ffi::OsString;
use std::path::Path;

const RUNNERS: [&str; 5] = ["jest", "vitest", "mocha", "pytest", "unittest"];

/// After these programs, `test` names a script or a subcommand. After others, it can be a module or
/// an argument of a server, as in `uvicorn test:app`. `manage` is Django's `manage.py`.
const TASK_RUNNERS: &[&str] = &[
    "npm",
    "pnpm",
    "yarn",
    "bun",
    "deno",
    "turbo",
    "nx",
    "lerna",
    "uv",
    "poetry",
    "pipenv",
    "pdm",
    "hatch",
    "poe",
    "make",
    "just",
    "task",
    "manage",
    "django-admin",
    "ace",
    "react-scripts",
];

/// The options of task runners whose value is the next word.
const OPTIONS_WITH_VALUE: [&str; 5] = ["-w", "--workspace", "--filter", "--prefix", "-C"];

/// Whether the command names a test runner, or a task `test` of a task runner.
pub(super) fn runs_tests(command: &[OsString]) -> bool {
    let words = Vec::from_iter(command.iter().map(|word| word.to_str().unwrap_or_default()));
    (0..words.len()).any(|start| is_test_task(&words[start..]))
        || words.iter().any(|word| RUNNERS.contains(&program_name(word)))
        || has_test_flag_of_node(&words)
}

fn is_test_task(words: &[&str]) -> bool {
    let [program, arguments @ ..] = words else {
        return false;
    };
    let program = program_name(program);
    if !TASK_RUNNERS.contains(&program) {
        return false;
    }
    let mut arguments = arguments.iter().copied();
    while let Some(word) = arguments.next() {
        // In pnpm, `-w` selects the root of the workspace and has no value.
        let has_value = OPTIONS_WITH_VALUE.contains(&word) && (program, word) != ("pnpm", "-w");
        if has_value || word == "workspace" {
            arguments.next();
        } else if !word.starts_with('-') && !matches!(word, "run" | "run-script" | "task") {
            return word == "test" || word.starts_with("test:");
        }
    }
    false
}

fn program_name(word: &str) -> &str {
    Path::new(word).file_stem().and_then(|name| name.to_str()).unwrap_or_default()
}

/// The script is the first word that is neither an option nor an option's value. A `--test` after
/// it is the script's own flag.
fn has_test_flag_of_node(words: &[&str]) -> bool {
    let Some(start) = words.iter().position(|word| matches!(program_name(word), "node" | "tsx"))
    else {
        return false;
    };
    let mut options = words[start..].windows(2).take_while(|pair| {
        pair[1].starts_with('-') || (pair[0].starts_with('-') && !pair[0].contains('='))
    });
    options.any(|pair| pair[1] == "--test")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_recognised(command: &str) -> bool {
        runs_tests(&Vec::from_iter(command.split(' ').map(OsString::from)))
    }

    #[test]
    fn test_commands_are_recognised() {
        for command in [
            "npm test",
            "npm run test:e2e -- --bail",
            "yarn workspace api test",
            "npm -w api test",
            "npm --silent test",
            "npm run --workspace=api test",
            "pnpm --filter api test",
            "pnpm -w test",
            "node ace test",
            "npx react-scripts test",
            "make test",
            "npx jest",
            "node_modules/.bin/vitest run",
            "node --import tsx --test",
            "npx tsx --test",
            "uv run pytest -n 4",
            "python -m unittest",
            "python manage.py test",
        ] {
            assert!(is_recognised(command), "{command}");
        }
    }

    #[test]
    fn arguments_of_a_server_do_not_make_a_test_command() {
        for command in [
            "npm start -- --mode test",
            "node server.js --test",
            "node --env-file=.env server.js --test",
            "node test.js",
            "node server.js test",
            "npm start test",
            "npm --prefix test start",
            "pnpm --filter test dev",
            "uvicorn test:app",
            "uv run gunicorn test:app",
            "uvicorn main:app --env-file test",
        ] {
            assert!(!is_recognised(command), "{command}");
        }
    }
}
