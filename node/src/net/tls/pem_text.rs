//! Finds the sections of a file in PEM (RFC 7468), also after editors and shells have changed it.
//!
//! The parser of rustls skips a section whose first line has any other character, such as a byte
//! order mark. A chain would lose a certificate without an error.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;

const BEGIN: &str = "-----BEGIN ";
const DASHES: &str = "-----";

/// What stands between `-----BEGIN label-----` and `-----END label-----`.
pub(super) struct Section<'a> {
    pub(super) label: &'a str,
    /// `None` if the section has no end.
    body: Option<&'a str>,
}

impl Section<'_> {
    /// Whether this is a key with a passphrase, in PKCS#8 or in the older format of OpenSSL.
    pub(super) fn is_encrypted(&self) -> bool {
        self.label.starts_with("ENCRYPTED")
            || self.body.is_some_and(|body| body.contains("4,ENCRYPTED"))
    }

    /// Returns the content, or what is wrong with the section.
    pub(super) fn decode(&self) -> Result<Vec<u8>, String> {
        let body =
            self.body.ok_or_else(|| format!("lacks its line -----END {}-----", self.label))?;
        // Text that was copied from JSON or from a variable has its line breaks as escapes.
        let mut digits = body.replace("\\r", "").replace("\\n", "");
        digits.retain(|char| !char.is_whitespace());
        let decoded = STANDARD_NO_PAD.decode(digits.trim_end_matches('='));
        decoded.map_err(|_| "is not valid Base64".to_owned())
    }
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, which Windows PowerShell writes.
pub(super) fn text_of(bytes: &[u8]) -> String {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes.as_chunks().0.iter().copied().map(unit).collect();
        String::from_utf16_lossy(&units)
    };
    let text = match bytes {
        [0xFF, 0xFE, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xFE, 0xFF, rest @ ..] => utf16(rest, u16::from_be_bytes),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    };
    text.replace('\u{feff}', "").replace('\u{a0}', " ")
}

/// Returns all sections, except those whose first line is commented out.
pub(super) fn sections(text: &str) -> Vec<Section<'_>> {
    let is_comment = |start: usize| {
        let line = text[..start].rsplit(['\n', '\r']).next().unwrap_or_default().trim_start();
        ["#", ";", "//"].iter().any(|mark| line.starts_with(mark)) && !line.ends_with(DASHES)
    };
    let section = |start: usize| {
        let rest = text[start + BEGIN.len()..].split(BEGIN).next()?;
        let (label, rest) = rest.split_once('-')?;
        let body = rest.trim_start_matches('-').split_once(&format!("-----END {label}"));
        let is_label = |char: char| char.is_ascii_alphanumeric() || char == ' ';
        label.chars().all(is_label).then(|| Section { label, body: body.map(|(body, _)| body) })
    };
    let starts = text.match_indices(BEGIN).map(|(start, _)| start);
    starts.filter(|start| !is_comment(*start)).filter_map(section).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "-----BEGIN CERTIFICATE-----\nb25l\nIQ==\n-----END CERTIFICATE-----\n";
    const TWO: &str = "-----BEGIN X509 CRL-----\ndHdv\n-----END X509 CRL-----\n";

    fn read(bytes: impl AsRef<[u8]>) -> Vec<String> {
        let text = text_of(bytes.as_ref());
        let content = |section: &Section<'_>| match section.decode() {
            Ok(bytes) => String::from_utf8(bytes).unwrap(),
            Err(problem) => problem,
        };
        sections(&text).iter().map(content).collect()
    }

    #[test]
    fn file_is_read_however_it_was_saved() {
        let both = format!("{ONE}{TWO}");
        for text in [
            both.clone(),
            format!("\u{feff}{ONE}\u{feff}{TWO}"),
            format!("{}{TWO}", ONE.trim_end()),
            format!("Bag Attributes\n  friendlyName: a\n{ONE}\n# the list\n{TWO}"),
            format!("\"{}\"", both.replace('\n', "\\n")),
            both.replace('\n', "\r\n"),
            both.replace('\n', "\r"),
            both.replace('\n', " "),
            both.replace('\n', " \n    "),
            both.replace(' ', "\u{a0}"),
        ] {
            assert_eq!(read(&text), ["one!", "two"], "{text:?}");
        }
        for bytes_of in [u16::to_le_bytes, u16::to_be_bytes] {
            let text = format!("\u{feff}{both}");
            let bytes: Vec<u8> = text.encode_utf16().flat_map(bytes_of).collect();
            assert_eq!(read(bytes), ["one!", "two"]);
        }
    }

    #[test]
    fn section_in_a_comment_is_left_out() {
        let comment: String = ONE.lines().map(|line| format!("# {line}\n")).collect();
        assert_eq!(read(format!("{comment}{TWO}")), ["two"]);
        assert_eq!(read(format!("#{ONE}{TWO}")), ["two"]);
    }

    #[test]
    fn damaged_section_is_not_skipped() {
        let cut = format!("{}{TWO}", &ONE[..33]);
        assert_eq!(read(cut), ["lacks its line -----END CERTIFICATE-----", "two"]);
        assert_eq!(read(ONE.replace("b25l", "b2…")), ["is not valid Base64"]);
    }
}
