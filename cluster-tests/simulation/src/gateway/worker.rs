//! Simulates the link of a worker: dials, moves to other nodes, and hands its clients over.

use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use flotilla::internals::random;
use futures_util::future::{Fuse, LocalBoxFuture};
use futures_util::{FutureExt as _, SinkExt as _, StreamExt as _};
use serde_json::{Value, json};
use tokio::time::{Instant, interval, sleep, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::{Error, Message};
use turmoil::net::TcpStream;

use super::application::Application;
use super::kept_calls::KeptCalls;
use super::late_calls::LateCalls;
use super::{ClientKind, MACHINES, Setup, WORKER_PORT, WORKERS};
use crate::machine::name;

type Stream = WebSocketStream<TcpStream>;

/// A new stream, with the frames of its first message.
struct Dialed {
    machine: usize,
    stream: Stream,
    frames: Vec<Value>,
}

/// Longer than most users need to reconnect, and shorter than a worker's lease.
const STALL: Duration = Duration::from_millis(1600);

const DIAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Slow middleware finishes at the next tick.
const TICK: Duration = Duration::from_millis(60);

/// Some replies closely follow the calls of a tick, and others find no pending call.
const REPLY_INTERVAL: Duration = Duration::from_millis(47);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum LinkPhase {
    Serving,
    Draining,
    Drained,
    Releasing,
    Released,
}

/// Dials one machine after the other, whenever a link ends.
pub(super) async fn run(setup: Arc<Setup>, worker: usize, mut machine: usize) -> turmoil::Result {
    let mut hello = json!({
        "version": 1, "name": WORKERS[worker], "allow_request": true, "reconnects": !setup.is_seamless,
    });
    let preferred = setup.workers_return.then_some(machine);
    let mut lost_link = Value::Null;
    let mut links = 0;
    let mut calls = KeptCalls::new();
    let mut late_calls = LateCalls::default();
    loop {
        hello["calls"] = calls.begin_link();
        if let Some(Dialed { stream, frames, .. }) =
            dial(machine, preferred, with(&hello, "replaces", &lost_link)).await
        {
            let name = format!("{}.{links}", WORKERS[worker]);
            links += 1;
            setup.user_list().machines[worker] = machine;
            let mut link = Link {
                setup: &setup,
                worker,
                hello: &hello,
                preferred,
                application: Application::new(&setup, worker, name.clone()),
                calls: &mut calls,
                late_calls: &mut late_calls,
                has_immediate_effects: false,
                phase: LinkPhase::Serving,
                id: Value::Null,
                incarnation: Value::Null,
                death_check: Fuse::terminated(),
                lease_end: None,
                stream,
                search: Fuse::terminated(),
                next_stream: None,
            };
            lost_link = match link.serve(frames).await {
                Ok(()) => Value::Null,
                Err(error) => {
                    setup.journal.violate_if_calm(format!("{name} lost its link: {error}"));
                    link.id
                }
            };
            late_calls.end_link();
            setup.journal.end_link(&name);
            setup.journal.end_service(worker);
            setup.user_list().remove_worker(worker);
        }
        // At the start, the worker waits for its own machine.
        if links > 0 {
            machine = (machine + 1) % MACHINES;
        }
        sleep(Duration::from_millis(100)).await;
    }
}

fn with(hello: &Value, key: &str, value: &Value) -> Value {
    let mut hello = hello.clone();
    if !value.is_null() {
        hello[key] = value.clone();
    }
    hello
}

async fn dial(machine: usize, preferred: Option<usize>, hello: Value) -> Option<Dialed> {
    let hello = with(&hello, "preferred", &preferred.map(|it| it == machine).into());
    let open = async {
        let stream = TcpStream::connect((name(machine), WORKER_PORT)).await.ok()?;
        tokio_tungstenite::client_async("ws://node/v1/workers", stream).await.ok()
    };
    let (mut stream, _) = timeout(DIAL_TIMEOUT, open).await.ok()??;
    stream.send(hello.to_string().into()).await.ok()?;
    let frames = read(&mut stream).await.ok()?;
    Some(Dialed { machine, stream, frames })
}

/// Asks the machines for about a second whether this incarnation has ended.
async fn is_dead(incarnation: Value) -> bool {
    let token = incarnation.as_str().unwrap_or_default();
    let url = format!("ws://node/v1/workers?flotilla-incarnation={token}");
    for machine in (0..MACHINES).cycle().take(4 * MACHINES) {
        let ask = async {
            let stream = TcpStream::connect((name(machine), WORKER_PORT)).await.ok()?;
            tokio_tungstenite::client_async(&url, stream).await.err()
        };
        if matches!(ask.await, Some(Error::Http(response)) if response.status() == 410) {
            return true;
        }
        sleep(TICK).await;
    }
    false
}

/// Looks for a node that takes the ticket in `hello`. Some attempts fail.
async fn search(preferred: Option<usize>, hello: Value) -> Option<Dialed> {
    for machine in (0..MACHINES).filter(|_| !random::number().is_multiple_of(3)) {
        if let Some(dialed) = dial(machine, preferred, hello.clone()).await {
            return Some(dialed);
        }
    }
    None
}

async fn read(stream: &mut Stream) -> turmoil::Result<Vec<Value>> {
    loop {
        if let Message::Text(text) = stream.next().await.ok_or("the node has closed")?? {
            return Ok(serde_json::from_str::<Vec<Value>>(&text)?.split_off(1));
        }
    }
}

/// Reads to the end, because a stream that is dropped with unread bytes is reset.
async fn close(stream: &mut Stream) {
    if stream.close(None).await.is_ok() {
        let _ = timeout(DIAL_TIMEOUT, async { while read(stream).await.is_ok() {} }).await;
    }
}

struct Link<'a> {
    setup: &'a Setup,
    worker: usize,
    hello: &'a Value,
    preferred: Option<usize>,
    application: Application<'a>,
    calls: &'a mut KeptCalls,
    late_calls: &'a mut LateCalls,
    /// Whether the unsent frames answer a message of the node.
    has_immediate_effects: bool,
    phase: LinkPhase,
    /// `link` of the last `welcome`.
    id: Value,
    incarnation: Value,
    death_check: Fuse<LocalBoxFuture<'static, bool>>,
    lease_end: Option<Instant>,
    stream: Stream,
    search: Fuse<LocalBoxFuture<'static, Option<Dialed>>>,
    /// During a move, the worker writes here, and still reads `stream`. The number is its machine.
    next_stream: Option<(usize, Stream)>,
}

