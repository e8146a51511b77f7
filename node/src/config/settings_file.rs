//! Reads the settings file. People write it in all kinds of editors, and paste parts of it from
//! web pages. So each error names the line and the fix.

use std::fs;
use std::path::{Path, PathBuf};

use figment::providers::{Format, Toml};
use figment::value::{Dict, Value};
use regex::{Captures, Regex};

use super::{ConfigError, setting};

/// A settings file or a part of one, whose text is valid TOML.
pub(super) struct SettingsFile {
    path: PathBuf,
    text: String,
    keys: Dict,
}

impl SettingsFile {
    /// A block that was pasted at the end of a file may repeat a table, or begin with a whole key
    /// such as `engine.path`. In TOML, the first is an error, and the second a key of the table
    /// above. Here, each begins a new part, which counts like a later file.
    pub(super) fn read(path: &Path) -> Result<Vec<Self>, ConfigError> {
        let bytes = fs::read(path)
            .map_err(|source| ConfigError::Unreadable { path: path.to_owned(), source })?;
        let parts = parse(&bytes)
            .map_err(|problem| ConfigError::Syntax { path: path.to_owned(), problem })?;
        let file = |(text, keys)| Self { path: path.to_owned(), text, keys };
        Ok(parts.into_iter().map(file).collect())
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    /// A template or a ConfigMap that came out empty would start a node with the defaults.
    pub(super) fn warning(&self) -> Option<String> {
        let is_empty = self.keys.is_empty();
        is_empty.then(|| format!("{}: the settings file sets nothing", self.path.display()))
    }

    pub(super) fn sets(&self, key: &str) -> bool {
        has_key(&self.keys, key)
    }

    /// Returns the file and the line that sets a key, as in `node.toml:7`. For a section, this is
    /// the line of its header. An inline table, or a value that takes several lines, is found by
    /// its first line.
    pub(super) fn place_of(&self, key: &str) -> Option<String> {
        let line = line_of(&self.text, key)?;
        Some(format!("{}:{line}", self.path.display()))
    }
}

/// The name of a namespace may contain dots, so the key is not split at them.
fn has_key(table: &Dict, key: &str) -> bool {
    table.iter().any(|(name, value)| {
        let inner = key.strip_prefix(name.as_str()).and_then(|rest| rest.strip_prefix('.'));
        match (inner, value) {
            (None, _) => name == key,
            (Some(inner), Value::Dict(_, table)) => has_key(table, inner),
            (Some(_), _) => true,
        }
    })
}

/// Returns the parts of a file, or the line and what is wrong with it, as in `2: duplicate key`.
/// A later part begins with empty lines, so that its lines have their numbers in the file.
fn parse(bytes: &[u8]) -> Result<Vec<(String, Dict)>, String> {
    let mut text = lowercase_booleans(decode(bytes)?);
    let mut parts = Vec::new();
    loop {
        let (keys, end) = match keys_before_whole_key(&text) {
            Some(part) => part,
            None => match Toml::from_str(&text) {
                Ok(keys) => return Ok(parts.into_iter().chain([(text, keys)]).collect()),
                Err(error) => {
                    // An error at the end of the file belongs to its last line.
                    let at = error.span().map_or(0, |span| span.start);
                    let line = line_at(text.as_bytes(), at.min(text.len().saturating_sub(1)));
                    keys_before_table(&text, line)
                        .ok_or_else(|| syntax_problem(&text, line, error.message()))?
                }
            },
        };
        let rest = "\n".repeat(line_at(text.as_bytes(), end) - 1) + &text[end..];
        text.truncate(end);
        parts.push((std::mem::replace(&mut text, rest), keys));
    }
}

/// Each line without its indentation, with the offset at which the line begins.
fn lines_with_offsets(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let starts = std::iter::once(0).chain(text.match_indices('\n').map(|(at, _)| at + 1));
    starts.zip(text.lines().map(str::trim_start))
}

/// Returns the keys before the first line in a table that names a section and a key of it, and
/// the offset of that line. No table has a key with the name of such a section.
fn keys_before_whole_key(text: &str) -> Option<(Dict, usize)> {
    let is_whole_key = |line: &str| {
        let Some((section, rest)) = line.split_once('.') else { return false };
        let name = rest.split(['.', ' ', '=']).next().unwrap_or_default();
        setting::names_below(&format!("{section}.")).contains(&name)
    };
    let mut in_tables = lines_with_offsets(text).skip_while(|(_, line)| !line.starts_with('['));
    let (end, _) = in_tables.find(|(_, line)| is_whole_key(line))?;
    Some((Toml::from_str(&text[..end]).ok()?, end))
}

/// Returns the keys before the table that contains `line`, if there are any, and the offset of
/// that table's header.
fn keys_before_table(text: &str, line: usize) -> Option<(Dict, usize)> {
    let headers = lines_with_offsets(text).take(line).filter(|(_, line)| line.starts_with('['));
    let (end, _) = headers.last()?;
    let keys: Dict = Toml::from_str(&text[..end]).ok()?;
    (!keys.is_empty()).then_some((keys, end))
}

fn syntax_problem(text: &str, line: usize, message: &str) -> String {
    let message = message.lines().collect::<Vec<_>>().join(", ");
    // The line itself is not shown, because it may contain a secret.
    match advice(text.lines().nth(line - 1).unwrap_or_default()) {
        Some(advice) if message.is_empty() => format!("{line}: {advice}"),
        Some(advice) => format!("{line}: {message}; {advice}"),
        None => format!("{line}: {message}"),
    }
}

/// Returns the text of a file, or the line and what is wrong with its encoding.
pub(super) fn decode(bytes: &[u8]) -> Result<&str, String> {
    // A settings file begins with an ASCII character. In UTF-16, one of its two bytes is zero.
    let has_half_zero = bytes.len() > 1 && (bytes[0] == 0) != (bytes[1] == 0);
    if has_half_zero || bytes.starts_with(&[0xFF, 0xFE]) || bytes.starts_with(&[0xFE, 0xFF]) {
        return Err("1: the file is in UTF-16; save it as UTF-8".to_owned());
    }
    // Editors of Windows write a byte order mark before UTF-8.
    let bytes = bytes.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(bytes);
    std::str::from_utf8(bytes).map_err(|error| {
        let line = line_at(bytes, error.valid_up_to());
        format!(
            "{line}: the file is not in UTF-8, but in a code page such as Windows-1252 or latin1; \
             save it as UTF-8"
        )
    })
}

/// Returns the line of a byte, counted from 1.
fn line_at(bytes: &[u8], at: usize) -> usize {
    1 + bytes[..at].iter().filter(|byte| **byte == b'\n').count()
}

/// Writes `True` and `FALSE` as TOML does. Texts and comments stay as they are.
fn lowercase_booleans(text: &str) -> String {
    let tokens = Regex::new(
        r#"(?sx)
        """ (?: \\. | [^\\] )*? """ | ''' .*? '''   # texts of several lines
        | " (?: \\. | [^"\\\n] )* " | ' [^'\n]* '   # texts
        | \# [^\n]*                                 # comments
        | \b (?: True | TRUE | False | FALSE ) \b"#,
    )
    .expect("the pattern is valid");
    let plain = tokens.replace_all(text, |token: &Captures<'_>| match &token[0] {
        "True" | "TRUE" => "true".to_owned(),
        "False" | "FALSE" => "false".to_owned(),
        other => other.to_owned(),
    });
    plain.into_owned()
}

