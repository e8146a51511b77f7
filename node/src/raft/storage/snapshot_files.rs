//! Stores snapshots of the replicated state. A file is complete, or it does not exist.
//!
//! Blocking threads encode, decode and write the files, because the threads of consensus must
//! answer heartbeats and renew the lease. Snapshots in memory are the exception: see
//! [`Snapshots::run`].

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, io};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flotilla_proto::raft as proto;
use prost::Message;

use super::private_directory;
use crate::raft::base::types::{Snapshot, SnapshotMeta};
use crate::raft::network::wire::{meta_from_wire, meta_to_wire};
use crate::state::{DecodeError, State};
use crate::util::lock::Lock as _;
use crate::util::system;

/// Where snapshots are stored. Clones use the same storage.
#[derive(Clone, Debug)]
pub(crate) enum Snapshots {
    Directory(PathBuf),
    /// Only the newest snapshot.
    Memory(NewestSnapshot),
    /// Like `Memory`, on a simulated machine, which has only one thread.
    Simulated(NewestSnapshot),
}

type NewestSnapshot = Arc<Mutex<Option<Snapshot>>>;

/// How many files are kept: the newest snapshot, and the one before it, to investigate a fault.
const FILES_KEPT: usize = 2;

/// Each file begins with these bytes. The last one is the number of the file's format. The state
/// inside has a format of its own.
const MAGIC: &[u8; 8] = b"FLOTSNP1";
const EXTENSION: &str = "snapshot";
pub(super) const UNFINISHED_EXTENSION: &str = "tmp";

/// The end of the file name, without extension, if this node took the snapshot. A leader sent the
/// others.
const OWN: &str = "-own";

/// The same for a second copy. Its name sorts before that of the original, so that every release
/// takes it for the previous snapshot: it reads the copy after a damage, and removes it in turn.
const COPY: &str = "-copy";

impl Snapshots {
    pub(crate) fn open(directory: &Path) -> io::Result<Self> {
        private_directory::create(directory)?;
        Ok(Self::Directory(directory.to_owned()))
    }

    /// Stores a snapshot that a leader sent. It is durable once this returns.
    pub(crate) async fn store(&self, snapshot: Snapshot) -> io::Result<()> {
        self.store_as(snapshot, "").await
    }

    /// Stores a snapshot that this node took. This node's log must have synced the snapshot's
    /// entries before.
    pub(crate) async fn store_own(&self, snapshot: Snapshot) -> io::Result<()> {
        self.store_as(snapshot, OWN).await
    }

    async fn store_as(&self, snapshot: Snapshot, origin: &'static str) -> io::Result<()> {
        match self {
            Self::Directory(directory) => {
                let directory = directory.clone();
                blocking(move || write(&directory, &snapshot, origin)).await
            }
            Self::Memory(newest) | Self::Simulated(newest) => {
                *newest.locked() = Some(snapshot);
                Ok(())
            }
        }
    }

    /// The newest snapshot. If its file is damaged, the error is of kind `InvalidData`: the log no
    /// longer has these entries.
    pub(crate) async fn newest(&self) -> io::Result<Option<Snapshot>> {
        match self {
            Self::Directory(directory) => {
                let directory = directory.clone();
                blocking(move || read_newest(&directory)).await
            }
            Self::Memory(newest) | Self::Simulated(newest) => Ok(newest.locked().clone()),
        }
    }

    /// The index of the last entry in the newest snapshot that this node took.
    pub(crate) fn newest_own(&self) -> io::Result<Option<u64>> {
        let Self::Directory(directory) = self else { return Ok(None) };
        let own = |path: &PathBuf| path.file_stem()?.to_str()?.strip_suffix(OWN).map(str::to_owned);
        let newest = list(directory)?.iter().filter_map(own).next_back();
        Ok(newest.and_then(|name| name.split('-').next()?.parse().ok()))
    }

    /// The age of the newest file, or else of the directory. Zero without a disk.
    pub(crate) async fn age(&self) -> io::Result<Duration> {
        let Self::Directory(directory) = self.clone() else { return Ok(Duration::ZERO) };
        blocking(move || {
            let written = fs::metadata(list(&directory)?.pop().unwrap_or(directory))?.modified()?;
            // A clock that was far ahead must not keep a file young.
            Ok(written.elapsed().unwrap_or_else(|ahead| ahead.duration()))
        })
        .await
    }