impl Link<'_> {
    /// Returns `Ok` after a handover.
    async fn serve(&mut self, first_frames: Vec<Value>) -> turmoil::Result {
        self.calls.settle(first_frames[0][1]["settled"].as_u64().ok_or("no welcome")?);
        self.send(self.calls.repeat()).await?;
        self.handle_message(&first_frames).await?;
        let mut ticks = interval(TICK);
        let mut replies = interval(REPLY_INTERVAL);
        while self.phase != LinkPhase::Released {
            self.flush().await?;
            let may_stop = self.may_stop();
            tokio::select! {
                biased;
                frames = read(&mut self.stream) => self.handle_message(&frames?).await?,
                true = &mut self.death_check => {
                    let late = self.setup.user_list().end_all(self.worker);
                    late.into_iter().for_each(|it| self.setup.journal.violate(it));
                    return Err("its node is dead".into());
                }
                found = &mut self.search => self.answer_move(found).await?,
                () = self.setup.deployments[self.worker].notified(), if may_stop => self.drain(),
                () = self.setup.stalls[self.worker].notified() => sleep(STALL).await,
                () = self.setup.broken_links[self.worker].notified() => {
                    self.send_last_replies().await?;
                    return Err("its link has broken".into());
                }
                _ = ticks.tick() => self.handle_tick()?,
                _ = replies.tick(), if self.phase == LinkPhase::Serving => {
                    self.late_calls.send_replies(&mut self.application, &self.setup.journal, 4);
                }
            }
        }
        close(&mut self.stream).await;
        Ok(())
    }

    /// Lets the node deliver replies that no committed call follows, so that they are resent.
    async fn send_last_replies(&mut self) -> turmoil::Result {
        if self.setup.clients != ClientKind::TalkersAndVisitors {
            return Ok(());
        }
        sleep(TICK).await;
        self.late_calls.send_replies(&mut self.application, &self.setup.journal, 1);
        self.flush().await?;
        sleep(TICK).await;
        Ok(())
    }

    fn may_stop(&self) -> bool {
        self.phase == LinkPhase::Serving && self.next_stream.is_none()
    }

    fn may_move(&self) -> bool {
        self.setup.workers_move && !self.setup.postpones_move.load(Ordering::Relaxed)
    }

    async fn handle_message(&mut self, frames: &[Value]) -> turmoil::Result {
        for frame in frames {
            self.has_immediate_effects = true;
            let kind = frame[0].as_str().ok_or("a frame has no kind")?;
            self.setup.journal.count_received(kind);
            match (kind, self.phase) {
                ("welcome", _) => {
                    self.id = frame[1]["link"].clone();
                    self.incarnation = frame[1]["incarnation"].clone();
                    self.setup.journal.begin_service(self.worker);
                }
                ("settled", _) => self.calls.settle(frame[1].as_u64().ok_or("no number")?),
                ("fenced", _) => {
                    self.death_check = is_dead(self.incarnation.clone()).boxed_local().fuse();
                }
                ("lease", _) => {
                    let lease = frame[1].as_u64().map(Duration::from_millis);
                    self.lease_end = lease.map(|lease| Instant::now() + lease);
                }
                ("move", _) if self.may_stop() && !self.may_move() => {
                    self.answer_move(None).await?
                }
                ("move", _) if self.may_stop() => {
                    self.search = search(self.preferred, with(self.hello, "ticket", &frame[1]))
                        .boxed_local()
                        .fuse();
                }
                ("moved", _) => {
                    close(&mut self.stream).await;
                    let (machine, stream) = self.next_stream.take().ok_or("moved unasked")?;
                    self.setup.user_list().machines[self.worker] = machine;
                    self.stream = stream;
                }
                ("stopping", _) if self.may_stop() => self.drain(),
                ("drained", LinkPhase::Draining) => self.phase = LinkPhase::Drained,
                ("released", LinkPhase::Releasing) => self.phase = LinkPhase::Released,
                ("drained" | "released", phase)
                | ("event" | "connect", phase @ (LinkPhase::Drained | LinkPhase::Releasing)) => {
                    self.setup.journal.violate(format!("a worker got {frame} when {phase:?}"));
                }
                _ => self.application.handle(kind, frame),
            }
        }
        self.application.unsent.push(json!(["done", frames.len()]));
        Ok(())
    }

    fn handle_tick(&mut self) -> turmoil::Result {
        if self.phase < LinkPhase::Releasing
            && self.lease_end.is_some_and(|end| end < Instant::now())
        {
            return Err("the lease has ended".into());
        }
        self.application.finish_middleware();
        if self.phase == LinkPhase::Serving {
            self.application.run_job();
            self.late_calls.handle_tick(&mut self.application, &self.setup.journal);
        }
        if self.phase == LinkPhase::Drained {
            self.phase = LinkPhase::Releasing;
            self.application.unsent.push(json!(["release"]));
            self.setup.journal.end_service(self.worker);
            self.setup.user_list().remove_worker(self.worker);
        }
        self.setup.journal.note_leftovers(WORKERS[self.worker], || self.application.leftovers());
        Ok(())
    }

    fn drain(&mut self) {
        self.phase = LinkPhase::Draining;
        self.search = Fuse::terminated();
        if !self.setup.is_seamless {
            self.application.close_all();
        }
        self.application.unsent.push(json!(["drain"]));
    }

    async fn answer_move(&mut self, found: Option<Dialed>) -> turmoil::Result {
        let arrival = found.as_ref().map(|dialed| &dialed.frames[0][1]["arrival"]);
        self.application.unsent.push(json!(["moved", arrival]));
        self.flush().await?;
        if let Some(Dialed { machine, stream, frames }) = found {
            self.id = frames[0][1]["link"].clone();
            self.incarnation = frames[0][1]["incarnation"].clone();
            self.death_check = Fuse::terminated();
            self.next_stream = Some((machine, stream));
            self.setup.journal.note_move();
        }
        Ok(())
    }

    async fn flush(&mut self) -> turmoil::Result {
        let frames = take(&mut self.application.unsent);
        let runs_again = take(&mut self.has_immediate_effects) && self.setup.is_seamless;
        self.setup.journal.count_sent(&frames);
        let mut elements = Vec::new();
        for frame in frames {
            self.setup.room_jobs.note_written(&frame);
            elements
                .extend(self.calls.keep(&frame, &self.application, runs_again).map(Value::from));
            elements.push(frame);
        }
        self.send(elements).await
    }

    async fn send(&mut self, elements: Vec<Value>) -> turmoil::Result {
        if elements.is_empty() {
            return Ok(());
        }
        let message: Value = [json!(0)].into_iter().chain(elements).collect();
        let stream = self.next_stream.as_mut().map_or(&mut self.stream, |(_, stream)| stream);
        Ok(stream.send(message.to_string().into()).await?)
    }
}
