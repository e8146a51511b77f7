//! Caches the frames of packets that clients missed.
//!
//! When a node dies, its clients come back at about the same time, and most of them missed the
//! same packets. Without the cache, 1,000 clients that missed 200 packets of 1 kB take more than
//! twice the CPU time, and the node more than twice the memory.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use crate::adapter::packets::encoded::Encoded;
use crate::state::LogPosition;
use crate::util::lock::Lock as _;

/// The cache is checked at this interval, and cleared if it was not used since the last check.
const IDLE: Duration = Duration::from_secs(10);

/// The frames of replayed packets of one namespace, by the packets' positions in the log.
///
/// The size is limited. Beyond the limit, the frames of the oldest packets are removed, because
/// these packets are also the first that the cluster stops keeping. The limit is the namespace's
/// `max_bytes`, or that of an outbox if that is less. So the frames of any backlog fit, because a
/// kept packet counts for more than its frames.
#[derive(Debug)]
pub(in crate::adapter) struct ReplayCache {
    max_bytes: u64,
    cached: Mutex<Cached>,
}

#[derive(Debug, Default)]
struct Cached {
    frames: BTreeMap<LogPosition, Arc<Encoded>>,
    bytes: u64,
    /// How often frames were requested.
    lookups: u64,
    /// Whether a task runs that will clear the cache.
    has_expiry_task: bool,
}

impl ReplayCache {
    pub(in crate::adapter) fn new(max_bytes: u64) -> Self {
        Self { max_bytes, cached: Mutex::default() }
    }

    /// The frames of the packet at `position`. Calls `encode` if they are not cached, and returns
    /// `None` if that refuses the packet.
    pub(in crate::adapter) fn frames(
        &self,
        position: LogPosition,
        outbox_bytes: u64,
        encode: impl FnOnce() -> Option<Arc<Encoded>>,
    ) -> Option<Arc<Encoded>> {
        let mut cached = self.cached();
        cached.lookups += 1;
        if let Some(frames) = cached.frames.get(&position) {
            return Some(frames.clone());
        }
        let frames = encode()?;
        cached.bytes += frames.frames().len() as u64;
        cached.frames.insert(position, frames.clone());
        while cached.bytes > self.max_bytes.min(outbox_bytes)
            && let Some((_, oldest)) = cached.frames.pop_first()
        {
            cached.bytes -= oldest.frames().len() as u64;
        }
        Some(frames)
    }

    /// Whether the caller must start a task that runs [`clear_when_idle`](Self::clear_when_idle).
    /// True if the cache has frames and no such task runs yet.
    pub(in crate::adapter) fn needs_expiry_task(&self) -> bool {
        let mut cached = self.cached();
        !cached.frames.is_empty() && !std::mem::replace(&mut cached.has_expiry_task, true)
    }

    /// Clears the cache when it has not been used for a whole [`IDLE`] interval.
    pub(in crate::adapter) async fn clear_when_idle(self: Arc<Self>) {
        let mut lookups = self.cached().lookups;
        loop {
            tokio::time::sleep(IDLE).await;
            let mut cached = self.cached();
            if cached.lookups == lookups {
                *cached = Cached::default();
                return;
            }
            lookups = cached.lookups;
        }
    }

    fn cached(&self) -> MutexGuard<'_, Cached> {
        self.cached.locked()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::socketio::Payload;
    use crate::protocol::socketio::codec::Kind;

    fn position(index: u64) -> LogPosition {
        LogPosition { index, position: 0 }
    }

    /// Requests a packet's frames, and returns whether they had to be encoded.
    fn ask(replays: &ReplayCache, index: u64) -> bool {
        let mut made = false;
        let payload = Payload { json: r#"["m"]"#.into(), attachments: Vec::new() };
        replays.frames(position(index), u64::MAX, || {
            made = true;
            Some(Encoded::packet(Kind::Event, "/", None, &payload))
        });
        made
    }

    #[test]
    fn frames_are_encoded_once_and_those_of_the_oldest_packets_are_removed_first() {
        let len = Encoded::packet(
            Kind::Event,
            "/",
            None,
            &Payload { json: r#"["m"]"#.into(), attachments: Vec::new() },
        )
        .frames()
        .len() as u64;
        let replays = ReplayCache::new(2 * len);
        assert!(ask(&replays, 1) && ask(&replays, 2));
        assert!(!ask(&replays, 1) && !ask(&replays, 2));
        assert!(ask(&replays, 3));
        assert_eq!(replays.cached().bytes, 2 * len);
        assert!(!ask(&replays, 3) && !ask(&replays, 2));
        // A packet that is older than all cached ones does not replace them.
        assert!(ask(&replays, 1) && ask(&replays, 1));
        assert!(!ask(&replays, 3) && !ask(&replays, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn unused_frames_are_removed() {
        let replays = Arc::new(ReplayCache::new(1_000));
        assert!(!replays.needs_expiry_task());
        ask(&replays, 1);
        assert!(replays.needs_expiry_task());
        assert!(!replays.needs_expiry_task(), "one does");
        let watch = replays.clone().clear_when_idle();
        tokio::pin!(watch);
        for _ in 0..3 {
            let still = tokio::time::timeout(IDLE * 9 / 10, &mut watch).await;
            assert!(still.is_err());
            assert!(!ask(&replays, 1));
        }
        watch.await;
        assert!(ask(&replays, 1));
        assert!(replays.needs_expiry_task());
    }
}
