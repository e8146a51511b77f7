//! Reports the outcome of logins and of `connection` handlers to the metrics.

use std::sync::Arc;

use tokio::time::Instant;

use crate::adapter::{Activity, EventProblem, RefusedConnect};
use crate::metrics::events::{CONNECT_EVENT, Visitor};
use crate::server::objects::server_object::Io;
use crate::server::objects::socket_object::Socket;

impl Io {
    pub(crate) fn report_denied_handshakes(&self) {
        let cluster = Arc::downgrade(self.cluster());
        self.engine().report_refusals(Arc::new(move |visitor, reason| {
            let Some(cluster) = cluster.upgrade() else { return };
            cluster.events.handle_refusal(None, visitor, Instant::now());
            // A handshake names no namespace.
            let refused = RefusedConnect::new("/", None, reason);
            cluster.observer.tell(|observer| observer.handle_refusal(refused));
        }));
    }
}

impl Socket {
    pub(in crate::server) fn report_admission(&self) {
        let visitor = (!self.recovered()).then(|| self.visitor());
        self.cluster().events.handle_admission(
            self.namespace_name(),
            self.reporter().sender,
            visitor,
        );
    }

    /// Also tells the operators who watch logins.
    pub(in crate::server) fn report_refusal(&self, reason: &str) {
        self.cluster().events.handle_refusal(
            Some(self.namespace_name()),
            self.visitor(),
            Instant::now(),
        );
        let refused = RefusedConnect::new(self.namespace_name(), self.raw_auth(), reason);
        self.cluster().observer.tell(|observer| observer.handle_refusal(refused));
    }

    /// Reports the error of a handler that decides about the login.
    pub(crate) fn report_failed_login(&self, error: &str) {
        self.report_failed_login_of(self.visitor(), error);
    }

    /// Like [`Self::report_failed_login`], for a handler that runs after the admission. By then the
    /// node knows even a guessed token, so only the address tells clients apart.
    pub(crate) fn report_failed_late_login(&self, error: &str) {
        self.report_failed_login_of(self.visitor().into_stranger(), error);
    }

    fn report_failed_login_of(&self, visitor: Visitor, error: &str) {
        self.cluster().events.handle_connect_failure(Some(visitor), Instant::now());
        self.tell_watchers(Activity::EventProblem(CONNECT_EVENT, EventProblem::Failed(error)));
    }

    /// Reports the error of a handler that runs after the login.
    pub(crate) fn report_failed_connection(&self, error: &str) {
        self.report(Activity::EventProblem(CONNECT_EVENT, EventProblem::Failed(error)));
    }

    fn visitor(&self) -> Visitor {
        let handshake = self.handshake();
        let query = handshake.url.split_once('?').map_or("", |(_, query)| query);
        let header = |name: &str| {
            handshake.headers.iter().find(|(it, _)| **it == *name).map(|(_, it)| it.as_bytes())
        };
        Visitor::new(handshake.address.ip(), query, header).with_auth(self.raw_auth())
    }
}
