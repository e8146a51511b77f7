//! Stores what must survive the process: in a directory, or in the memory of a simulated machine.
//!
//! A node writes in this order, so that after a crash it can tell a log that was lost from one
//! that the crash cut short:
//!
//! - The first file of the log is durable before the identity names a cluster.
//! - A log entry is durable before the identity says `joined`.
//! - The entries in a snapshot that the node takes are durable before the snapshot.
//! - An entry is durable before `log_mark` names it, and a vote before its `mark` does.
//! - The file of `log_mark` is durable before the log has zeros ahead of its records.
//! - With `os`, the identity names the machine's boot before the log is written. A clean stop
//!   removes that name after the log is durable.

pub(super) mod fresh_id;
pub(super) mod identity;
pub(super) mod leftovers;
pub(super) mod log;
pub(super) mod log_mark;
mod mark;
pub(super) mod private_directory;
pub(super) mod snapshot_files;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, io};

use super::base::planted::{Planted, PlantedBug};
use super::base::types::Snapshot;
use super::config::Durability;
use crate::util::errors::FULL_DISK_REMEDY;
use crate::util::lock::Lock as _;
use crate::util::system;
use identity::{DataState, Identity};
use log::{LogStore, MemoryLog, OnDamage};
use mark::Mark;
use snapshot_files::Snapshots;

/// The data of a node that has no disk: with `durability = "memory"`, and on a simulated machine,
/// where it survives the process. Clones share the data.
#[derive(Clone, Debug, Default)]
pub struct MemoryDisk {
    log: MemoryLog,
    snapshot: Arc<Mutex<Option<Snapshot>>>,
    identity: Arc<Mutex<Option<Identity>>>,
    planted: Planted,
    /// False for the disk of a simulated machine.
    is_real_node: bool,
}

impl MemoryDisk {
    /// The data of a node with `durability = "memory"`.
    pub(crate) fn of_real_node() -> Self {
        Self { is_real_node: true, ..Self::default() }
    }

    /// A disk on which log entries are durable only `sync_time` after they were written.
    #[cfg(feature = "planted-bugs")]
    pub fn slow(sync_time: Duration) -> Self {
        Self { log: MemoryLog::slow(sync_time), ..Self::default() }
    }

    /// Changes the time of a [`slow`](Self::slow) disk, also for the open sync.
    #[cfg(feature = "planted-bugs")]
    pub fn set_sync_time(&self, sync_time: Duration) {
        self.log.set_sync_time(sync_time);
    }

    /// Gives a bug to the process that uses this disk. Without the feature `planted-bugs`, the
    /// bug has no effect.
    #[cfg(feature = "planted-bugs")]
    pub fn with_planted_bug(self, planted: Option<PlantedBug>) -> Self {
        self.log.plant(Planted(planted));
        Self { planted: Planted(planted), ..self }
    }

    pub(crate) fn planted_bug(&self) -> Planted {
        self.planted
    }

    /// Whether entries that arrived already committed are waiting for their sync.
    #[cfg(feature = "planted-bugs")]
    pub fn is_delaying_sync(&self) -> bool {
        self.log.is_delaying_sync()
    }

    /// The index of the last entry in the log or in the snapshot.
    #[cfg(feature = "planted-bugs")]
    pub fn last_index(&self) -> Option<u64> {
        let in_snapshot = self.snapshot.locked().as_ref().and_then(|it| it.meta.last_log_id);
        LogStore::Memory(self.log.clone()).last_index().max(in_snapshot.map(|id| id.index))
    }

