//! The commands `push`, which calls the HTTP API, and `key`, which makes a key for it.

use std::io::{self, Read as _, Write as _};
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http_body_util::{BodyExt as _, Full};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tokio::runtime::Builder;

use super::terminal::{Failure, escape, hex, print_escaped, random_digits};
use crate::net::send_request;

const KEY_VARIABLE: &str = "FLOTILLA_PUSH_KEY";
const URL_VARIABLE: &str = "FLOTILLA_PUSH_URL";
const DEFAULT_URL: &str = "http://127.0.0.1:7001";

/// `ask` may take a minute.
const TIMEOUT: Duration = Duration::from_secs(90);

#[derive(clap::Args)]
#[command(after_help = "The API key is read from the environment variable FLOTILLA_PUSH_KEY.\n\n\
    Example:\n  flotilla push emit '{\"to\": {\"rooms\": [\"news\"]}, \"event\": \"hello\"}'")]
pub(super) struct PushCall {
    /// The API call: emit, ask, join, leave, disconnect, reconnect, set_session, sockets, rooms,
    /// members,
    /// reset_presence, batch, token or revoke
    call: String,
    /// The request body. Use `-` to read it from standard input
    json: String,
    /// The push.address of a node [default: FLOTILLA_PUSH_URL, or http://127.0.0.1:7001]
    #[arg(long)]
    url: Option<String>,
    /// A unique key that makes it safe to retry this call
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
}

/// Makes one call, and prints its answer.
pub(super) fn push(call: PushCall) -> Result<(), Failure> {
    #[expect(clippy::disallowed_methods, reason = "a command, not a node with settings")]
    let variable = |name| std::env::var(name).ok().filter(|value| !value.trim().is_empty());
    let of_project = || super::dev_cluster::running_port("push").map(|it| it.to_string());
    let urls = call.url.or_else(|| variable(URL_VARIABLE)).or_else(of_project);
    let urls = urls.unwrap_or_else(|| DEFAULT_URL.to_owned());
    // The emitters of the worker packages take a list in the same variable.
    let url = urls.split(',').next().unwrap_or_default().trim().trim_end_matches('/');
    let scheme = if url.contains("://") { "" } else { "http://" };
    let mut request = Request::post(format!("{scheme}{url}/v1/{}", call.call))
        .header(CONTENT_TYPE, "application/json");
    // As strings, header values could have only ASCII.
    if let Some(key) = variable(KEY_VARIABLE) {
        request = request.header(AUTHORIZATION, format!("Bearer {}", key.trim()).into_bytes());
    }
    if let Some(key) = call.idempotency_key {
        request = request.header("idempotency-key", key.into_bytes());
    }
    let mut body = call.json.into_bytes();
    if body == b"-" {
        body.clear();
        io::stdin().read_to_end(&mut body)?;
    }
    let request = request.body(Full::new(Bytes::from(body))).map_err(|error| {
        format!("the call, --url, --idempotency-key or {KEY_VARIABLE} cannot be sent: {error}")
    })?;
    let exchange = async {
        let (head, body) = send_request(request).await?.into_parts();
        Ok::<_, Box<dyn std::error::Error + Send + Sync>>((head.status, body.collect().await?))
    };
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let (status, body) = match runtime
        .block_on(async { tokio::time::timeout(TIMEOUT, exchange).await })
    {
        Ok(Ok((status, body))) => (status, body.to_bytes()),
        Ok(Err(error)) => {
            let cause = std::iter::successors(Some(&*error as &dyn std::error::Error), |error| {
                error.source()
            })
            .last();
            let cause = cause.map(ToString::to_string).unwrap_or_default();
            return Err(
                format!("no answer from {url} (see --url and push.address): {cause}").into()
            );
        }
        Err(_elapsed) => {
            return Err(
                format!("{url} does not answer; the call may still have taken effect").into()
            );
        }
    };
    let Ok(answer @ Value::Object(_)) = serde_json::from_slice(&body) else {
        return Err(format!("{url} answers {status}, and is not the push.address of a node").into());
    };
    if status.is_success() {
        return Ok(String::from_utf8_lossy(&body).lines().try_for_each(print_escaped)?);
    }
    let text = |field: &str| answer["error"][field].as_str().unwrap_or_default();
    let hint = if text("code") == "BadKey" { "; set FLOTILLA_PUSH_KEY" } else { "" };
    Err(format!("{} {}: {}{hint}", status.as_u16(), text("code"), escape(text("message"))).into())
}

/// Prints a new key, and the form that keeps it out of the settings.
pub(super) fn key() -> Result<(), Failure> {
    let key = random_digits();
    let hash = hex(&Sha256::digest(&key));
    Ok(writeln!(io::stdout(), "key:  {key}\nhash: sha256:{hash}")?)
}