    /// Replaces the files of older snapshots by a second copy of the one that ends with the entry
    /// `index`. Call this before the log purges that entry. If the snapshot is damaged, the older
    /// files stay, and the error is of kind `InvalidData`.
    pub(crate) async fn keep_twice(&self, index: u64) -> io::Result<()> {
        let Self::Directory(directory) = self.clone() else { return Ok(()) };
        blocking(move || {
            let first_kept = directory.join(format!("{index:020}"));
            let (older, kept): (Vec<_>, Vec<_>) =
                list(&directory)?.into_iter().partition(|path| *path < first_kept);
            if let [only] = &kept[..] {
                // An operator may have removed a damaged original.
                let is_copy = only.to_string_lossy().ends_with(&format!("{COPY}.{EXTENSION}"));
                write(&directory, &read_file(only)?, if is_copy { "" } else { COPY })?;
            }
            older.iter().try_for_each(|path| remove_old(path))
        })
        .await
    }

    /// Runs `work`, which may take long, on another thread. Only a simulation runs it in the
    /// caller's task.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        match self {
            Self::Directory(_) | Self::Memory(_) => blocking(move || Ok(work())).await,
            Self::Simulated(_) => Ok(work()),
        }
    }

    /// Drops a large value on another thread, and does not wait for that.
    pub(crate) fn drop_later(&self, value: impl Send + 'static) {
        if !matches!(self, Self::Simulated(_)) {
            tokio::task::spawn_blocking(move || drop(value));
        }
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

fn write(directory: &Path, snapshot: &Snapshot, origin: &str) -> io::Result<()> {
    let (term, index) =
        snapshot.meta.last_log_id.map_or((0, 0), |id| (id.leader_id.term, id.index));
    let path = directory.join(format!("{index:020}-{term:020}{origin}.{EXTENSION}"));
    let temporary = path.with_extension(UNFINISHED_EXTENSION);
    if let Err(error) = write_file(&temporary, snapshot) {
        // The disk may be full. If this fails too, the next start removes the file.
        let _ = fs::remove_file(&temporary);
        return Err(error);
    }
    fs::rename(&temporary, &path)?;
    // The new name must be durable before the log purges the entries that are in the snapshot.
    system::sync_directory(directory)?;
    if origin == OWN {
        // A damaged file of the leader with the same entries would still count as the newest.
        remove_old(&directory.join(format!("{index:020}-{term:020}.{EXTENSION}")))?;
    }
    let mut files = list(directory)?;
    let old = files.len().saturating_sub(FILES_KEPT);
    files.drain(..old).try_for_each(|path| remove_old(&path))
}

fn write_file(path: &Path, snapshot: &Snapshot) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(&encode_head(snapshot))?;
    file.write_all(&snapshot.snapshot)?;
    file.sync_all()
}

/// A node may write its own snapshot while it installs the leader's. Both then remove old files.
fn remove_old(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Encodes the head of a file: magic bytes, checksum of all that follows, length of the metadata,
/// metadata.
fn encode_head(snapshot: &Snapshot) -> BytesMut {
    let meta = meta_to_wire(&snapshot.meta).encode_to_vec();
    let meta_len = u32::try_from(meta.len()).expect("a membership is small");
    let mut crc = crc32fast::Hasher::new();
    crc.update(&meta_len.to_le_bytes());
    crc.update(&meta);
    crc.update(&snapshot.snapshot);
    let mut head = BytesMut::with_capacity(16 + meta.len());
    head.put_slice(MAGIC);
    head.put_u32_le(crc.finalize());
    head.put_u32_le(meta_len);
    head.put_slice(&meta);
    head
}

fn read_newest(directory: &Path) -> io::Result<Option<Snapshot>> {
    list(directory)?.last().map(|path| read_file(path)).transpose()
}

/// The newest snapshot in `directory` that is not damaged. Adds the others to `damage`.
pub(in crate::raft) fn newest_intact(
    directory: &Path,
    damage: &mut Vec<String>,
) -> io::Result<Option<Snapshot>> {
    for path in list(directory)?.iter().rev() {
        match read_file(path) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                damage.push(error.to_string())
            }
            result => return result.map(Some),
        }
    }
    Ok(None)
}

