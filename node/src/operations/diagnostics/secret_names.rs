//! Tells by its name whether a key or an event may have a secret.
//!
//! Any name with a part such as `key` or `auth` counts, because nobody can list all compounds like
//! `stripekey`. The ordinary words with these parts are few, so this file lists those.

use std::sync::LazyLock;

use regex::Regex;

use crate::operations::admin_ui::hidden_values::is_secret_name;

fn regex(pattern: &str) -> Regex {
    Regex::new(&format!("(?x-u){pattern}")).expect("the pattern is valid")
}

/// A single letter is no word, so `sId` stays one.
static CAMEL_CASE: LazyLock<Regex> = LazyLock::new(|| regex("([a-z]{2})([A-Z])"));

static ORDINARY_WORDS: LazyLock<Regex> = LazyLock::new(|| {
    regex(
        r"\b(co)?author(s|ed|ship|ing|ity|ities|itative|id|name)?\b
        | \b(mon|don|tur|hoc|joc|whis|hot|low|turn)keys?\b
        | \bkey\x20?(board|word|note|down|up|press(ed)?|stroke|frame|pad|map|binding)s?\b
        | \b(public|pub|sort|partition|primary|foreign|idempotency|cache|row|translation
            |shift|ctrl|alt|meta)\x20?keys?\b
        | \bpass(enger|age|ive|ion|ed\b|ing\b) | (com|sur|tres|over|under)pass
        | (as|pos|ob)sess
        | sid(e|io|ia|u|y|ney)
        | \b(re|un|co|auto)?(de|as)sign | \b(re|con|en)sign | sig(nal|ht|ma\b|nifican|nia)
        | secretar(y|ies|iat)
        | \b(max|input|output|total|prompt|completion)\x20tokens\b",
    )
});

/// Secrets that the rule for headers lacks.
static SECRET_WORDS: LazyLock<Regex> =
    LazyLock::new(|| regex(r"\b(t?otp|cvv|cvc|csrf|xsrf|pw|pin\x20?code)\b | ^log\x20?in$"));

/// An event with one of these words may have a password as a plain argument.
static LOGIN: LazyLock<Regex> = LazyLock::new(|| regex(r"\blog\x20?(in|on)\b"));

/// The last words of a key that only describes a secret, as in `token_type`.
static DESCRIPTION: LazyLock<Regex> = LazyLock::new(|| {
    regex(
        r"\x20(count|total|type|status|title|price|duration
            |(created|updated|issued|started|ended|expires)\x20(at|in))$",
    )
});

/// The words of a name in lower case, with one space between them.
fn words(name: &str) -> String {
    let name = CAMEL_CASE.replace_all(name, "$1 $2").to_ascii_lowercase();
    let words = name.split(|it: char| !it.is_ascii_alphabetic()).filter(|it| !it.is_empty());
    words.collect::<Vec<_>>().join(" ")
}

fn has_secret(words: &str) -> bool {
    SECRET_WORDS.is_match(words) || is_secret_name(&ORDINARY_WORDS.replace_all(words, " "))
}

pub(super) fn is_secret_key(name: &str) -> bool {
    let words = words(name);
    has_secret(&words) && !DESCRIPTION.is_match(&words)
}

pub(super) fn is_secret_event(name: &str) -> bool {
    let words = words(name);
    has_secret(&words) || LOGIN.is_match(&words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_count_in_any_spelling_and_compound() {
        let names = "password PassWord passwd pass dbpass passphrase passcode pwd pw apikey APIKey \
            x-api-key key stripekey key2 accessToken csrftoken tokens JWToken jwt auth oauth authcode \
            Authorization authorisation authenticate sid sId connect.sid PHPSESSID jsessionid session \
            sig hmacsig signature sign signed_request presignedUrl secret clientSecret cookie bearer \
            credentials ticket otp login authorToken designKey signalingKey protection-bypass \
            signin sign_up secretaryPassword token_at";
        for name in names.split_whitespace() {
            assert!(is_secret_key(name) && is_secret_event(name), "{name}");
        }
        assert!(is_secret_event("user:login") && is_secret_event("auth:status"));
    }

    #[test]
    fn ordinary_words_do_not_count() {
        let names = "author authorId AUTHOR_NAME coauthors authority side inside sidebar president \
            design task:assigned assignee unassign signal insights keyboard keywords keyDown monkey \
            sortKey publicKey passenger compass passed assessment secretary statusId isIgnored \
            max_tokens text";
        for name in names.split_whitespace() {
            assert!(!is_secret_key(name) && !is_secret_event(name), "{name}");
        }
        for name in ["token_type", "sessionCount", "tokenExpiresAt", "lastLogin"] {
            assert!(!is_secret_key(name), "{name}");
        }
    }
}
