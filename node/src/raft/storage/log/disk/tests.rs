//! Tests the log on disk across restarts, and with damaged files.

use std::fs;
use std::path::PathBuf;

use futures_util::FutureExt as _;
use openraft::EntryPayload;
use openraft::type_config::TypeConfigExt;
use openraft::vote::RaftLeaderId;

use super::*;
use crate::raft::base::types::EncodedProposal;
use crate::raft::storage::log::files::{LogFiles, LogWriter, MAGIC, path_of};
use crate::raft::storage::log::record;
use crate::raft::storage::log::record::{LogState, Record};

/// Small files and a small cache, so that a few entries fill several files and leave the memory.
const SMALL: LogLimits = LogLimits { file_bytes: 400, cache_bytes: 300, cache_entries: 100 };

fn id(index: u64) -> LogId {
    LogId::new_term_index(1, index)
}

fn entry(index: u64, len: usize) -> Entry {
    Entry { log_id: id(index), payload: EntryPayload::Normal(EncodedProposal(vec![7; len].into())) }
}

fn entries(range: std::ops::Range<u64>) -> Vec<Entry> {
    range.map(|index| entry(index, 100)).collect()
}

async fn append(log: &DiskLog, entries: impl IntoIterator<Item = Entry>) {
    let (sender, written) = TypeConfig::oneshot();
    log.append(entries, IOFlushed::signal(sender)).unwrap();
    written.await.unwrap().unwrap();
}

/// Simulates a disk that is full from now on.
fn fill(log: &DiskLog, durability: Durability) {
    let mut log = log.log.locked();
    let files = LogFiles::open(&log.directory, log.open_number(), durability).unwrap();
    log.writer = LogWriter::new(files.fill()).unwrap();
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(directory).unwrap().map(|file| file.unwrap().path());
    let mut files: Vec<_> =
        files.filter(|path| path.extension().is_some_and(|e| e == "wal")).collect();
    files.sort();
    files
}

fn reopen(directory: &Path, mark: Option<u64>) -> io::Result<DiskLog> {
    DiskLog::open_existing(directory, Durability::Os, OnDamage::Refuse { mark, term: 0 })
}

fn cut(path: &Path, bytes: u64) {
    let len = fs::metadata(path).unwrap().len();
    fs::OpenOptions::new().write(true).open(path).unwrap().set_len(len - bytes).unwrap();
}

#[tokio::test]
async fn log_and_vote_are_there_after_a_restart() {
    for durability in [Durability::Fsync, Durability::Os] {
        let directory = tempfile::tempdir().unwrap();
        let vote = Vote { leader_id: RaftLeaderId::new(1, 1 << 47), committed: true };
        let log = DiskLog::open(directory.path(), durability).unwrap();
        log.save_vote(vote).await.unwrap();
        append(&log, entries(0..10)).await;
        drop(log);
        let log = DiskLog::open(directory.path(), durability).unwrap();
        assert_eq!(log.vote(), Some(vote));
        assert_eq!(log.read(0, 100, usize::MAX).unwrap(), entries(0..10));
    }
}

#[tokio::test]
async fn entries_are_stored_once_the_disk_has_them() {
    for durability in [Durability::Fsync, Durability::Os] {
        let directory = tempfile::tempdir().unwrap();
        let log = DiskLog::open(directory.path(), durability).unwrap();
        append(&log, entries(0..3)).await;

        fill(&log, durability);
        let (sender, written) = TypeConfig::oneshot();
        let appended = log.append(entries(3..5), IOFlushed::signal(sender));
        // If another thread writes, the callback has the error.
        assert!(appended.is_err() || written.await.unwrap().is_err());
    }
}

