//! Recognises the usual commands that run tests, so that they need no `--test`.

use std::ffi::OsString;
use std::path::Path;

const RUNNERS: [&str; 5] = ["jest", "vitest", "mocha", "pytest", "unittest"];

/// Whether the command names a test runner, or a script or subcommand `test`.
pub(super) fn runs_tests(command: &[OsString]) -> bool {
    let words = Vec::from_iter(command.iter().map(|word| word.to_str().unwrap_or_default()));
    // Options after these words belong to the application, as in `npm start -- --mode test`.
    let mut leading = words.iter().take_while(|word| !word.starts_with('-'));
    leading.any(|word| *word == "test" || word.starts_with("test:"))
        || words.iter().any(|word| RUNNERS.contains(&program_name(word)))
        || has_test_flag_of_node(&words)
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
            "uvicorn main:app --env-file test",
        ] {
            assert!(!is_recognised(command), "{command}");
        }
    }
}
