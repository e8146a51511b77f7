//! A task runs on one node of a cluster. The simulation checks it with partitions and crashes.

use std::future::pending;
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use flotilla::config::Config;
use flotilla::extractors::{Epoch, State};
use flotilla::server::Io;

use super::short_forms::capture_warnings;
use crate::common::{Notes, note, noted, start, start_three, start_with};

struct NoteOnDrop(Notes, u64);

impl Drop for NoteOnDrop {
    fn drop(&mut self) {
        note(&self.0, format!("end {}", self.1));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn task_starts_again_after_an_error_and_ends_before_it_moves() {
    let notes = Notes::default();
    let register = |io: &Io| {
        let notes = notes.clone();
        io.run_on_one_node("clock", move |_io, epoch| {
            let running = NoteOnDrop(notes.clone(), epoch);
            async move {
                note(&running.0, format!("start {epoch}"));
                let is_first = running.0.lock().unwrap().len() == 1;
                if is_first { Err("as the test wants".into()) } else { pending().await }
            }
        });
    };
    let [first, _second, _third] = start_three(register).await;
    noted(&notes, 3).await;
    first.node.drain().await.unwrap();
    let notes = noted(&notes, 5).await;
    let (steps, epochs): (Vec<_>, Vec<u64>) = notes
        .iter()
        .filter_map(|note| note.split_once(' '))
        .map(|(step, epoch)| (step, epoch.parse::<u64>().unwrap()))
        .unzip();
    assert_eq!(steps, ["start", "end", "start", "end", "start"]);
    assert!(epochs[..4] == [epochs[0]; 4] && epochs[4] > epochs[0], "{notes:?}");
}

#[tokio::test]
async fn drain_lets_a_periodic_run_finish_and_names_the_tasks_that_it_drops() {
    let (log, _guard) = capture_warnings();
    let notes = Notes::default();
    let short_drain = |config: &mut Config| config.drain_timeout = Duration::from_secs(6);
    let node = start_with("n1", Vec::new(), short_drain, |io| {
        io.set_state(notes.clone());
        let period = Duration::from_millis(1);
        io.run_periodically("payouts", period, async |State(notes): State<Notes>, _: Epoch| {
            note(&notes, "begin");
            while notes.lock().unwrap().len() < 3 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            Io::current().emit("paid", ()).await?;
            note(&notes, "end");
            anyhow::Ok(())
        });
        io.run_periodically("stuck", period, async |State(notes): State<Notes>| {
            note(&notes, "begin");
            pending::<()>().await;
        });
    })
    .await;
    noted(&notes, 2).await;
    let (drained, ()) = tokio::join!(biased; node.node.drain(), async {
        // The drain stops the tasks after a timer of zero length, which fires before this one.
        tokio::time::sleep(Duration::from_millis(5)).await;
        note(&notes, "drain");
    });
    drained.unwrap();
    assert_eq!(*notes.lock().unwrap(), ["begin", "begin", "drain", "end"]);
    let log = log.text();
    let dropped: Vec<_> = log.lines().filter(|line| line.contains("task was dropped")).collect();
    assert!(matches!(dropped[..], [line] if line.contains("stuck")), "{log}");
}

async fn wait_for_note(notes: &Notes, wanted: &str) {
    while !notes.lock().unwrap().iter().any(|text| text == wanted) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn long_lived_task_continues_while_a_drain_waits_for_a_periodic_run() {
    let notes = Notes::default();
    let node = start(|io| {
        io.set_state(notes.clone());
        let period = Duration::from_secs(3600);
        io.run_periodically("payouts", period, async |State(notes): State<Notes>| {
            note(&notes, "begin");
            wait_for_note(&notes, "consumed").await;
            note(&notes, "end");
        });
        io.run_on_one_node("queue", async |io: Io, _epoch| {
            let notes = io.state::<Notes>();
            wait_for_note(&notes, "drain").await;
            note(&notes, "consumed");
            Ok(())
        });
    })
    .await;
    noted(&notes, 1).await;
    let (drained, ()) = tokio::join!(biased; node.node.drain(), async {
        // The drain stops the tasks after a timer of zero length, which fires before this one.
        tokio::time::sleep(Duration::from_millis(5)).await;
        note(&notes, "drain");
    });
    drained.unwrap();
    assert_eq!(*notes.lock().unwrap(), ["begin", "drain", "consumed", "end"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_ends_while_a_task_blocks_its_thread() {
    let notes = Notes::default();
    let (release, released) = mpsc::sync_channel::<()>(1);
    let short_drain = |config: &mut Config| config.drain_timeout = Duration::from_millis(500);
    let node = start_with("n1", Vec::new(), short_drain, |io| {
        let notes = notes.clone();
        let released = Mutex::new(released);
        io.run_periodically("blocking", Duration::from_secs(3600), move || {
            note(&notes, "blocks");
            let patience = Duration::from_secs(60);
            _ = tokio::task::block_in_place(|| released.lock().unwrap().recv_timeout(patience));
            note(&notes, "continues");
            std::future::ready(())
        });
    })
    .await;
    noted(&notes, 1).await;
    assert!(node.node.drain().await.is_err(), "the drain reports the task that remains");
    assert_eq!(*notes.lock().unwrap(), ["blocks"]);
    release.send(()).unwrap();
}

#[tokio::test]
async fn task_that_is_registered_after_startup_is_reported() {
    let (log, _guard) = capture_warnings();
    let node = start(|_io| {}).await;
    node.io().run_on_one_node("export", async |_io, _epoch| Ok(()));
    let log = log.text();
    assert!(log.contains("registered after startup") && log.contains("export"), "{log}");
}