#[tokio::test]
async fn log_keeps_what_was_written_before_a_failure() {
    let directory = tempfile::tempdir().unwrap();
    let log = DiskLog::open(directory.path(), Durability::Os).unwrap();
    append(&log, entries(0..3)).await;
    fill(&log, Durability::Os);
    for next in 3..6 {
        let (sender, _written) = TypeConfig::oneshot();
        log.append([entry(next, 100)], IOFlushed::signal(sender)).unwrap_err();
    }
    drop(log);
    let log = DiskLog::open(directory.path(), Durability::Os).unwrap();
    assert_eq!(log.read(0, 100, usize::MAX).unwrap(), entries(0..3));
}

#[tokio::test]
async fn log_can_be_opened_with_either_sync_setting() {
    let directory = tempfile::tempdir().unwrap();
    for (round, durability) in
        [Durability::Fsync, Durability::Os, Durability::Fsync].into_iter().enumerate()
    {
        let log = DiskLog::open(directory.path(), durability).unwrap();
        append(&log, entries(round as u64 * 5..round as u64 * 5 + 5)).await;
    }
    let log = DiskLog::open(directory.path(), Durability::Os).unwrap();
    assert_eq!(log.read(0, 100, usize::MAX).unwrap(), entries(0..15));
}

#[tokio::test]
async fn reading_stops_at_the_bytes_that_are_asked_for() {
    let directory = tempfile::tempdir().unwrap();
    let log = DiskLog::open(directory.path(), Durability::Os).unwrap();
    append(&log, entries(0..10)).await;
    assert_eq!(log.read(0, 10, 250).unwrap().len(), 3);
    assert_eq!(log.read(0, 10, 1).unwrap().len(), 1, "never none");
}

#[tokio::test]
async fn leader_of_the_same_term_replaces_a_vote_for_another() {
    let directory = tempfile::tempdir().unwrap();
    let log = DiskLog::open(directory.path(), Durability::Os).unwrap();
    let vote = |node, committed| Vote { leader_id: RaftLeaderId::new(1, node), committed };
    log.save_vote(vote(9, false)).await.unwrap();
    log.save_vote(vote(2, true)).await.unwrap();
    assert_eq!(log.vote(), Some(vote(2, true)));
}

#[tokio::test]
async fn entries_of_closed_files_are_read_back_from_disk() {
    for durability in [Durability::Fsync, Durability::Os] {
        let directory = tempfile::tempdir().unwrap();
        let log = DiskLog::open_with(directory.path(), durability, SMALL).unwrap();
        for index in 0..20 {
            append(&log, [entry(index, 100)]).await;
        }
        assert!(files(directory.path()).len() > 4);
        assert!(log.log.locked().cached < 10, "most entries have left the memory");
        assert_eq!(log.read(0, 100, usize::MAX).unwrap(), entries(0..20));
        drop(log);
        let log = DiskLog::open_with(directory.path(), durability, SMALL).unwrap();
        assert!(log.log.locked().cached < 10, "and were not all kept when they were read at start");
        assert_eq!(log.read(3, 17, usize::MAX).unwrap(), entries(3..17));
    }
}

#[tokio::test]
async fn purge_deletes_the_files_of_its_entries() {
    for durability in [Durability::Fsync, Durability::Os] {
        let directory = tempfile::tempdir().unwrap();
        let vote = Vote { leader_id: RaftLeaderId::new(1, 7), committed: true };
        let log = DiskLog::open_with(directory.path(), durability, SMALL).unwrap();
        log.save_vote(vote).await.unwrap();
        append(&log, entries(0..20)).await;
        let before = files(directory.path()).len();
        log.purge(id(14)).unwrap();
        log.save_committed(Some(id(18)));
        append(&log, entries(20..21)).await;
        assert_eq!(log.read(0, 100, usize::MAX).unwrap(), entries(15..21));
        drop(log);
        assert!(files(directory.path()).len() < before);
        let log = DiskLog::open_with(directory.path(), durability, SMALL).unwrap();
        assert_eq!(log.purged_and_last(), (Some(id(14)), Some(id(20))));
        assert_eq!((log.vote(), log.committed()), (Some(vote), Some(id(18))));
        assert_eq!(log.read(0, 100, usize::MAX).unwrap(), entries(15..21));
    }
}

