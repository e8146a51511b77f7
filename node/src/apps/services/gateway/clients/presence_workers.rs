//! Passes a batch of presence events to the handler of one worker.

use bytestring::ByteString;
use tokio::sync::oneshot;

use super::{Router, WorkerId, WorkerQuestion};
use crate::apps::services::gateway::placement::SINGLE_KEY;
use crate::apps::services::gateway::{Gateway, Placement};
use crate::apps::services::webhook::failure_log::Failure;
use crate::limits::shorten;

impl Gateway {
    /// `events` is a JSON array. Resolves when the handler has returned.
    pub(crate) async fn send_presence(&self, events: ByteString) -> Result<(), Failure> {
        // A standby has not got the application's state.
        let active = (self.node.placement == Some(Placement::Single))
            .then(|| self.io.cluster().raft().read_state(|state| state.place_of(SINGLE_KEY)));
        let (sender, answer) = oneshot::channel();
        let chosen = self.router().take_presence_worker(active.flatten().map(|place| place.agent));
        let problem = "no worker can take them: none is active, or their packages are too old";
        let worker = chosen.ok_or_else(|| Failure::no_handler(problem))?;
        self.router().ask(worker, WorkerQuestion::Presence(events), Some(sender));
        let lost = |_| Failure::new("connection", "its worker has left, or is overloaded");
        match serde_json::from_str::<Option<String>>(&answer.await.map_err(lost)?) {
            Ok(None) => {
                self.router().presence.confirm(worker);
                Ok(())
            }
            Ok(Some(error)) => Err(Failure::new("error", shorten(&error))),
            Err(_) => Err(Failure::new("error", "its worker has sent an invalid verdict")),
        }
    }
}

impl Router {
    /// `agent` allows only its worker.
    fn take_presence_worker(&mut self, agent: Option<u64>) -> Option<WorkerId> {
        let able = self.workers.iter().filter(|(_, worker)| {
            agent.is_none_or(|only| worker.agent == only)
                && worker.abilities.takes_presence
                && !worker.queue.is_draining()
        });
        self.presence.choose(&able.map(|(id, _)| *id).collect::<Vec<_>>())
    }
}
