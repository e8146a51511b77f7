//! Settings and a small client, for tests that run a node in their own process.
//!
//! ```
//! use flotilla::prelude::*;
//! use flotilla::testing::{self, TestClient};
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let data = tempfile::tempdir()?;
//! let node = Node::start_full(testing::config(data.path()), |io| {
//!     io.of("/").on("ping", async |ack: Ack| ack.send("pong"));
//! })
//! .await?;
//! node.ready().await;
//!
//! let mut client = TestClient::connect(node.addresses().listen).await?;
//! assert_eq!(client.ask::<String>("ping", ()).await?, "pong");
//! # Ok(())
//! # }
//! ```

mod client;
mod packet_stream;
mod test_error;

use std::path::Path;

use crate::config::FullConfig;

pub use client::{TestClient, TestClientBuilder, TestEvent};
pub use test_error::TestError;

/// Returns the settings of a single node on free ports. Each node needs its own `data_dir`.
pub fn config(data_dir: &Path) -> FullConfig {
    let mut config = FullConfig::default();
    config.base.data_dir = data_dir.to_owned();
    config.base.listen.address.set_port(0);
    config.base.admin.address.set_port(0);
    config
}