/// Characters that look like a space, or like nothing.
const SPECIAL_SPACES: [char; 5] = ['\u{a0}', '\u{2007}', '\u{200b}', '\u{202f}', '\u{feff}'];
const TYPOGRAPHIC_QUOTES: [char; 7] = ['“', '”', '„', '‘', '’', '«', '»'];

/// Returns the fix for a line with a syntax error, if the error is a frequent one.
fn advice(line: &str) -> Option<&'static str> {
    let value = line.split_once('=').map_or("", |(_key, value)| value);
    let value = value.trim_start_matches(['[', ' ']);
    if line.contains('\r') {
        Some("save the file with Unix or Windows line endings")
    } else if line.trim_start().starts_with("```") {
        Some("remove the lines with ```")
    } else if line.contains(SPECIAL_SPACES) {
        Some("retype the spaces in this line, because one of them is a special character")
    } else if line.contains(TYPOGRAPHIC_QUOTES) {
        Some("use plain quotes: \"")
    } else if value.starts_with(|c: char| c.is_alphanumeric() || c == '/') {
        Some("strings, durations and addresses need quotes")
    } else {
        None
    }
}

fn line_of(text: &str, key: &str) -> Option<usize> {
    let mut section = String::new();
    for (number, line) in (1..).zip(text.lines()) {
        let line = line.trim();
        if let Some(header) = line.strip_prefix('[') {
            let header = header.trim_start_matches('[').split(']').next().unwrap_or_default();
            section = unquoted(header);
            if section == key {
                return Some(number);
            }
        } else if let Some((name, _value)) = line.split_once('=') {
            let name = unquoted(name);
            let full = if section.is_empty() { name } else { format!("{section}.{name}") };
            if full == key || key.strip_prefix(&full).is_some_and(|rest| rest.starts_with('.')) {
                return Some(number);
            }
        }
    }
    None
}

