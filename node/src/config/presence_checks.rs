//! Checks the sections `[presence]` and `[webhook]`.

use super::setting_checks::{SettingProblem, require};
use super::{FullConfig, PresenceConfig, PresenceNotify, WebhookConfig};
use crate::protocol::socketio::Payload;
use crate::push::webhook::{read_key, read_url};
use crate::server::check_event;
use crate::state::WATCH_ROOM;

pub(super) fn check_presence(config: &FullConfig) -> Result<(), SettingProblem> {
    let PresenceConfig { rooms, keys, notify, .. } = &config.presence;
    for room in rooms {
        let problem = format!("{room:?} must be a name, or a prefix followed by a single *");
        let is_pattern = !room.is_empty() && !room.strip_suffix('*').unwrap_or(room).contains('*');
        require(is_pattern, "presence.rooms", &problem)?;
        let problem = format!("{room:?} is a watcher room; write it without {WATCH_ROOM}");
        require(!room.starts_with(WATCH_ROOM), "presence.rooms", &problem)?;
    }
    let problem = "needs presence.rooms, such as [\"user:*\"]";
    require(!rooms.is_empty() || notify.is_none(), "presence.notify", problem)?;
    require(!rooms.is_empty() || keys.is_empty(), "presence.keys", problem)?;
    let problem =
        "\"application\" needs workers or a hook in Rust; with apps = [\"push\"], use webhook";
    let is_for_application = *notify == Some(PresenceNotify::Application);
    require(!is_for_application || !config.has_push_app(), "presence.notify", problem)?;
    check_webhook(config)
}

impl FullConfig {
    /// A setting that is probably a mistake, and why.
    pub(crate) fn presence_warning(&self) -> Option<(&'static str, &'static str)> {
        let has_template =
            self.presence.rooms.iter().any(|it| it.contains('{') && it.contains('}'));
        let problem = "does not support templates, so braces are part of the name; write a prefix, such as \
             user:*";
        has_template.then_some(("presence.rooms", problem))
    }
}

fn check_webhook(config: &FullConfig) -> Result<(), SettingProblem> {
    let WebhookConfig { url, secrets, events, .. } = &config.webhook;
    let is_notified = config.presence.notify == Some(PresenceNotify::Webhook);
    let Some(url) = url else {
        require(!is_notified, "presence.notify", "webhook needs webhook.url")?;
        return require(events.is_empty(), "webhook.events", "needs webhook.url");
    };
    let problem = "must be a URL such as https://shop.example/flotilla";
    require(read_url(url).is_some(), "webhook.url", problem)?;
    let problem = "would never be called; set presence.notify = \"webhook\", or webhook.events";
    require(is_notified || !events.is_empty(), "webhook.url", problem)?;
    let are_keys = !secrets.is_empty() && secrets.iter().all(|it| read_key(it).is_some());
    let problem = "needs a secret, and each must be whsec_ and at least 24 bytes in base64; `echo \
                   whsec_$(flotilla secret)` generates one";
    require(are_keys, "webhook.secrets", problem)?;
    let problem =
        "needs apps = [\"push\"]; other applications receive client events in their own handlers";
    require(events.is_empty() || config.has_push_app(), "webhook.events", problem)?;
    for name in events {
        let is_reserved = check_event(&Payload::event(name, "", Vec::new())).is_err();
        let is_own = ["join", "leave"].contains(&&**name) || name.starts_with("flotilla:");
        let problem = format!("{name:?} is reserved by Socket.IO or by the node; use another name");
        require(!is_reserved && !is_own, "webhook.events", &problem)?;
        let problem = format!("{name:?} must be a complete event name, without *");
        require(!name.contains('*'), "webhook.events", &problem)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::config::{Args, FullConfig};

    fn refusal(settings: &str) -> String {
        let args = Args { set: settings.split(' ').map(Into::into).collect(), ..Args::default() };
        FullConfig::from_sources(&args, []).map_or_else(|error| error.to_string(), |_| "ok".into())
    }

    #[test]
    fn settings_that_cannot_work_name_their_fix() {
        let secret = format!("webhook.secrets=whsec_{}", "A".repeat(32));
        let hook = format!("webhook.url=http://127.0.0.1:1 {secret}");
        let push = format!("apps=push auth.namespaces=/ auth.secrets={}", "s".repeat(32));
        let notified = "presence.rooms=user:*,lobby presence.notify=webhook";
        for (settings, expected) in [
            (format!("{notified} {hook}"), "ok"),
            (format!("{push} {hook} webhook.events=say"), "ok"),
            ("presence.rooms=a:*:b".into(), "followed by a single *"),
            ("presence.rooms=presence:a".into(), "write it without presence:"),
            ("presence.notify=application".into(), "needs presence.rooms"),
            (notified.into(), "needs webhook.url"),
            (format!("{notified} webhook.url=shop.example {secret}"), "must be a URL"),
            (format!("{notified} webhook.url=http://a webhook.secrets=short"), "flotilla secret"),
            (hook.clone(), "would never be called"),
            (format!("{hook} webhook.events=say"), "needs apps"),
            (format!("{push} {hook} webhook.events=join"), "use another name"),
            (format!("{push} {hook} webhook.events=*"), "without *"),
        ] {
            assert!(refusal(&settings).contains(expected), "{settings}: {}", refusal(&settings));
        }
    }
}