#[tokio::test]
async fn log_goes_on_after_a_purge_beyond_its_end() {
    let directory = tempfile::tempdir().unwrap();
    let log = DiskLog::open_with(directory.path(), Durability::Os, SMALL).unwrap();
    append(&log, entries(0..3)).await;
    log.purge(id(50)).unwrap();
    append(&log, entries(51..53)).await;
    drop(log);
    let log = DiskLog::open_with(directory.path(), Durability::Os, SMALL).unwrap();
    assert_eq!(log.purged_and_last(), (Some(id(50)), Some(id(52))));
    assert_eq!(log.read(0, 100, usize::MAX).unwrap(), entries(51..53));
}

#[tokio::test]
async fn truncated_entries_are_gone_for_good() {
    let directory = tempfile::tempdir().unwrap();
    let log = DiskLog::open_with(directory.path(), Durability::Os, SMALL).unwrap();
    append(&log, entries(0..10)).await;
    log.truncate_after(Some(id(4))).unwrap();
    let other = |index| Entry {
        log_id: LogId::new_term_index(2, index),
        payload: EntryPayload::Normal(EncodedProposal(vec![9; 50].into())),
    };
    append(&log, (5..8).map(other)).await;
    drop(log);
    let log = DiskLog::open_with(directory.path(), Durability::Os, SMALL).unwrap();
    let expected: Vec<_> = entries(0..5).into_iter().chain((5..8).map(other)).collect();
    assert_eq!(log.read(0, 100, usize::MAX).unwrap(), expected);
    log.truncate_after(None).unwrap();
    assert_eq!(log.purged_and_last(), (None, None));
}

#[tokio::test]
async fn second_process_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let _log = DiskLog::open(directory.path(), Durability::Fsync).unwrap();
    let error = DiskLog::open(directory.path(), Durability::Fsync).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
}

#[tokio::test]
async fn flipped_bit_is_found() {
    let directory = tempfile::tempdir().unwrap();
    let log = DiskLog::open(directory.path(), Durability::Fsync).unwrap();
    append(&log, entries(0..10)).await;
    drop(log);
    let path = files(directory.path()).remove(0);
    let bytes = fs::read(&path).unwrap();
    for at in [0, MAGIC.len() + 2, bytes.len() / 2, bytes.len() - 1] {
        let mut flipped = bytes.clone();
        flipped[at] ^= 1;
        fs::write(&path, flipped).unwrap();
        let error = DiskLog::open(directory.path(), Durability::Fsync).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData, "byte {at}: {error}");
    }
}

#[tokio::test]
async fn file_of_a_later_version_is_reported_as_unsupported() {
    let directory = tempfile::tempdir().unwrap();
    let log = DiskLog::open(directory.path(), Durability::Os).unwrap();
    append(&log, entries(0..2)).await;
    drop(log);
    let path = files(directory.path()).remove(0);
    let mut bytes = fs::read(&path).unwrap();
    bytes[7] = b'2';
    fs::write(&path, &bytes).unwrap();
    let error = DiskLog::open(directory.path(), Durability::Os).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::Unsupported);
    assert!(error.to_string().contains("flotlog2"), "{error}");
    assert_eq!(fs::read(&path).unwrap(), bytes, "it is left as it was");
}

#[tokio::test]
async fn missing_file_is_found() {
    for missing in [0, 1] {
        let directory = tempfile::tempdir().unwrap();
        let log = DiskLog::open_with(directory.path(), Durability::Os, SMALL).unwrap();
        append(&log, entries(0..10)).await;
        drop(log);
        fs::remove_file(&files(directory.path())[missing]).unwrap();
        let error = DiskLog::open_with(directory.path(), Durability::Os, SMALL).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData, "file {missing}: {error}");
    }
}

