//! Reads the bodies of calls, within limits of size, time and memory.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::Body;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout, timeout_at};

use super::call_error::CallError;
use crate::metrics::push_metrics::ErrorCode;

/// Each connection may hold this much of a body. A larger body needs a permit.
const STEP_BYTES: usize = 512 << 10;

/// How long a caller may take for each [`STEP_BYTES`], and how long it waits for a permit.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// How many large bodies a node reads at one time.
const MAX_LARGE_BODIES: usize = 16;

pub(super) struct BodyReader {
    /// `push.max_body_bytes`.
    max_bytes: usize,
    large_bodies: Semaphore,
}

impl BodyReader {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self { max_bytes, large_bodies: Semaphore::new(MAX_LARGE_BODIES) }
    }

    /// Returns a large body with its permit. Drop the two together.
    pub(super) async fn read<B: Body<Data = Bytes> + Unpin>(
        &self,
        body: &mut B,
    ) -> Result<(Vec<u8>, Option<SemaphorePermit<'_>>), CallError> {
        if body.size_hint().lower() > self.max_bytes as u64 {
            return Err(self.too_large());
        }
        let mut bytes: Vec<u8> = Vec::new();
        let mut permit = None;
        let mut deadline = Instant::now() + STEP_TIMEOUT;
        while let Some(data) = next_data(body, deadline).await? {
            let len = bytes.len() + data.len();
            if len > self.max_bytes {
                return Err(self.too_large());
            }
            if len / STEP_BYTES > bytes.len() / STEP_BYTES {
                if permit.is_none() {
                    permit = Some(self.admit_large_body().await?);
                }
                deadline = Instant::now() + STEP_TIMEOUT;
            }
            bytes.extend_from_slice(&data);
        }
        Ok((bytes, permit))
    }

    async fn admit_large_body(&self) -> Result<SemaphorePermit<'_>, CallError> {
        let permit = timeout(STEP_TIMEOUT, self.large_bodies.acquire()).await;
        permit.ok().and_then(Result::ok).ok_or_else(|| {
            CallError::new(
                ErrorCode::Overloaded,
                "this node is reading too many large requests; try again",
            )
        })
    }

    fn too_large(&self) -> CallError {
        let problem = format!(
            "the body may have at most {} bytes (push.max_body_bytes); split the call",
            self.max_bytes
        );
        CallError::new(ErrorCode::TooLarge, problem)
    }
}

/// Returns `None` at the end of the body, and no bytes for its trailers.
async fn next_data<B: Body<Data = Bytes> + Unpin>(
    body: &mut B,
    deadline: Instant,
) -> Result<Option<Bytes>, CallError> {
    match timeout_at(deadline, body.frame()).await {
        Ok(None) => Ok(None),
        Ok(Some(Ok(frame))) => Ok(Some(frame.into_data().unwrap_or_default())),
        Ok(Some(Err(_))) => {
            Err(CallError::bad("the body has ended early, or its chunks are malformed"))
        }
        Err(_elapsed) => Err(CallError::new(
            ErrorCode::SlowBody,
            "the body, or its next 512 KiB, did not arrive within 10 s; check its Content-Length",
        )),
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::Full;

    use super::*;

    /// The permit of a body with this length, or the code of its refusal.
    async fn read(
        reader: &BodyReader,
        len: usize,
    ) -> Result<Option<SemaphorePermit<'_>>, ErrorCode> {
        let mut body = Full::new(Bytes::from(vec![0_u8; len]));
        let (bytes, permit) = reader.read(&mut body).await.map_err(|error| error.code)?;
        assert_eq!(bytes.len(), len);
        Ok(permit)
    }

    #[tokio::test(start_paused = true)]
    async fn only_large_bodies_wait_for_each_other() {
        let reader = BodyReader::new(STEP_BYTES);
        let mut permits = Vec::new();
        for _ in 0..MAX_LARGE_BODIES {
            permits.push(read(&reader, STEP_BYTES).await.unwrap());
        }
        assert!(permits.iter().all(Option::is_some));
        assert_eq!(read(&reader, STEP_BYTES).await.err(), Some(ErrorCode::Overloaded));
        assert_eq!(read(&reader, STEP_BYTES + 1).await.err(), Some(ErrorCode::TooLarge));
        assert_eq!(read(&reader, STEP_BYTES - 1).await.err(), None);
        permits.clear();
        assert_eq!(read(&reader, STEP_BYTES).await.err(), None);
    }
}
