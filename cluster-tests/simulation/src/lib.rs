//! Simulates a cluster deterministically. Three or five machines run the production raft, peers and
//! adapter modules in one thread, with a simulated network, clock and disk, and seeded random numbers.
//!
//! Run only one simulation per process. When a simulated machine crashes, tokio drops its tasks in
//! an order that depends on their ids, and task ids are global to the process. Two concurrent
//! simulations would change each other's ids.

mod checks;
mod client;
mod connection;
mod faults;
mod firewall;
mod forming;
mod frames;
mod gateway;
mod history;
mod lag;
mod machine;
mod observer;
mod report;
mod restarts;
mod run;
mod sickness;
mod single_task;
mod traffic;
mod travel;
mod uplinks;

pub use checks::Violation;
pub use faults::{Fault, FaultKind};
pub use flotilla::internals::gateway::GatewayBug;
pub use flotilla::internals::raft::{ParcelBug, PlantedBug};
pub use forming::{Formed, Forming};
pub use gateway::{EXCUSED_END, Served, UserFault, serve_clients, serve_subscribers, serve_users};
pub use history::{Aim, Alteration, Answer, At, ClientId, Event, History, Label};
pub use lag::{Lag, Lagged, slow_down};
pub use machine::choose_stall_grace;
pub use report::{Answers, Report, Returns};
pub use restarts::{Restarted, restart_all};
pub use run::{Coverage, Outcome, Run, Scenario};
pub use sickness::{Ailment, FIREWALL_SEEDS, sicken};
