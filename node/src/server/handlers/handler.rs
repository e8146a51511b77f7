//! The trait of handlers, and how the node runs them.

use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::Poll;

use futures_util::FutureExt as _;
use tracing::{debug, error, warn};

use super::ack::ErrorAck;
use super::extract::FromContext;
use super::failure_ack::INTERNAL_ERROR;
use super::handler_result::{HandlerResult, UnitByDefault};
use crate::adapter::{Activity, Cluster, EventProblem, Phase};
use crate::metrics;
use crate::metrics::events::CONNECT_EVENT;
use crate::protocol::socketio::{Payload, argument_number, explain_arguments};
use crate::server::base::event_values::ExtractError;
use crate::server::base::handler_calls::HandlerCalls;
use crate::server::objects::handler_call::{BoxHandler, Context, HandlerFuture, Occasion};
use crate::server::objects::socket_object::{Reporter, Socket};
use crate::state::SocketId;
use crate::util::limits::{WarningLimit, shorten};

/// A handler: an async function with up to six arguments that implement [`FromContext`]. It
/// returns a [`HandlerResult`].
///
/// If you add or remove a handler while an event is handled, the change applies from the next event
/// on. A panic ends only its handler. When the node stops, it drops the handlers that still run.
/// With the setting `drain_handlers`, it first waits for them.
///
/// An event that arrives while the node closes its connection for a planned operation, such as a
/// drain, gets no ack. If it came by WebSocket, its handler still runs.
///
/// ```
/// # use flotilla::prelude::*;
/// # async fn example(namespace: NamespaceHandle) -> anyhow::Result<()> {
/// async fn greet(socket: Socket, Data(name): Data<String>) {
///     socket.emit("hello", name);
/// }
///
/// namespace.on("greet", greet).on("ping", async |ack: Ack| ack.send("pong"));
/// # Ok(())
/// # }
/// ```
#[diagnostic::on_unimplemented(
    message = "a handler has to be an `async` function with up to six arguments",
    label = "this cannot handle an event",
    note = "write `async` before a closure: `async |socket: Socket| …`",
    note = "a handler runs many times: clone what it consumes, and keep what it changes in a `Mutex`",
    note = "instead of capturing a shared value, take it as `flotilla::extractors::State`"
)]
pub trait Handler<Args>: Send + Sync + 'static {
    fn call(&self, context: &Context<'_>) -> Result<HandlerFuture, ExtractError>;
}

/// There is only this implementation. So the compiler reports the argument or the result that does
/// not fit, instead of rejecting the whole function.
impl<F, Args> Handler<Args> for F
where
    F: HandlerFn<Args> + Send + Sync + 'static,
    F::Returned: Future<Output: HandlerResult> + UnitByDefault + Send + 'static,
    Args: HandlerArgs,
{
    fn call(&self, context: &Context<'_>) -> Result<HandlerFuture, ExtractError> {
        <<F::Returned as Future>::Output as HandlerResult>::start(context, |context| {
            Ok(self.call_with(Args::extract(context)?))
        })
    }
}

/// An async function that takes the tuple `Args` as its arguments.
pub trait HandlerFn<Args> {
    type Returned: Future;

    fn call_with(&self, args: Args) -> Self::Returned;
}