#[tokio::test]
async fn record_cut_off_at_the_end_is_dropped() {
    let directory = tempfile::tempdir().unwrap();
    let log = DiskLog::open(directory.path(), Durability::Fsync).unwrap();
    append(&log, entries(0..10)).await;
    drop(log);
    cut(&files(directory.path())[0], 37);
    let log = DiskLog::open(directory.path(), Durability::Fsync).unwrap();
    assert_eq!(log.read(0, 100, usize::MAX).unwrap(), entries(0..9));
    append(&log, entries(9..12)).await;
    drop(log);
    let log = DiskLog::open(directory.path(), Durability::Fsync).unwrap();
    assert_eq!(log.read(0, 100, usize::MAX).unwrap(), entries(0..12), "what follows is whole");
}

#[tokio::test]
async fn unwritten_sectors_end_the_log_unless_they_were_synced() {
    let directory = tempfile::tempdir().unwrap();
    let (directory, path) = (directory.path(), path_of(directory.path(), 0));
    let log = DiskLog::open(directory, Durability::Os).unwrap();
    append(&log, entries(0..10)).await;
    let synced = log.log.locked().open_bytes as usize;
    append(&log, entries(10..50)).await;
    drop(log);
    let whole = fs::read(&path).unwrap();
    for sector in (synced / 512 * 512..whole.len()).step_by(512) {
        for end in [whole.len(), whole.len().min(sector + 512)] {
            let mut torn = whole.clone();
            torn[sector.max(synced)..end].fill(0);
            // Zeros from the first byte of a record make a short log, which `check_log_mark` finds.
            if !sector.saturating_sub(synced).is_multiple_of((whole.len() - synced) / 40) {
                fs::write(&path, &torn).unwrap();
                assert_eq!(
                    reopen(directory, Some(49)).unwrap_err().kind(),
                    io::ErrorKind::InvalidData
                );
                assert_eq!(fs::read(&path).unwrap(), torn, "it is left as it was");
                assert_eq!(reopen(directory, None).is_ok(), end == whole.len(), "without a mark");
            }
            fs::write(&path, &torn).unwrap();
            let log = reopen(directory, Some(9)).unwrap();
            let next = log.purged_and_last().1.unwrap().index + 1;
            assert!((10..50).contains(&next), "{next} entries before byte {sector}");
            append(&log, entries(next..50)).await;
            drop(log);
            assert_eq!(fs::read(&path).unwrap(), whole);
        }
    }
}

fn open_with_zeros(directory: &Path, limits: LogLimits) -> DiskLog {
    let log = DiskLog::open_with(directory, Durability::Fsync, limits).unwrap();
    log.sync_waiter().allow_zeros().unwrap();
    log
}

#[tokio::test]
async fn small_writes_go_into_zeros_and_large_ones_add_none() {
    let directory = tempfile::tempdir().unwrap();
    let len = || fs::metadata(path_of(directory.path(), 0)).unwrap().len();
    let log = open_with_zeros(directory.path(), LIMITS);
    append(&log, entries(0..1)).await;
    let prepared = len();
    append(&log, entries(1..50)).await;
    assert_eq!(len(), prepared);
    append(&log, [entry(50, 1 << 20)]).await;
    assert_eq!(len(), log.log.locked().open_bytes);
    append(&log, entries(51..52)).await;
    let records = log.log.locked().open_bytes;
    assert!(len() > records);
    drop(log);
    assert_eq!(len(), records);
}

#[tokio::test]
async fn closed_files_are_the_same_with_zeros_as_without() {
    let [with, without] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let plain = DiskLog::open_with(without.path(), Durability::Fsync, SMALL).unwrap();
    for log in [open_with_zeros(with.path(), SMALL), plain] {
        for index in 0..20 {
            append(&log, [entry(index, 100)]).await;
        }
        log.purge(id(5)).unwrap();
    }
    let contents = |directory| {
        files(directory).into_iter().map(|file| fs::read(file).unwrap()).collect::<Vec<_>>()
    };
    assert_eq!(contents(with.path()), contents(without.path()));
}

