//! A task runs on one node of a cluster. The simulation checks it with partitions and crashes.

use std::future::pending;

use flotilla::server::Io;

use crate::common::{Notes, note, noted, start_three};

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