/// The arguments of a handler: a tuple of up to six types that implement [`FromContext`].
pub trait HandlerArgs: Sized {
    fn extract(context: &Context<'_>) -> Result<Self, ExtractError>;
}

macro_rules! handler {
    ($($arg:ident $value:ident),*) => {
        impl<F, Fut, $($arg),*> HandlerFn<($($arg,)*)> for F
        where
            F: Fn($($arg),*) -> Fut,
            Fut: Future,
        {
            type Returned = Fut;

            fn call_with(&self, ($($value,)*): ($($arg,)*)) -> Fut {
                self($($value),*)
            }
        }

        impl<$($arg: FromContext),*> HandlerArgs for ($($arg,)*) {
            fn extract(_context: &Context<'_>) -> Result<Self, ExtractError> {
                Ok(($($arg::from_context(_context)?,)*))
            }
        }
    };
}

handler!();
handler!(A a);
handler!(A a, B b);
handler!(A a, B b, C c);
handler!(A a, B b, C c, D d);
handler!(A a, B b, C c, D d, E e);
handler!(A a, B b, C c, D d, E e, G g);

pub(crate) fn boxed<Args>(handler: impl Handler<Args>) -> BoxHandler {
    Arc::new(move |context| handler.call(context))
}

/// Calls a handler, and polls it once in the task of the caller. If the handler has not finished
/// then, it continues in a task of its own.
///
/// So the handlers for one client start in the order in which its events arrived, and a handler
/// that waits does not delay the next one.
///
/// The handler does not run if the event does not fit its arguments.
pub(crate) fn run(handler: &BoxHandler, context: &Context<'_>, cluster: &Cluster) {
    let called = catch_unwind(AssertUnwindSafe(|| handler(context)));
    match called {
        Ok(Ok(future)) => match context.occasion {
            Occasion::Event { payload, .. } => run_for_event(future, context.socket, Some(payload)),
            Occasion::Connect => run_for_connect(future, context.socket),
            _ => run_in_place(future, cluster, Some(context.socket.id())),
        },
        Ok(Err(error)) => {
            metrics::EVENTS_REFUSED.add(1);
            if let Occasion::Event { .. } = context.occasion {
                metrics::DROPS_EVENT_REFUSED.add(1);
            }
            report_failure(context, EventProblem::BAD_ARGUMENTS);
            report(context, &error);
        }
        Err(_) => {
            report_failure(context, PANIC);
            log_panic(Some(context.socket.id()));
        }
    }
}

const PANIC_TEXT: &str = "it has panicked";
const PANIC: EventProblem<'_> = EventProblem::Failed(PANIC_TEXT);

/// Tells the operators who watch the socket.
fn report_failure(context: &Context<'_>, problem: EventProblem<'_>) {
    let name = match context.occasion {
        Occasion::Event { name, .. } => name,
        // A client whose `auth` does not fit a connect handler must cause no alarm.
        Occasion::Connect if matches!(problem, EventProblem::Failed(PANIC_TEXT)) => CONNECT_EVENT,
        _ => return,
    };
    context.socket.report(Activity::EventProblem(name, problem));
}

/// Like [`run_in_place`], and counts a panic.
fn run_for_connect(mut future: HandlerFuture, socket: &Socket) {
    let reporter = socket.reporter();
    let report_panic = move |cluster: &Cluster| {
        // The failures of connect handlers are not counted by client.
        reporter.report(cluster, Activity::EventProblem(CONNECT_EVENT, PANIC), false);
        log_panic(Some(reporter.id));
    };
    match poll_once(&mut future) {
        Ok(Poll::Ready(())) => return,
        Ok(Poll::Pending) => {}
        Err(_) => return report_panic(socket.cluster()),
    }
    let cluster = socket.cluster().clone();
    socket.cluster().spawn_handler(async move {
        if AssertUnwindSafe(future).catch_unwind().await.is_err() {
            report_panic(&cluster);
        }
    });
}

/// Like [`run`], for a handler that takes no arguments from a context.
pub(crate) fn call_in_place(call: impl FnOnce() -> HandlerFuture, cluster: &Cluster) {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(future) => run_in_place(future, cluster, None),
        Err(_) => log_panic(None),
    }
}

/// Polls the future once in the task of the caller. If it has not finished then, it continues in a
/// task of its own. If it panics, the log names `socket`.
fn run_in_place(future: HandlerFuture, cluster: &Cluster, socket: Option<SocketId>) {
    if let Some(rest) = begin(future, socket) {
        cluster.spawn_handler(rest);
    }
}

/// Like [`run_in_place`], for work of the node itself. A drain does not wait for it.
pub(crate) fn run_own_work(future: HandlerFuture, cluster: &Cluster) {
    if let Some(rest) = begin(future, None) {
        cluster.spawn(rest);
    }
}

/// Polls the future once, and returns the work that remains.
fn begin(mut future: HandlerFuture, socket: Option<SocketId>) -> Option<impl Future<Output = ()>> {
    let polled = poll_once(&mut future).inspect_err(|_panic| log_panic(socket)).ok()?;
    polled.is_pending().then_some(async move {
        if AssertUnwindSafe(future).catch_unwind().await.is_err() {
            log_panic(socket);
        }
    })
}

