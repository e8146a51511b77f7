//! Passes a batch of presence events to the handler of one worker.

use bytestring::ByteString;
use tokio::sync::oneshot;

use super::WorkerQuestion;
use crate::gateway::placement::SINGLE_KEY;
use crate::gateway::protocol::Verdict;
use crate::gateway::{Gateway, Placement};
use crate::util::failure_log::Failure;
use crate::util::limits::shorten;

impl Gateway {
    /// `events` is a JSON array. Resolves when the handler has returned.
    pub(crate) async fn send_presence(&self, events: ByteString) -> Result<(), Failure> {
        // A standby has not got the application's state.
        let active = (self.config.placement == Some(Placement::Single))
            .then(|| self.io.cluster().raft().read_state(|state| state.place_of(SINGLE_KEY)));
        let (sender, answer) = oneshot::channel();
        let agent = active.flatten().map(|place| place.agent);
        let chosen = self.route(|router, _| router.workers.choose_for_presence(agent));
        let problem = "no worker can take them: none is active, or their packages are too old";
        let worker = chosen.ok_or_else(|| Failure::no_handler(problem))?;
        let question = WorkerQuestion::Presence(events);
        self.route(|router, _| router.send_question(worker, question, Some(sender)));
        let lost = |_| Failure::new("connection", "its worker has left, or is overloaded");
        match Verdict::parse(&answer.await.map_err(lost)?) {
            Some(Verdict::Accepted) => {
                self.route(|router, _| router.workers.presence.confirm(worker));
                Ok(())
            }
            Some(Verdict::Refused(error)) => Err(Failure::new("error", shorten(&error))),
            Some(Verdict::KeepsRequest) | None => {
                Err(Failure::new("error", "its worker has sent an invalid verdict"))
            }
        }
    }
}