fn read_file(path: &Path) -> io::Result<Snapshot> {
    let bytes = Bytes::from(fs::read(path)?);
    if let Some(format) = later_format(&bytes) {
        let error = format!(
            "{} has format {format}, which only a later version of Flotilla reads: start that one",
            path.display()
        );
        return Err(io::Error::new(io::ErrorKind::Unsupported, error));
    }
    let damaged = || {
        let message = format!("snapshot {} is damaged", path.display());
        io::Error::new(io::ErrorKind::InvalidData, message)
    };
    decode(bytes).ok_or_else(damaged)
}

/// The format of the file, if a later version wrote it.
fn later_format(file: &[u8]) -> Option<&str> {
    let (magic, _) = file.split_at_checked(MAGIC.len())?;
    let number = magic.strip_prefix(b"FLOTSNP")?[0];
    let is_later = number.is_ascii_digit() && number > MAGIC[7];
    std::str::from_utf8(magic).ok().filter(|_| is_later)
}

/// Decodes the state in a snapshot. If a later version wrote it, the error is of kind
/// `Unsupported`.
pub(crate) fn decode_state(snapshot: Bytes) -> io::Result<State> {
    State::decode(snapshot).map_err(|error| {
        let kind = match error {
            DecodeError::UnknownFormat { .. } | DecodeError::UnknownFeatureLevel { .. } => {
                io::ErrorKind::Unsupported
            }
            DecodeError::Unreadable(_) | DecodeError::Invalid(_) => io::ErrorKind::InvalidData,
        };
        io::Error::new(kind, error)
    })
}

fn decode(mut bytes: Bytes) -> Option<Snapshot> {
    if bytes.len() < 16 || !bytes.starts_with(MAGIC) {
        return None;
    }
    bytes.advance(MAGIC.len());
    let crc = bytes.get_u32_le();
    if crc32fast::hash(&bytes) != crc {
        return None;
    }
    let meta_len = bytes.get_u32_le() as usize;
    if meta_len > bytes.len() {
        return None;
    }
    let meta = proto::SnapshotMeta::decode(bytes.split_to(meta_len)).ok()?;
    let meta: SnapshotMeta = meta_from_wire(meta).ok()?;
    Some(Snapshot { meta, snapshot: bytes })
}