    /// Simulates a crash of the machine: removes all writes that were not durable, and returns how
    /// many there were.
    #[cfg(feature = "planted-bugs")]
    pub fn crash(&self) -> usize {
        self.log.crash()
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Storage {
    Directory { path: PathBuf, durability: Durability },
    Memory(MemoryDisk),
}

pub(super) const LOG_DIRECTORY: &str = "log";
pub(super) const SNAPSHOT_DIRECTORY: &str = "snapshots";
/// `flotilla recover` writes the data of the new cluster here, and then moves it to its place.
pub(super) const RECOVERED_DIRECTORY: &str = "recovered";

impl Storage {
    pub(crate) fn open_log(&self) -> io::Result<LogStore> {
        match self {
            Self::Directory { path, durability } => {
                let log = path.join(LOG_DIRECTORY);
                LogStore::open(&log, *durability).map_err(with_path(&log))
            }
            Self::Memory(disk) => Ok(LogStore::Memory(disk.log.clone())),
        }
    }

    /// Opens the log of the node that `identity` names. This log holds what the node has promised
    /// under its id. So if the log has lost its entries, that is an error of kind `InvalidData`.
    ///
    /// A crash alone does not cause this error: the first file is durable before the node has a
    /// cluster, and an entry is durable before the node counts as joined.
    pub(crate) fn open_log_of(&self, identity: &Identity) -> io::Result<LogStore> {
        let Self::Directory { path, durability } = self else { return self.open_log() };
        let vote_mark = Mark::of_vote(path, identity.node);
        if identity.cluster == 0 {
            return Ok(self.open_log()?.marking_votes_in(vote_mark));
        }
        let directory = path.join(LOG_DIRECTORY);
        let mark = Mark::of_log_end(path, identity.node).read();
        let on_damage = OnDamage::Refuse { mark, term: vote_mark.read().unwrap_or(0) };
        let log = LogStore::open_existing(&directory, *durability, on_damage)
            .map_err(with_path(&directory))?;
        if identity.joined && log.last_index().is_none() {
            let error = "the log has lost its entries";
            return Err(io::Error::new(io::ErrorKind::InvalidData, error));
        }
        Ok(log.marking_votes_in(vote_mark))
    }

    pub(crate) fn open_snapshots(&self) -> io::Result<Snapshots> {
        match self {
            Self::Directory { path, .. } => {
                let snapshots = path.join(SNAPSHOT_DIRECTORY);
                Snapshots::open(&snapshots).map_err(with_path(&snapshots))
            }
            Self::Memory(disk) if disk.is_real_node => Ok(Snapshots::Memory(disk.snapshot.clone())),
            Self::Memory(disk) => Ok(Snapshots::Simulated(disk.snapshot.clone())),
        }
    }

    /// The stored identity, to inspect the data of a node that is not running.
    pub(crate) fn stored_identity(&self) -> io::Result<Option<Identity>> {
        match self {
            Self::Directory { path, .. } => Identity::read(path),
            Self::Memory(disk) => Ok(disk.identity.locked().clone()),
        }
    }

    /// Loads the identity, or creates and stores a new one. This may delete the log.
    ///
    /// If the machine was restarted and the log was not synced, the end of the log may be lost,
    /// and votes with it. The node must not take part under its old id then. It deletes its data
    /// and starts with a new id.
    pub(crate) fn load_or_reset_identity(&self) -> io::Result<Identity> {
        let (path, durability) = match self {
            Self::Directory { path, durability } => (path, *durability),
            Self::Memory(disk) => {
                let mut identity = disk.identity.locked();
                return Ok(identity.get_or_insert_with(|| Identity::new(None)).clone());
            }
        };
        fs::create_dir_all(path)?;
        let boot = system::machine_boot();
        if durability == Durability::Os && boot.is_none() {
            tracing::warn!(
                "this system does not let the node detect a reboot; use raft.durability = \
                 \"fsync\""
            );
        }
        let machine = if durability == Durability::Os { boot.clone() } else { None };
        let Some(identity) = Identity::read(path)? else {
            if leftovers::is_recovery_half_done(path) {
                return Err(io::Error::other("flotilla recover was interrupted; run it again"));
            }
            if has_log(path)? {
                return Err(Identity::missing());
            }
            return self.store_new_identity(machine);
        };
        let data = identity.data_state(boot.as_deref());
        if data != DataState::MayBeTruncated && identity.machine == machine {
            return Ok(identity);
        }
        let log = path.join(LOG_DIRECTORY);
        let _lock = log::lock(&log).map_err(with_path(&log))?;
        if data == DataState::MayBeTruncated {
            tracing::warn!("deleting the unsynced log after a reboot; this node gets a new id");
            delete_data(path)?;
            return self.store_new_identity(machine);
        }
        // The last stop has synced the log, or `raft.durability` was changed since the last start.
        if machine.is_none() {
            sync(path)?;
        }
        let identity = Identity { machine, ..identity };
        self.store_identity(&identity)?;
        Ok(identity)
    }

    /// Syncs a closed log that was written with `os`, and notes that in the identity. The data then
    /// survives a reboot. The next start removes the note.
    pub(crate) fn mark_synced(&self) -> io::Result<()> {
        let Self::Directory { path, durability: Durability::Os } = self else { return Ok(()) };
        let Some(identity) = Identity::read(path)?.filter(|it| it.machine.is_some()) else {
            return Ok(());
        };
        let _lock = log::lock(&path.join(LOG_DIRECTORY))?;
        // Another process may have used the directory before this one got the lock.
        if Identity::read(path)?.as_ref() != Some(&identity) {
            return Ok(());
        }
        sync(path)?;
        Identity { machine: None, ..identity }.write(path)
    }

    /// Removes the note of [`mark_synced`](Self::mark_synced) that the previous process has made
    /// since `identity` was loaded. The caller has opened the log, and so holds its lock.
    pub(crate) fn mark_unsynced(&self, identity: &Identity) -> io::Result<()> {
        if identity.machine.is_some()
            && self.stored_identity()?.is_some_and(|stored| stored.machine.is_none())
        {
            self.store_identity(identity)?;
        }
        Ok(())
    }

    /// Adds the directory and the remedy to the reason of a failure, if the disk is full.
    pub(crate) fn explain(&self, reason: String) -> String {
        match self {
            Self::Directory { path, .. } if system::names_full_disk(&reason) => {
                let path = std::path::absolute(path).unwrap_or_else(|_| path.clone());
                format!("{reason}. The disk of {} is full; {FULL_DISK_REMEDY}", path.display())
            }
            _ => reason,
        }
    }

    fn store_new_identity(&self, machine: Option<String>) -> io::Result<Identity> {
        let identity = Identity::new(machine);
        self.store_identity(&identity)?;
        Ok(identity)
    }

    /// Stores the identity. It is durable once this returns.
    pub(crate) fn store_identity(&self, identity: &Identity) -> io::Result<()> {
        match self {
            Self::Directory { path, .. } => identity.write(path),
            Self::Memory(disk) => {
                *disk.identity.locked() = Some(identity.clone());
                Ok(())
            }
        }
    }
}

fn has_log(path: &Path) -> io::Result<bool> {
    let log = path.join(LOG_DIRECTORY);
    match fs::read_dir(&log) {
        Ok(entries) => Ok(entries.count() > 0),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(with_path(&log)(error)),
    }
}

/// Adds the path to an error of the operating system, which does not name it.
fn with_path(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// The files of the log, except its lock, and the snapshots.
fn files(path: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for directory in [LOG_DIRECTORY, SNAPSHOT_DIRECTORY] {
        match fs::read_dir(path.join(directory)) {
            Ok(entries) => {
                for entry in entries {
                    files.push(entry?.path());
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    files.retain(|file| !log::is_lock(file));
    Ok(files)
}

fn delete_data(path: &Path) -> io::Result<()> {
    files(path)?.into_iter().try_for_each(fs::remove_file)
}

/// Syncs all data that the operating system may not have written to the disk yet.
fn sync(path: &Path) -> io::Result<()> {
    for file in files(path)? {
        system::sync_file(&file)?;
        let directory = file.parent().expect("a listed file has a parent directory");
        system::sync_directory(directory)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn node_without_a_disk_works_on_snapshots_in_another_thread() {
        let snapshots = Storage::Memory(MemoryDisk::of_real_node()).open_snapshots().unwrap();
        let thread = || std::thread::current().id();
        assert_ne!(snapshots.run(thread).await.unwrap(), thread());
    }

    fn storage(path: &Path, durability: Durability) -> Storage {
        Storage::Directory { path: path.to_owned(), durability }
    }

    #[cfg(unix)]
    #[test]
    fn only_new_directories_are_closed_to_other_users() {
        use std::os::unix::fs::PermissionsExt as _;

        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("data");
        let storage = storage(&path, Durability::Os);
        let open = || drop((storage.open_log().unwrap(), storage.open_snapshots().unwrap()));
        let mode = |name| fs::metadata(path.join(name)).unwrap().permissions().mode() & 0o777;
        open();
        for name in [LOG_DIRECTORY, SNAPSHOT_DIRECTORY] {
            assert_eq!(mode(name), mode(".") & 0o770);
            fs::set_permissions(path.join(name), fs::Permissions::from_mode(0o755)).unwrap();
            open();
            assert_eq!(mode(name), 0o755);
        }
    }

    #[test]
    fn identity_is_kept() {
        let directory = tempfile::tempdir().unwrap();
        let storage = storage(directory.path(), Durability::Fsync);
        let identity = storage.load_or_reset_identity().unwrap();
        assert!(identity.node != 0 && identity.node < 1 << 48);
        assert_eq!(storage.load_or_reset_identity().unwrap(), identity);
        let changed = Identity { cluster: 7, ..identity };
        storage.store_identity(&changed).unwrap();
        assert_eq!(storage.load_or_reset_identity().unwrap(), changed);
    }

    #[test]
    fn machine_restart_makes_an_unsynced_node_a_new_one() {
        for durability in [Durability::Os, Durability::Fsync] {
            let directory = tempfile::tempdir().unwrap();
            let before = storage(directory.path(), Durability::Os);
            let identity = before.load_or_reset_identity().unwrap();
            assert_eq!(before.load_or_reset_identity().unwrap(), identity);
            drop(before.open_log().unwrap());
            let of_another_boot =
                Identity { machine: Some("another boot".to_owned()), ..identity.clone() };
            before.store_identity(&of_another_boot).unwrap();
            let after = storage(directory.path(), durability).load_or_reset_identity().unwrap();
            assert_ne!(after.node, identity.node);
            assert_eq!(files(directory.path()).unwrap(), Vec::<PathBuf>::new());
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn changed_durability_keeps_the_node_and_its_data() {
        let directory = tempfile::tempdir().unwrap();
        let of = |durability| storage(directory.path(), durability);
        let first = of(Durability::Fsync).load_or_reset_identity().unwrap();
        drop(of(Durability::Fsync).open_log().unwrap());
        let files_before = files(directory.path()).unwrap();
        for durability in [Durability::Os, Durability::Fsync, Durability::Os] {
            let identity = of(durability).load_or_reset_identity().unwrap();
            assert_eq!(identity.node, first.node);
            // `machine` is set while parts of the data may not be synced.
            assert_eq!(identity.machine.is_some(), durability == Durability::Os);
            assert_eq!(files(directory.path()).unwrap(), files_before);
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn data_counts_as_synced_only_while_no_process_has_the_log_open() {
        let directory = tempfile::tempdir().unwrap();
        let storage = storage(directory.path(), Durability::Os);
        let is_synced = || storage.stored_identity().unwrap().unwrap().machine.is_none();
        let identity = storage.load_or_reset_identity().unwrap();
        // The previous process ends its stop between two steps of this start.
        storage.mark_synced().unwrap();
        assert!(is_synced());
        let _log = storage.open_log_of(&identity).unwrap();
        storage.mark_unsynced(&identity).unwrap();
        assert!(!is_synced());
        assert_eq!(storage.mark_synced().unwrap_err().kind(), io::ErrorKind::WouldBlock);
        assert!(!is_synced());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn identity_of_a_running_node_is_not_changed() {
        let directory = tempfile::tempdir().unwrap();
        let running = storage(directory.path(), Durability::Os);
        let identity = running.load_or_reset_identity().unwrap();
        let log = running.open_log().unwrap();
        let error =
            storage(directory.path(), Durability::Fsync).load_or_reset_identity().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
        assert_eq!(running.stored_identity().unwrap(), Some(identity));
        drop(log);
    }

    #[test]
    fn lost_log_is_an_error_once_its_node_has_a_cluster() {
        for durability in [Durability::Fsync, Durability::Os] {
            let directory = tempfile::tempdir().unwrap();
            let storage = storage(directory.path(), durability);
            let identity = storage.load_or_reset_identity().unwrap();
            drop(storage.open_log_of(&identity).unwrap());
            let log = directory.path().join(LOG_DIRECTORY);
            fs::remove_dir_all(&log).unwrap();
            // A node without a cluster has promised nothing.
            drop(storage.open_log_of(&identity).unwrap());
            // A crash after the pledge and before the first vote leaves this data.
            let pledged = Identity { cluster: 7, ..identity };
            drop(storage.open_log_of(&pledged).unwrap());
            let joined = Identity { joined: true, ..pledged.clone() };
            let error = storage.open_log_of(&joined).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "no entry: {error}");
            fs::remove_dir_all(&log).unwrap();
            let error = storage.open_log_of(&pledged).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "no log: {error}");
        }
    }

    #[test]
    fn error_names_a_file_that_stands_where_a_directory_should() {
        for name in [LOG_DIRECTORY, SNAPSHOT_DIRECTORY] {
            let directory = tempfile::tempdir().unwrap();
            let file = directory.path().join(name);
            fs::write(&file, b"").unwrap();
            let storage = storage(directory.path(), Durability::Fsync);
            let opened = storage.load_or_reset_identity().and_then(|_| storage.open_snapshots());
            let error = opened.map(drop).unwrap_err().to_string();
            assert!(error.starts_with(&file.display().to_string()), "{error}");
        }
    }

    #[test]
    fn log_without_an_identity_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join(LOG_DIRECTORY)).unwrap();
        fs::write(directory.path().join(LOG_DIRECTORY).join("r-0.wal"), b"").unwrap();
        let error =
            storage(directory.path(), Durability::Fsync).load_or_reset_identity().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }
}
