//! Names the weaknesses that an older `compatibility` keeps open with these settings.

use super::{App, FullConfig};
use crate::compatibility::Behaviour;

impl FullConfig {
    /// One line with the weaknesses and their cure. `None` if none applies.
    pub(crate) fn weaknesses(&self) -> Option<String> {
        let release = self.selected_release();
        let newest = release.newer()?;
        let open = self.possible_weaknesses().filter(|(cure, _)| !release.has(*cure));
        let open = open.map(|(_, weakness)| weakness).collect::<Vec<_>>().join("; ");
        (!open.is_empty()).then(|| {
            format!(
                "compatibility {release} keeps these weaknesses: {open}. To close them, read \
                 docs/upgrading.md, and set compatibility = \"{newest}\""
            )
        })
    }

    /// Each weakness with the behaviour that closes it.
    fn possible_weaknesses(&self) -> impl Iterator<Item = (Behaviour, &'static str)> + use<> {
        let base = &self.base;
        let has_workers = base.apps.contains(&App::Gateway);
        let has_push = self.push.address.is_some();
        let has_session_ids = !base.session.sources.is_empty();
        let has_recovery =
            self.recovery.is_some() || base.namespaces.values().any(|it| it.recovery.is_some());
        let rows = [
            (
                has_workers || has_push || has_session_ids || self.auth.is_on(),
                Behaviour::ExactIntegers,
                "a session filter with a 64-bit id also selects neighbouring ids",
            ),
            (
                has_session_ids && !base.session.required,
                Behaviour::EmptySessionsEndFirst,
                "empty sessions can fill session.max_total_bytes",
            ),
            (
                has_push && has_recovery,
                Behaviour::ReconnectGivesNewSocket,
                "a client can keep rooms after the call reconnect",
            ),
            (
                has_workers,
                Behaviour::HandoverDropsWrites,
                "a seamless handover in Node.js can restore removed rooms and roles",
            ),
            (
                has_workers && !has_session_ids,
                Behaviour::SeparateSessions,
                "without a token, python-socketio's namespaces share a role",
            ),
            (
                has_workers,
                Behaviour::MiddlewareAtEnginePath,
                "a Python worker that cannot find its path skips HTTP middleware",
            ),
            (
                has_workers && has_recovery,
                Behaviour::DataIsCopied,
                "a socket can recover without its data after a crash",
            ),
        ];
        rows.into_iter().filter_map(|(applies, cure, text)| applies.then_some((cure, text)))
    }
}
