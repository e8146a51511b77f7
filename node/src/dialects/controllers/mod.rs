//! The controllers dialect, modelled on LoopBack's `@loopback/socketio`: a controller is a type
//! that is bound to a namespace, with one instance for each socket.
//!
//! The attribute [`controller`] makes a type a [`Controller`]. A [`SocketServer`] binds
//! controllers to the namespaces of a node.
//! [`ControllerApplication`](crate::application::ControllerApplication) is a node with such a
//! server. `docs/rust/dialects/loopback.md` describes this dialect.
//!
//! # From LoopBack
//!
//! | Controllers in LoopBack | Flotilla |
//! | --- | --- |
//! | `@socketio("/chat")` | `#[controller("/chat")]`; without a namespace: `/` |
//! | `@socketio(/^\/room-\d+$/)` | `#[controller(regex = r"^/room-\d+$")]` |
//! | `@socketio({ namespace: "/chat", name: "chat" })` | `#[controller("/chat", name = "chat")]`; `server.namespace("chat")` returns the namespace |
//! | `@socketio.connect()`, `@socketio.disconnect()` | `#[connect]`, `#[disconnect]` |
//! | `@socketio.subscribe("a", /^b/)` | `#[subscribe("a", regex = "^b")]` |
//! | constructor injection | `#[create]` on a function without `self` |
//! | `@socketio.socket()`, `@socketio.io()` | a parameter of type `Socket`, `Io` |
//! | `@socketio.namespace("chat")` | for the controller's own namespace, a parameter of type `NamespaceHandle` |
//! | | for another one, a parameter of type `SocketServer`, then `server.namespace("chat")` |
//! | `SocketIoBindings.MESSAGE` | a parameter of type `Args` (not decoded) or `Data<T>` |
//! | `app.bind("x").to(value)`, `@inject("x")` | `server.state(value)`, and a parameter of type `State<T>`; one value for each type |
//!
//! | Application in LoopBack | Flotilla |
//! | --- | --- |
//! | `new SocketIoApplication(config)` | `ControllerApplication::new_full(config, register)` |
//! | `app.start()`, `app.stop()` | `app.start().await`, `app.stop().await` |
//! | `server.url`, `server.listening` | `app.url()`, `app.is_listening()` |
//! | `server.controller(C)` | `server.controller::<C>()?`, which also binds it to its namespace |
//! | `discoverAndRegister()`, the booter's `ws-controllers/**` | `server.discover_and_register()?` |
//! | `server.route(C, "/other")` | `server.route::<C>("/other")?` |
//! | `server.use(f)` | `server.with(f)` |
//! | `server.route(C, "/other").use(f)` | `server.route::<C>("/other")?.with(f)` |
//! | `SocketIoBindings.INVOKE_METHOD`, `SEND_METHOD`, `REJECT_METHOD`, `SEQUENCE` | `Sequence`: `invoke`, `send`, `reject`, `handle` |

#[cfg(doctest)]
#[doc = include_str!("../../../../docs/rust/dialects/loopback.md")]
mod tour {}

mod call;
mod controller;
#[doc(hidden)]
pub mod controller_macro;
mod handler_error;
mod instance;
mod sequence;
mod server;
mod server_state;

pub use call::{Arguments, Call, Inject, Occurrence, State};
pub use controller::{Controller, Description, Matcher, Method, Subscription};
pub use handler_error::Error;
pub use sequence::{DefaultSequence, Invocation, Output, Reply, Sequence};
pub use server::{Discovered, RouteError, Routed, SocketServer};

/// Makes an `impl` block a [`Controller`], bound to a namespace.
///
/// ```
/// use flotilla::apps::controllers::{Error, controller};
/// use flotilla::server::{Reason, Socket};
///
/// #[derive(Default)]
/// struct Chat;
///
/// #[controller("/chat")]
/// impl Chat {
///     #[connect]
///     async fn connected(&self, socket: Socket) -> Result<(), Error> {
///         socket.join("lobby").await?;
///         Ok(())
///     }
///
///     #[subscribe("say", "shout")]
///     async fn say(&self, socket: Socket, text: String) -> usize {
///         socket.to("lobby").emit("said", &text);
///         text.len()
///     }
///
///     #[disconnect]
///     fn disconnected(&self, socket: Socket, Reason(reason): Reason) {
///         println!("{} left: {reason}", socket.id());
///     }
/// }
/// ```
///
/// | On the `impl` block | The controller is bound to |
/// | --- | --- |
/// | `#[controller]` | the namespace `/` |
/// | `#[controller("/chat")]`, `#[controller(namespace = "/chat")]` | this namespace |
/// | `#[controller(regex = r"^/room-\d+$")]` | all namespaces that match |
/// | `#[controller("/chat", name = "chat")]` | this namespace, with a name |
///
/// [`SocketServer::namespace`] finds a namespace by the name that an attribute gives it.
///
/// | On a function | It runs |
/// | --- | --- |
/// | `#[create]` | to create the instance of a socket; it has no `self` |
/// | `#[connect]` | when a socket has connected |
/// | `#[subscribe("a", "b", regex = "^c")]` | for `a`, `b`, and all events that match |
/// | `#[disconnect]` | after the socket has left |
///
/// - Without `#[create]`, the type must implement `Default`.
/// - Connect handlers run one after the other, in the order of the methods. The events of the
///   socket wait until the last one has finished.
/// - If the type of a parameter can be [injected](Inject), the server supplies the value. The
///   other parameters take the client's arguments, in their order.
///
/// All handlers that match an event run: first those with a matching `regex`, then those that name
/// it, each group in the order of the methods. A method that matches both ways runs once, in the
/// second group. The first handler to finish sends the ack.
///
/// A handler that matches by `regex` and returns `()` leaves the ack to the others. If none
/// answers, the ack is `{}`. But if the `regex` matches every event, such as `.+`, the handler only
/// observes: an event without another handler gets `UNKNOWN_EVENT`.
///
/// If the client wants no ack, an error is logged at `debug` and counted by
/// `flotilla_controller_errors_total`.
pub use flotilla_macros::controller;
