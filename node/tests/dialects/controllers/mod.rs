//! Tests the controllers dialect with real clients.

mod acks;
mod connect;
mod events;
mod namespaces;
mod parameters;
mod recovery;

use std::sync::{Arc, Mutex};

use flotilla::apps::controllers::SocketServer;
use flotilla::server::Io;
use tokio::sync::Semaphore;

use crate::common::client::Client;
use crate::common::{TestNode, start, until};

/// Texts that handlers note for the test.
#[derive(Clone, Default)]
pub(crate) struct Notes(Arc<Mutex<Vec<String>>>);

impl Notes {
    pub(crate) fn add(&self, note: impl Into<String>) {
        self.0.lock().unwrap().push(note.into());
    }

    pub(crate) fn now(&self) -> Vec<String> {
        self.0.lock().unwrap().clone()
    }

    /// Returns the notes since the last call.
    pub(crate) fn taken(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().unwrap())
    }

    pub(crate) async fn are(&self, expected: &[&str]) {
        until("the handlers", async || (self.now().len() >= expected.len()).then_some(())).await;
        assert_eq!(self.now(), expected);
    }
}

/// Stops handlers until the test opens the gate.
#[derive(Clone)]
pub(crate) struct Gate(Arc<Semaphore>);

impl Gate {
    pub(crate) fn shut() -> Self {
        Self(Arc::new(Semaphore::new(0)))
    }

    pub(crate) fn open(&self) {
        self.0.close();
    }

    pub(crate) async fn pass(&self) {
        // `open` closes the semaphore, so this returns an error when the gate opens.
        let _ = self.0.acquire().await;
    }
}

pub(crate) async fn serve(register: impl FnOnce(&SocketServer)) -> TestNode {
    start(|io: &Io| register(&SocketServer::new(io))).await
}

pub(crate) async fn connected(node: &TestNode, namespace: &str) -> Client {
    let mut client = node.open().await;
    client.connect(namespace, "").await;
    client
}