/// The files of complete snapshots, oldest first.
fn list(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == EXTENSION) {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::base::types::LogId;

    fn snapshot(index: u64) -> Snapshot {
        let last_log_id = Some(LogId::new_term_index(1, index));
        let meta = SnapshotMeta { last_log_id, ..SnapshotMeta::default() };
        Snapshot { meta, snapshot: Bytes::from(format!("state at {index}")) }
    }

    #[tokio::test]
    async fn newest_is_found_and_two_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let snapshots = Snapshots::open(directory.path()).unwrap();
        assert!(snapshots.newest().await.unwrap().is_none());
        for index in [5, 20, 100] {
            snapshots.store(snapshot(index)).await.unwrap();
        }
        let newest = snapshots.newest().await.unwrap().unwrap();
        assert_eq!(newest.meta, snapshot(100).meta);
        assert_eq!(newest.snapshot, "state at 100");
        assert_eq!(list(directory.path()).unwrap().len(), FILES_KEPT);
    }

    #[tokio::test]
    async fn own_snapshots_are_distinguished_from_those_of_leaders() {
        let directory = tempfile::tempdir().unwrap();
        let snapshots = Snapshots::open(directory.path()).unwrap();
        assert_eq!(snapshots.newest_own().unwrap(), None);
        snapshots.store(snapshot(5)).await.unwrap();
        assert_eq!(snapshots.newest_own().unwrap(), None);
        snapshots.store_own(snapshot(20)).await.unwrap();
        snapshots.store(snapshot(100)).await.unwrap();
        assert_eq!(snapshots.newest_own().unwrap(), Some(20));
        assert_eq!(snapshots.newest().await.unwrap().unwrap().meta, snapshot(100).meta);
        snapshots.store_own(snapshot(200)).await.unwrap();
        assert_eq!(snapshots.newest_own().unwrap(), Some(200));
        assert_eq!(snapshots.newest().await.unwrap().unwrap().meta, snapshot(200).meta);
    }

    fn damage(path: &Path) {
        let mut bytes = fs::read(path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(path, bytes).unwrap();
    }

    #[tokio::test]
    async fn second_copy_takes_the_place_of_the_previous_snapshot() {
        for origin in [OWN, ""] {
            let directory = tempfile::tempdir().unwrap();
            let files = || list(directory.path()).unwrap();
            let snapshots = Snapshots::open(directory.path()).unwrap();
            snapshots.store(snapshot(5)).await.unwrap();
            snapshots.store_as(snapshot(20), origin).await.unwrap();
            let original = files().remove(1);
            for _ in 0..2 {
                snapshots.keep_twice(20).await.unwrap();
                assert_eq!(files()[1..], *std::slice::from_ref(&original));
                assert_eq!(fs::read(&files()[0]).unwrap(), fs::read(&original).unwrap());
            }
            assert_eq!(snapshots.newest_own().unwrap(), (origin == OWN).then_some(20));

            damage(&original);
            let intact = newest_intact(directory.path(), &mut Vec::new()).unwrap().unwrap();
            assert_eq!(intact.snapshot, "state at 20");
            fs::remove_file(&original).unwrap();
            snapshots.keep_twice(20).await.unwrap();
            let copies = files();
            assert_eq!(copies.len(), 2);

            snapshots.store_own(snapshot(100)).await.unwrap();
            assert!(!copies[0].exists() && files().len() == FILES_KEPT);
        }
    }

    #[tokio::test]
    async fn damaged_snapshot_is_not_copied_and_the_previous_one_stays() {
        let directory = tempfile::tempdir().unwrap();
        let snapshots = Snapshots::open(directory.path()).unwrap();
        for index in [5, 20] {
            snapshots.store_own(snapshot(index)).await.unwrap();
        }
        let files = list(directory.path()).unwrap();
        damage(&files[1]);
        assert_eq!(snapshots.keep_twice(20).await.unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert_eq!(list(directory.path()).unwrap(), files);
    }

    #[tokio::test]
    async fn any_flipped_bit_is_found() {
        let directory = tempfile::tempdir().unwrap();
        let snapshots = Snapshots::open(directory.path()).unwrap();
        snapshots.store(snapshot(5)).await.unwrap();
        let path = list(directory.path()).unwrap().remove(0);
        let intact = fs::read(&path).unwrap();
        for at in 0..intact.len() {
            let mut bytes = intact.clone();
            bytes[at] ^= 0x10;
            fs::write(&path, bytes).unwrap();
            let error = snapshots.newest().await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "byte {at}");
        }
        fs::write(&path, &intact[..10]).unwrap();
        assert!(snapshots.newest().await.is_err(), "a cut-off file");
    }

    #[tokio::test]
    async fn snapshot_of_a_later_version_is_reported_as_unsupported() {
        let directory = tempfile::tempdir().unwrap();
        let snapshots = Snapshots::open(directory.path()).unwrap();
        snapshots.store(snapshot(5)).await.unwrap();
        let path = list(directory.path()).unwrap().remove(0);
        let mut bytes = fs::read(&path).unwrap();
        bytes[7] = b'2';
        fs::write(&path, bytes).unwrap();
        let error = snapshots.newest().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::Unsupported);
        assert!(error.to_string().contains("FLOTSNP2"), "{error}");

        let inside = flotilla_proto::state::Snapshot { format: 99, ..Default::default() };
        let error = decode_state(inside.encode_to_vec().into()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::Unsupported);
        assert!(error.to_string().contains("format 99"), "{error}");
    }

    #[tokio::test]
    async fn unfinished_snapshot_file_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let snapshots = Snapshots::open(directory.path()).unwrap();
        fs::write(directory.path().join("00000000000000000009-1.tmp"), b"half").unwrap();
        assert!(snapshots.newest().await.unwrap().is_none());
    }

    #[test]
    fn old_file_may_be_removed_by_two_writers() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("old");
        fs::write(&path, b"old").unwrap();
        assert!(remove_old(&path).is_ok() && remove_old(&path).is_ok() && !path.exists());
        assert!(remove_old(directory.path()).is_err(), "other failures count");
    }
}
