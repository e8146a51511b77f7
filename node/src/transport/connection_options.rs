//! The options of an application's server, which override the node's settings for one connection.

use std::time::Duration;

use serde_json::Value;

use crate::protocol::engineio::{
    CompressionConfig, EngineConfig, LONGEST_TIMEOUT, MAX_PAYLOAD_BYTES, TransportKind,
};
use crate::protocol::socketio::ParserLimits;

/// `None` means that the application has no such option, so the setting applies.
/// `workers/PROTOCOL.md` lists the keys. The extensions of a handshake carry this to the server.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ConnectionOptions {
    pub(crate) max_payload_bytes: Option<usize>,
    pub(crate) connect_timeout: Option<Duration>,
    pub(crate) parser_limits: ParserLimits,
    /// The application has a CORS option, so `engine.cors` must not add origins to it.
    pub(super) has_own_cors: bool,
    has_own_cookie: bool,
    ping_interval: Option<Duration>,
    ping_timeout: Option<Duration>,
    upgrade_timeout: Option<Duration>,
    transports: Option<Vec<TransportKind>>,
    allow_upgrades: Option<bool>,
    allow_eio3: Option<bool>,
    http_compression: Option<Option<CompressionConfig>>,
    websocket_compression: Option<Option<CompressionConfig>>,
}

impl ConnectionOptions {
    /// The official servers accept any number as an option, so this clamps each value to the range
    /// that the node supports. Unknown keys are for later versions.
    pub(crate) fn from_json(options: &Value) -> Self {
        let duration = |key: &str| {
            let millis = Duration::from_millis(options[key].as_f64()? as u64);
            Some(millis.clamp(Duration::from_millis(1), LONGEST_TIMEOUT))
        };
        let limit = |key: &str| options[key].as_f64().map(|number| number as u32);
        let transports = options["transports"].as_array().map(|names| {
            let all = [TransportKind::Polling, TransportKind::WebSocket].into_iter();
            all.filter(|kind| names.iter().any(|name| name == kind.as_str())).collect()
        });
        Self {
            max_payload_bytes: count(&options["max_payload_bytes"])
                .map(|bytes| bytes.clamp(1, MAX_PAYLOAD_BYTES)),
            connect_timeout: duration("connect_timeout_ms"),
            parser_limits: ParserLimits {
                max_attachments: limit("max_attachments"),
                max_elements: limit("max_elements"),
                max_depth: limit("max_depth"),
            },
            has_own_cors: options["cors"] == false,
            has_own_cookie: options["cookie"] == false,
            ping_interval: duration("ping_interval_ms"),
            ping_timeout: duration("ping_timeout_ms"),
            upgrade_timeout: duration("upgrade_timeout_ms"),
            transports,
            allow_upgrades: options["allow_upgrades"].as_bool(),
            allow_eio3: options["allow_eio3"].as_bool(),
            http_compression: compression(&options["http_compression"]),
            websocket_compression: compression(&options["websocket_compression"]),
        }
    }

    /// Returns the node's `settings`, with these options in place of their values.
    pub(super) fn apply(&self, settings: &EngineConfig) -> EngineConfig {
        let settings = settings.clone();
        EngineConfig {
            max_payload_bytes: self.max_payload_bytes.unwrap_or(settings.max_payload_bytes),
            ping_interval: self.ping_interval.unwrap_or(settings.ping_interval),
            ping_timeout: self.ping_timeout.unwrap_or(settings.ping_timeout),
            upgrade_timeout: self.upgrade_timeout.unwrap_or(settings.upgrade_timeout),
            transports: self.transports.clone().unwrap_or(settings.transports),
            allow_upgrades: self.allow_upgrades.unwrap_or(settings.allow_upgrades),
            allow_eio3: self.allow_eio3.unwrap_or(settings.allow_eio3),
            cookie: settings.cookie.filter(|_| !self.has_own_cookie),
            http_compression: self.http_compression.unwrap_or(settings.http_compression),
            websocket_compression: self
                .websocket_compression
                .unwrap_or(settings.websocket_compression),
            ..settings
        }
    }
}

/// The cast drops a fraction, and saturates.
fn count(number: &Value) -> Option<usize> {
    number.as_f64().map(|number| number as usize)
}

fn compression(option: &Value) -> Option<Option<CompressionConfig>> {
    let default = CompressionConfig::default();
    // zlib's level -1 means its default.
    let level = option["level"].as_u64().map_or(default.level, |level| level.clamp(1, 9) as u32);
    let threshold_bytes = count(&option["threshold_bytes"]).unwrap_or(default.threshold_bytes);
    let config = CompressionConfig { threshold_bytes, level };
    (!option.is_null()).then_some((*option != false).then_some(config))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::protocol::engineio::CookieConfig;

    fn pasted() -> EngineConfig {
        EngineConfig {
            max_payload_bytes: 2_000_000,
            allow_eio3: true,
            cookie: Some(CookieConfig::default()),
            ..EngineConfig::default()
        }
    }

    fn applied(options: &Value) -> EngineConfig {
        ConnectionOptions::from_json(options).apply(&pasted())
    }

    #[test]
    fn option_wins_in_both_directions_and_a_setting_applies_without_one() {
        assert_eq!(applied(&json!({"later_option": 1})), pasted());
        assert_eq!(applied(&Value::Null), pasted());
        for bytes in [100, 10_000_000] {
            let expected = EngineConfig { max_payload_bytes: bytes, ..pasted() };
            assert_eq!(applied(&json!({"max_payload_bytes": bytes})), expected);
        }
        let off =
            applied(&json!({"allow_eio3": false, "cookie": false, "http_compression": false}));
        assert_eq!((off.allow_eio3, off.cookie, off.http_compression), (false, None, None));
    }

    #[test]
    fn values_beyond_the_supported_range_are_clamped() {
        let config = applied(&json!({
            "max_payload_bytes": 1e300,
            "ping_interval_ms": -5,
            "ping_timeout_ms": 2_u64.pow(53),
            "upgrade_timeout_ms": 1500.7,
            "transports": ["webtransport", "websocket"],
            "websocket_compression": {"threshold_bytes": 10, "level": -1},
        }));
        assert_eq!(config.max_payload_bytes, MAX_PAYLOAD_BYTES);
        assert_eq!(
            [config.ping_interval, config.ping_timeout, config.upgrade_timeout],
            [Duration::from_millis(1), LONGEST_TIMEOUT, Duration::from_millis(1500)]
        );
        assert_eq!(config.transports, [TransportKind::WebSocket]);
        let compression = CompressionConfig { threshold_bytes: 10, level: 6 };
        assert_eq!(config.websocket_compression, Some(compression));
    }
}
