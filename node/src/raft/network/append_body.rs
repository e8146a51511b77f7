//! Encodes the body of the gRPC call `Append`, without copying large proposals.
//!
//! tonic's encoder would copy each proposal once for each follower. Here all followers' connections
//! write the bytes that the proposer has encoded.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::mem;
use std::task::Poll;

use bytes::{BufMut as _, Bytes, BytesMut};
use flotilla_proto::raft as proto;
use futures_util::{Stream, StreamExt as _, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message as _;
use prost::encoding::{self, WireType};
use proto::entry::Payload;
use tonic::body::Body;

/// The numbers of `AppendRequest.entries` and `Entry.proposal` in `raft.proto`.
const ENTRIES_FIELD: u32 = 3;
const PROPOSAL_FIELD: u32 = 2;

/// Each chunk takes a system call, which costs more than a copy of fewer bytes.
const MIN_CHUNK_BYTES: usize = 32 << 10;

/// Small requests share an allocation of this size.
const BUFFER_BYTES: usize = 8 << 10;

pub(super) fn append_body(
    requests: impl Stream<Item = proto::AppendRequest> + Send + Unpin + 'static,
) -> Body {
    let mut requests = requests.fuse();
    let mut chunks = Chunks { full: VecDeque::new(), open: BytesMut::with_capacity(BUFFER_BYTES) };
    let chunks = stream::poll_fn(move |context| {
        while chunks.full.is_empty() && chunks.open.len() < MIN_CHUNK_BYTES {
            match requests.poll_next_unpin(context) {
                Poll::Ready(Some(request)) => chunks.add(request),
                Poll::Pending if chunks.open.is_empty() => return Poll::Pending,
                Poll::Pending | Poll::Ready(None) => break,
            }
        }
        Poll::Ready(chunks.pop())
    });
    Body::new(StreamBody::new(chunks.map(|chunk| Ok::<_, Infallible>(Frame::data(chunk)))))
}

struct Chunks {
    full: VecDeque<Bytes>,
    /// The bytes after those of `full`.
    open: BytesMut,
}

impl Chunks {
    /// The entries come last, which protobuf allows.
    fn add(&mut self, mut request: proto::AppendRequest) {
        // The prefix of a gRPC message: no compression, and the length.
        self.open.put_u8(0);
        self.open.put_u32(request.encoded_len() as u32);
        let entries = mem::take(&mut request.entries);
        request.encode_raw(&mut self.open);
        for mut entry in entries {
            self.begin_field(ENTRIES_FIELD, entry.encoded_len());
            let large = entry.payload.take_if(
                |payload| matches!(payload, Payload::Proposal(it) if it.len() >= MIN_CHUNK_BYTES),
            );
            entry.encode_raw(&mut self.open);
            if let Some(Payload::Proposal(proposal)) = large {
                self.begin_field(PROPOSAL_FIELD, proposal.len());
                self.full.extend([self.open.split().freeze(), proposal]);
            }
        }
    }

    fn begin_field(&mut self, number: u32, len: usize) {
        encoding::encode_key(number, WireType::LengthDelimited, &mut self.open);
        encoding::encode_varint(len as u64, &mut self.open);
    }

    fn pop(&mut self) -> Option<Bytes> {
        let rest = || (!self.open.is_empty()).then(|| self.open.split().freeze());
        self.full.pop_front().or_else(rest)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Buf as _;
    use http_body_util::BodyExt as _;

    use super::*;

    fn request(payloads: &[Option<Payload>]) -> proto::AppendRequest {
        let log_id = Some(proto::LogId { term: 2, index: 300 });
        let entries = payloads.iter().cloned().map(|payload| proto::Entry { log_id, payload });
        let ballot = Some(proto::Ballot { term: 2, node: 1, committed: true });
        proto::AppendRequest {
            ballot,
            prev: log_id,
            entries: entries.collect(),
            leader_commit: log_id,
        }
    }

    #[tokio::test]
    async fn body_has_all_requests_and_shares_the_bytes_of_large_proposals() {
        let shared = Bytes::from(vec![7; MIN_CHUNK_BYTES]);
        let large = Some(Payload::Proposal(shared.clone()));
        let small = Some(Payload::Proposal(Bytes::from_static(b"small")));
        let membership = Some(Payload::Membership(proto::Membership::default()));
        let requests = [
            request(&[]),
            request(&[small.clone(), large.clone(), large, None]),
            request(&[membership, small]),
        ];
        let body = append_body(stream::iter(requests.clone())).into_data_stream();
        let chunks: Vec<Bytes> = body.map(Result::unwrap).collect().await;
        let is_shared: Vec<_> = chunks.iter().map(|it| it.as_ptr() == shared.as_ptr()).collect();
        assert_eq!(is_shared, [false, true, false, true, false]);
        let mut bytes = Bytes::from(chunks.concat());
        for request in requests {
            assert_eq!(bytes.get_u8(), 0);
            let len = bytes.get_u32() as usize;
            assert_eq!(proto::AppendRequest::decode(bytes.split_to(len)).unwrap(), request);
        }
        assert!(bytes.is_empty());
    }
}
