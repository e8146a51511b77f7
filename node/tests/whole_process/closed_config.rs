//! Tests the settings that `Config::load` keeps for the whole process.

use std::sync::Arc;

use flotilla::config::{Args, Config, FullConfig};

use crate::turn;

#[tokio::test]
async fn program_with_only_a_config_gets_drain_handlers() {
    let _turn = turn().await;
    for value in [false, true] {
        let args = Args { set: vec![format!("drain_handlers={value}")], ..Args::default() };
        let config = FullConfig::from(Arc::new(Config::load(&args).unwrap()));
        assert_eq!(config.drain_handlers, value);
    }
}