#[tokio::test]
async fn power_cut_may_lose_any_sectors_of_a_write_into_zeros() {
    let directory = tempfile::tempdir().unwrap();
    let (directory, path) = (directory.path(), path_of(directory.path(), 0));
    let log = open_with_zeros(directory, LIMITS);
    append(&log, entries(0..10)).await;
    let before = fs::read(&path).unwrap();
    append(&log, entries(10..26)).await;
    let after = fs::read(&path).unwrap();
    drop(log);
    let whole = fs::read(&path).unwrap();
    let sectors = (0..whole.len()).step_by(512).map(|at| at..at + 512);
    let written: Vec<_> = sectors.filter(|it| before[it.clone()] != after[it.clone()]).collect();
    assert!(written.len() >= 5);
    for lost in 0..1u32 << written.len() {
        let mut torn = after.clone();
        for (_, sector) in written.iter().enumerate().filter(|(nth, _)| lost & (1 << nth) != 0) {
            torn[sector.clone()].copy_from_slice(&before[sector.clone()]);
        }
        // After a sync, the same loss is damage. `check_log_mark` finds a log that is only short.
        fs::write(&path, &torn).unwrap();
        let last = reopen(directory, Some(25)).ok().and_then(|log| log.purged_and_last().1);
        assert_eq!(last == Some(id(25)), lost == 0, "sectors {lost:b}");

        fs::write(&path, &torn).unwrap();
        let log = reopen(directory, Some(9)).unwrap();
        let next = log.purged_and_last().1.unwrap().index + 1;
        assert!(next >= 10, "sectors {lost:b}");
        append(&log, entries(next..26)).await;
        drop(log);
        assert_eq!(fs::read(&path).unwrap(), whole);
    }
}

#[tokio::test]
async fn flipped_bit_before_the_zeros_is_found() {
    let directory = tempfile::tempdir().unwrap();
    let path = path_of(directory.path(), 0);
    let log = open_with_zeros(directory.path(), LIMITS);
    append(&log, entries(0..10)).await;
    let end = log.log.locked().open_bytes as usize;
    let bytes = fs::read(&path).unwrap();
    drop(log);
    for at in end - 130..end {
        let mut flipped = bytes.clone();
        flipped[at] ^= 1;
        fs::write(&path, flipped).unwrap();
        let error = reopen(directory.path(), Some(0)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData, "byte {at}: {error}");
    }
}

#[tokio::test]
async fn new_file_whose_first_sector_was_not_written_gets_a_new_head() {
    let directory = tempfile::tempdir().unwrap();
    append(&DiskLog::open(directory.path(), Durability::Os).unwrap(), entries(0..3)).await;
    fs::write(path_of(directory.path(), 1), [[0; 512], [7; 512]].concat()).unwrap();
    append(&reopen(directory.path(), Some(2)).unwrap(), entries(3..5)).await;
    let log = reopen(directory.path(), Some(4)).unwrap();
    assert_eq!(log.read(0, 100, usize::MAX).unwrap(), entries(0..5));
}

#[tokio::test]
async fn record_cut_off_in_the_middle_is_found() {
    let directory = tempfile::tempdir().unwrap();
    let log = DiskLog::open_with(directory.path(), Durability::Os, SMALL).unwrap();
    append(&log, entries(0..10)).await;
    drop(log);
    cut(&files(directory.path())[0], 37);
    let error = DiskLog::open_with(directory.path(), Durability::Os, SMALL).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{error}");
}

#[tokio::test]
async fn last_file_with_an_incomplete_head_is_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let log = DiskLog::open_with(directory.path(), Durability::Os, SMALL).unwrap();
    append(&log, entries(0..10)).await;
    drop(log);
    let next = files(directory.path()).len() as u64;
    for left in [0, 5, MAGIC.len() as u64, MAGIC.len() as u64 + 9] {
        let path = path_of(directory.path(), next);
        let mut head = MAGIC.to_vec();
        record::put(&Record::State(LogState::default()), &mut head);
        fs::write(&path, &head[..left as usize]).unwrap();
        let log = DiskLog::open_with(directory.path(), Durability::Os, SMALL).unwrap();
        assert_eq!(log.read(0, 100, usize::MAX).unwrap(), entries(0..10), "{left} bytes");
    }
}

