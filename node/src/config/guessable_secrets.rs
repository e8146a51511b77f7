//! Finds secrets that others can guess: a URL, the path of a file, or a sample of the manual.

use std::path::Path;

use super::FullConfig;
use super::setting_checks::SettingProblem;
use crate::server::Secret;

const KEY_FILE_ENDINGS: [&str; 7] = [".pem", ".key", ".pub", ".crt", ".json", ".jwks", ".txt"];

/// Parts of the sample secrets in the manuals and examples of all releases, in lower case.
const SAMPLES: [&str; 9] = [
    "replace-this",
    "change-me",
    "only-for-a-try",
    "onlyforatry",
    "your-key",
    "of your own",
    "keyboard cat",
    "the-signing_key-of",
    "0e3f4a5b6c7d8e9f0a1b2c3d4e5f60718293a4b5",
];

const WEBHOOK_SAMPLE: &str = "contains a sample from the manual, which everybody can read; \
                              replace it with whsec_ followed by the output of `flotilla secret`";

impl FullConfig {
    /// The keys and problems of secrets that are published. The command `dev` may use them, because
    /// it listens only on loopback.
    fn sample_secrets(&self) -> impl Iterator<Item = (&'static str, &'static str)> + use<> {
        let base = &self.base;
        let has = |secrets: &[Secret]| secrets.iter().any(|it| is_sample(it.as_bytes()));
        let found = [
            (
                "admin.token",
                base.admin.token.iter().any(|it| is_sample(it.authorization().as_bytes())),
            ),
            ("admin_ui.password", is_sample(base.admin_ui.password.as_bytes())),
            ("auth.secrets", has(&self.auth.secrets)),
            (
                "cluster.secret",
                base.cluster.secret.iter().any(|it| is_sample(it.text().as_bytes())),
            ),
            ("gateway.keys", has(&base.gateway.keys)),
            ("push.keys", self.push.keys.iter().any(|it| is_sample(it.key.as_bytes()))),
            ("session.secrets", has(&base.session.secrets)),
            ("webhook.secrets", has(&self.webhook.secrets)),
        ];
        let problem = "contains a sample from the manual, which everybody can read; replace it \
                       with the output of `flotilla secret`";
        let counts = self.development.is_none();
        found.into_iter().filter(move |(_, holds)| *holds && counts).map(
            move |(key, _)| match key {
                "webhook.secrets" => (key, WEBHOOK_SAMPLE),
                _ => (key, problem),
            },
        )
    }

    /// The keys and problems of secrets that others can guess. The problems show no secret.
    fn guessable_secrets(&self) -> impl Iterator<Item = (&'static str, &'static str)> + use<> {
        let has = |secrets: &[Secret]| secrets.iter().any(|it| is_location(it.as_bytes()));
        let problems = [
            (
                has(&self.auth.secrets),
                "auth.secrets",
                "contains a URL or a file path, which would itself be used as the secret, so \
                 anybody who guesses it can sign tokens; use auth.jwks for public keys, and \
                 auth.secrets_file for a file with secrets",
            ),
            (
                has(&self.base.session.secrets),
                "session.secrets",
                "contains a URL or a file path, which would itself be used as the secret, so \
                 anybody who guesses it can sign session ids; use session.secrets_file for a \
                 file with secrets",
            ),
        ];
        problems.into_iter().filter_map(|(holds, key, problem)| holds.then_some((key, problem)))
    }
}

pub(super) fn check(config: &FullConfig) -> Result<(), SettingProblem> {
    config
        .guessable_secrets()
        .chain(config.sample_secrets())
        .next()
        .map_or(Ok(()), |(key, problem)| {
            Err(SettingProblem { key: key.to_owned(), problem: problem.to_owned() })
        })
}

fn is_sample(secret: &[u8]) -> bool {
    let text = String::from_utf8_lossy(secret).to_lowercase();
    SAMPLES.iter().any(|sample| text.contains(sample))
}

fn is_location(secret: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(secret.trim_ascii()) else { return false };
    is_url(text) || is_path(text) || Path::new(text).is_file()
}

fn is_url(text: &str) -> bool {
    let scheme = text.split_once("://").map_or("", |(scheme, _)| scheme);
    ["http", "https", "file"].iter().any(|it| scheme.eq_ignore_ascii_case(it))
}

fn is_path(text: &str) -> bool {
    let has_only = |others: &str| text.chars().all(|c| c.is_alphanumeric() || others.contains(c));
    // One of 64 random secrets in Base64 begins with a slash.
    let is_base64 = has_only("+/=") && text.chars().filter(char::is_ascii_uppercase).count() >= 4;
    let has_start = ["/", "./", "../", "~/"].iter().any(|start| text.starts_with(start))
        || text.get(1..3) == Some(":\\");
    let has_ending = KEY_FILE_ENDINGS.iter().any(|ending| text.ends_with(ending));
    has_only("/\\._-~: ") && !is_base64 && (has_start || has_ending)
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
    use sha2::{Digest as _, Sha256};

    use super::*;

    #[test]
    fn urls_and_paths_are_found() {
        for text in [
            "https://login.example.com/.well-known/jwks.json",
            "HTTP://keycloak:8080/realms/shop/certs\n",
            "/run/secrets/flotilla_token_secret",
            "/var/run/secrets/flotilla/tokensecret",
            "/Users/Ann/My Projects/Shop/keys/JWT",
            "./config/secrets/token-signing-secret",
            "config/keys/production-public-key.pem",
            r"C:\ProgramData\Flotilla\token-secret",
        ] {
            assert!(is_location(text.as_bytes()), "{text}");
        }
    }

    #[test]
    fn random_secrets_are_no_paths() {
        for number in 0..20_000_u32 {
            let bytes = Sha256::digest(number.to_le_bytes());
            for text in [STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD].map(|it| it.encode(bytes)) {
                assert!(!is_location(text.as_bytes()), "{text}");
            }
        }
        assert!(!is_location(b"/x7$k(2m@q9^v#4w!z&8r*1t)6y+3u=5i_0o-p"));
    }
}
