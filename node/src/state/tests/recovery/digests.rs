//! Nodes of two versions in one cluster must compute the same recovery windows.

use bytes::Bytes;

use super::shared_windows::shared;
use super::*;
use crate::util::random::Sequence;

const NAMESPACES: [&str; 4] = ["/", "/a", "/b", "/own"];
const SOCKETS: usize = 12;
const ENTRIES: u64 = 600;

/// Draws the changes of a log. The digests below depend on every draw.
struct Script {
    random: Sequence,
    rooms: usize,
}

impl Script {
    fn below(&mut self, end: usize) -> usize {
        self.random.below(end as u64) as usize
    }

    fn room(&mut self) -> ByteString {
        match self.below(8) {
            0 => socket(self.below(SOCKETS) as u8).as_str().into(),
            1 => ["", "ü"][self.below(2)].into(),
            _ => format!("room {}", self.below(self.rooms)).into(),
        }
    }

    fn rooms(&mut self, counts: &[usize]) -> Rooms {
        (0..counts[self.below(counts.len())]).map(|_| self.room()).collect()
    }

    fn target(&mut self) -> Target {
        let rooms = self.rooms(&[0, 1, 1, 1, 2, 5]);
        let mut target = match self.below(8) {
            0 => Target::by_id(rooms),
            _ => Target { rooms, ..Target::default() },
        };
        target.exclude(self.rooms(&[0, 0, 0, 1, 3]));
        let filters = [json!({"user": self.below(3)}), json!({"team": "red", "b": 1.5}), json!({})];
        let filter = filters.into_iter().nth(self.below(12));
        target.filter = filter.map(|it| SessionFilter::try_from(it).unwrap());
        target.filter = target.filter.map(|it| it.exact(self.below(2) == 0));
        match self.below(20) {
            0 => target.mark_volatile(),
            1 => target.restrict_to_worker(7),
            _ => {}
        }
        target
    }

    fn packet(&mut self, namespace: &str) -> Change {
        let json = match self.below(30) {
            0 => String::new(),
            _ => format!(r#"["ü","{}"]"#, "x".repeat(self.below(300))),
        };
        let count = [0, 0, 0, 1, 2][self.below(5)];
        let attachments = (0..count).map(|_| Bytes::from(vec![255; self.below(3) * 100])).collect();
        Change::Packet(Box::new(Packet {
            namespace: namespace.into(),
            target: self.target(),
            payload: Payload { json: json.into(), attachments },
            ack: (self.below(20) == 0).then_some(1),
            uncompressed: false,
        }))
    }

    fn socket_change(&mut self, log: &Log) -> Change {
        let n = self.below(SOCKETS) as u8;
        let namespace = NAMESPACES[usize::from(n) % NAMESPACES.len()];
        let key = log.state.claim_of(&socket(n).to_bits());
        match self.below(14) {
            0..3 => {
                let Change::SocketUp(mut up) = socket_up(n, namespace, &[]) else { unreachable!() };
                let max_bytes = 20_000 + 5_000 * self.below(4) as u64;
                up.recovery = Some(RecoveryTerms { max_age_ms: 400, max_bytes });
                up.rooms = self.rooms(&[0, 3]);
                let up = Change::SocketUp(up);
                if namespace == "/own" { up } else { shared(up) }
            }
            3..6 => Change::Join { socket: socket(n), rooms: self.rooms(&[1, 4]) },
            6..8 => Change::Leave { socket: socket(n), rooms: self.rooms(&[1, 4]) },
            8 => detached(n, key),
            9..11 => {
                let index = log.index.saturating_sub(self.below(12) as u64);
                let offset = LogPosition { index, position: 1 };
                let Change::SocketClaim(mut claim) = claim(n, offset, log.index) else {
                    unreachable!()
                };
                claim.namespace = namespace.into();
                Change::SocketClaim(claim)
            }
            11 => {
                let revision = log.state.session(session(n)).map_or(0, |it| it.revision);
                put(n, revision, &json!({"user": self.below(3), "team": "red"}).to_string())
            }
            12 => Change::WindowExpired { namespace: namespace.into() },
            _ if self.below(2) == 0 => Change::SocketGone { socket: socket(n), claim: key },
            _ => Change::DisconnectMatching {
                namespace: namespace.into(),
                target: to(&[socket(n).as_str()]).into(),
                close: false,
            },
        }
    }

    fn entry(&mut self, log: &Log) -> Vec<Change> {
        let mut changes = Vec::new();
        for _ in 0..=self.below(3) {
            let namespace = NAMESPACES[self.below(7).saturating_sub(3)];
            let count = self.below(7);
            changes.extend((0..count).map(|_| self.packet(namespace)));
            changes.push(self.socket_change(log));
        }
        changes
    }
}

/// A hash of the states of a log, and of the packets that its claims have found. With `restarts`,
/// snapshots replace the state. With `has_runs`, plain packets are applied as runs.
fn digest_of(level: FeatureLevel, rooms: usize, restarts: bool, has_runs: bool) -> u64 {
    let mut script = Script { random: Sequence::new(rooms as u64), rooms };
    let (mut log, mut digest, mut replayed) = (Log::at(level), 0_u64, 0);
    let mut add = |value: u64| digest = digest.rotate_left(5) ^ value;
    for step in 0..ENTRIES {
        let mut changes = script.entry(&log);
        if step == ENTRIES / 4 {
            changes.push(Change::WindowKeys(vec!["user".into()]));
        }
        if has_runs {
            changes = Change::into_runs(changes);
        }
        let (_, applied) = log.apply(log.next(1, step * 10, changes));
        for effect in applied.iter().flat_map(|change| &change.effects) {
            let Effect::SocketRecovered { recovered, .. } = effect else { continue };
            for packet in recovered.backlog.window_packets() {
                add(crc32fast::hash(format!("{:?}", packet.position).as_bytes()).into());
                let target = Target {
                    rooms: packet.texts().rooms().map(Into::into).collect(),
                    except: packet.texts().except().map(Into::into).collect(),
                    filter: packet.filter().cloned(),
                };
                let payload = packet.to_payload();
                add(target.bytes() as u64);
                add(crc32fast::hash(payload.json.as_bytes()).into());
                add(crc32fast::hash(&payload.attachments.concat()).into());
                replayed += 1;
            }
        }
        if step % 20 == 19 {
            add(log.state.digest());
            if restarts {
                let restored = State::decode(log.state.encode()).unwrap();
                assert_eq!(restored, log.state);
                log.state = restored;
            }
        }
    }
    assert!(replayed > 30, "the claims have found only {replayed} packets");
    digest
}

/// The source of version 0.1.8 has computed these digests.
#[test]
fn windows_have_the_digests_of_the_release() {
    let logs = [(FeatureLevel::NINTH, 4), (FeatureLevel::NINTH, 60), (FeatureLevel::SEVENTH, 9)];
    let released = [0x53b45582c096feeb, 0xa58447b4f16a51b2, 0x2714ace7c2732cac];
    for (restarts, has_runs) in [(false, false), (false, true), (true, true)] {
        assert_eq!(
            logs.map(|(level, rooms)| digest_of(level, rooms, restarts, has_runs)),
            released
        );
    }
}