fn unquoted(name: &str) -> String {
    name.chars().filter(|c| !matches!(c, '"' | '\'' | ' ' | '\t')).collect()
}

#[cfg(test)]
mod tests {
    const TEXT: &str = "# Müller\napps = [\"relay\"]\n";

    fn parse(bytes: &[u8]) -> Result<String, String> {
        super::parse(bytes).map(|mut parts| parts.remove(0).0)
    }

    fn refused(bytes: &[u8]) -> String {
        parse(bytes).unwrap_err()
    }

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn utf8_is_read_with_and_without_a_byte_order_mark() {
        assert_eq!(parse(TEXT.as_bytes()).unwrap(), TEXT);
        assert_eq!(parse(format!("\u{feff}{TEXT}").as_bytes()).unwrap(), TEXT);
        assert_eq!(parse(TEXT.replace('\n', "\r\n").as_bytes()).unwrap().lines().count(), 2);
        assert_eq!(parse(b"").unwrap(), "");
    }

    #[test]
    fn utf16_is_refused_by_name() {
        for text in [TEXT.to_owned(), format!("\u{feff}{TEXT}")] {
            for bytes in [utf16(&text, u16::to_le_bytes), utf16(&text, u16::to_be_bytes)] {
                assert_eq!(refused(&bytes), "1: the file is in UTF-16; save it as UTF-8");
            }
        }
    }

    #[test]
    fn code_page_is_refused_with_its_line() {
        let latin1: Vec<u8> = format!("\n{TEXT}").chars().map(|c| c as u8).collect();
        let error = refused(&latin1);
        assert!(error.starts_with("2: the file is not in UTF-8, but in a code page"), "{error}");
        // "Привет" in Windows-1251.
        let error = refused(b"apps = []\n\n# \xCF\xF0\xE8\xE2\xE5\xF2\n");
        assert!(error.starts_with("3: the file is not in UTF-8"), "{error}");
    }

    #[test]
    fn booleans_are_read_in_any_case_and_strings_stay_unchanged() {
        let text = "a = True # True\nb = { c = FALSE }\nd = 'True'\ne = \"\\\"True\"\n\
                    f = \"\"\"\nTrue \\\"\"\" True\"\"\"\ng = '''\nTrue'''\nh = [False,True]\n";
        let plain = "a = true # True\nb = { c = false }\nd = 'True'\ne = \"\\\"True\"\n\
                     f = \"\"\"\nTrue \\\"\"\" True\"\"\"\ng = '''\nTrue'''\nh = [false,true]\n";
        assert_eq!(parse(text.as_bytes()).unwrap(), plain);
    }

    #[test]
    fn syntax_errors_name_the_line_and_the_fix() {
        for (text, line, advice) in [
            ("[log]\nformat = json\n", 2, "need quotes"),
            ("\n\ndrain_timeout = 25s", 3, "need quotes"),
            ("[cluster]\nseeds = [n1:5001]", 2, "need quotes"),
            ("[log]\nformat =\u{a0}'json'\n", 2, "retype the spaces"),
            ("[log]\nformat = “json”\n", 2, "plain quotes"),
            ("```toml\n[log]\n```\n", 1, "remove the lines"),
            ("[log]\rformat = 'json'\r", 1, "line endings"),
            ("[log]\nformat = \n", 2, "must be quoted"),
            ("[log]\nformat = '''\n", 2, ""),
        ] {
            let error = refused(text.as_bytes());
            assert!(error.starts_with(&format!("{line}: ")), "{text:?}: {error}");
            assert!(error.contains(advice), "{text:?}: {error}");
        }
    }
}