/// Like [`run_in_place`], for work that a client has caused. While the work waits, it counts
/// towards the limits of `connection/waiting_handlers.rs`.
pub(crate) fn run_for_event(mut future: HandlerFuture, socket: &Socket, event: Option<&Payload>) {
    match poll_once(&mut future) {
        Ok(Poll::Ready(())) => return,
        Ok(Poll::Pending) => {}
        Err(_) => {
            return report_panic(socket.reporter(), socket.cluster(), event, socket.is_connected());
        }
    }
    let bytes = event.map_or(0, |event| {
        event.json.len() + event.attachments.iter().map(|part| part.len()).sum::<usize>()
    });
    let timer = event.map(|_| socket.cluster().handler_waits.start_timer());
    let waiting = socket.recipient().outbox.count_waiting_handler(bytes);
    let event = event.map(keep_name);
    // The task must not own the socket: the handler may wait until an extension is dropped.
    let (reporter, cluster) = (socket.reporter(), socket.cluster().clone());
    let recipient = Arc::downgrade(socket.recipient());
    let mut calls = HandlerCalls::current();
    let future = poll_fn(move |context| calls.follow(|| future.as_mut().poll(context)));
    socket.cluster().spawn_handler(async move {
        if AssertUnwindSafe(future).catch_unwind().await.is_err() {
            let is_connected = recipient.upgrade().is_some_and(|it| it.phase() == Phase::Connected);
            report_panic(reporter, &cluster, event.as_ref(), is_connected);
        }
        drop((waiting, timer));
    });
}

/// A waiting handler needs its event's name for a panic. Sharing a small event saves parsing it.
fn keep_name(event: &Payload) -> Payload {
    const MAX_SHARED_BYTES: usize = 1024;
    if event.json.len() <= MAX_SHARED_BYTES {
        return Payload { json: event.json.clone(), attachments: Vec::new() };
    }
    Payload::event(&event.event_name().unwrap_or_default(), "null", Vec::new())
}

/// This poll has no waker. A new task polls the future again at once, which registers one.
#[inline]
fn poll_once(future: &mut HandlerFuture) -> std::thread::Result<Poll<()>> {
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(&mut context)))
}

#[cold]
fn report_panic(
    reporter: Reporter,
    cluster: &Cluster,
    event: Option<&Payload>,
    is_connected: bool,
) {
    if let Some(name) = event.and_then(Payload::event_name) {
        reporter.report(cluster, Activity::EventProblem(&name, PANIC), is_connected);
    }
    log_panic(Some(reporter.id));
}

fn log_panic(socket: Option<SocketId>) {
    error!(socket = socket.map(tracing::field::display), "handler panicked");
}

static WARNINGS: WarningLimit = WarningLimit::new();

/// Reports that a handler did not run, because the arguments of the event do not fit its types: in
/// the log, and to a client that waits for an ack.
fn report(context: &Context<'_>, error: &ExtractError) {
    log(context, error);
    let Some(ack) = ErrorAck::of(&context.occasion) else { return };
    let message = match error {
        ExtractError::Shape(_) => explain(error),
        // A fault of the application.
        ExtractError::Absent(_) => INTERNAL_ERROR.to_owned(),
    };
    ack.send(context.socket.clone(), &message);
}

/// Logs a warning once a minute for each name of an event, and otherwise a debug message.
fn log(context: &Context<'_>, error: &ExtractError) {
    let name = context.occasion.name();
    let name = shorten(&name);
    let namespace = context.socket.namespace_name();
    let (sid, socket) = (&context.socket.handshake().sid, context.socket.id());
    let error = explain(error);
    if WARNINGS.admit(name) {
        warn!(event = name, namespace, %socket, error, "event does not fit its handler");
    } else {
        debug!(event = name, namespace, %sid, %socket, error, "event does not fit its handler");
    }
}

/// Names the argument and the expected type, if the client's data does not fit.
pub(super) fn explain(error: &ExtractError) -> String {
    match error {
        ExtractError::Shape(cause) if argument_number(cause).is_some() => explain_arguments(cause),
        // Not about the arguments of an event, but for example about `Auth`.
        ExtractError::Shape(cause) => format!("{error}: {cause}"),
        ExtractError::Absent(_) => error.to_string(),
    }
}