#[tokio::test]
async fn lost_log_is_an_error_and_stays_as_it_was_found() {
    let directory = tempfile::tempdir().unwrap();
    let path = path_of(directory.path(), 0);
    let found = |what: &str| {
        let error = reopen(directory.path(), None).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{what}: {error}");
    };
    found("an empty directory");
    drop(DiskLog::open(directory.path(), Durability::Fsync).unwrap());
    let head = fs::read(&path).unwrap();
    for left in 0..head.len() {
        fs::write(&path, &head[..left]).unwrap();
        found("a file without its head");
        assert_eq!(fs::read(&path).unwrap().len(), left);
    }
    fs::write(&path, &head).unwrap();
    assert_eq!(reopen(directory.path(), None).unwrap().purged_and_last().1, None);
    fs::remove_dir_all(directory.path()).unwrap();
    found("no directory");
}

#[tokio::test]
async fn wait_synced_returns_when_all_writes_are_stored() {
    for durability in [Durability::Fsync, Durability::Os] {
        let directory = tempfile::tempdir().unwrap();
        let log = DiskLog::open(directory.path(), durability).unwrap();
        let sync_waiter = log.sync_waiter();
        let (sender, written) = TypeConfig::oneshot();
        log.append(entries(0..10), IOFlushed::signal(sender)).unwrap();
        sync_waiter.wait_synced().await.unwrap();
        let stored = tokio::time::timeout(Duration::ZERO, written).await;
        stored.expect("it was told before").unwrap().unwrap();
        let released = log.released();
        drop(log);
        assert!(released.is_cancelled(), "it does not keep the log open");
        assert!(sync_waiter.wait_synced().await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn committed_entries_are_confirmed_only_after_their_delayed_sync() {
    for cause in ["timer", "uncommitted entry", "large entry", "vote", "waiter", "close"] {
        let directory = tempfile::tempdir().unwrap();
        let log = DiskLog::open(directory.path(), Durability::Fsync).unwrap();
        append(&log, entries(0..1)).await;
        let file_len = || fs::metadata(path_of(directory.path(), 0)).unwrap().len();
        let len_before = file_len();
        log.sync_delay().allow_up_to(Some(id(if cause == "large entry" { 3 } else { 2 })));
        let mut confirmations = [1, 2].map(|index| {
            let (signal, written) = TypeConfig::oneshot();
            log.append([entry(index, 100)], IOFlushed::signal(signal)).unwrap();
            written
        });
        for confirmed in &mut confirmations {
            assert!(confirmed.now_or_never().is_none(), "{cause}");
        }
        assert_eq!(file_len(), len_before, "{cause}");
        assert_eq!(log.read(1, 3, usize::MAX).unwrap().len(), 2, "{cause}");
        match cause {
            "timer" => tokio::time::sleep(Duration::from_secs(1)).await,
            "uncommitted entry" => log.append([entry(3, 100)], IOFlushed::noop()).unwrap(),
            "large entry" => log.append([entry(3, 1 << 20)], IOFlushed::noop()).unwrap(),
            "vote" => log.log.locked().save_vote(Vote::new(2, 1), WriteWaiter::Nobody).unwrap(),
            "waiter" => log.log.locked().notify_when_synced(WriteWaiter::Nobody).unwrap(),
            _ => {}
        }
        let is_delayed = !log.log.locked().delayed.is_empty();
        assert_eq!(is_delayed, cause == "close", "{cause}");
        drop(log);
        for confirmed in confirmations {
            confirmed.await.unwrap().unwrap();
        }
        let log = DiskLog::open(directory.path(), Durability::Fsync).unwrap();
        assert_eq!(log.read(1, 3, usize::MAX).unwrap().len(), 2, "{cause}");
    }
}
