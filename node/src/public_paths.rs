//! The public modules that have no folder of their own name.

/// The names that most applications need: `use flotilla::prelude::*;`
///
/// [`Args`](crate::server::Args) is the arguments of an event here. For the flags of a program,
/// import [`config::Args`](crate::config::Args) by name.
pub mod prelude {
    pub use crate::config::{Config, DeliveryMode, FullConfig, RecoveryConfig};
    pub use crate::node::Node;
    pub use crate::protocol::socketio::Binary;
    pub use crate::server::{
        Ack, AckError, Args, Auth, ConnectError, Data, EmitError, EventName, ExtractError, Io,
        NamespaceHandle, Operator, Reason, ServerEvent, Session, SessionError, Socket, SocketId,
        TypedEvent,
    };
}

/// Shared state and extensions as the parameters of handlers, and middleware that takes them.
///
/// These names are not in the prelude, because axum has some of them too.
///
/// ```
/// use flotilla::extractors::{Extension, Rejection, State};
/// use flotilla::prelude::*;
///
/// #[derive(Clone)]
/// struct Motto(&'static str);
///
/// #[derive(Clone, serde::Deserialize)]
/// struct User {
///     name: String,
/// }
///
/// async fn login(socket: Socket, Auth(user): Auth<User>) -> Result<(), Rejection> {
///     socket.session().set("user", &user.name).await?;
///     socket.set_extension(user);
///     Ok(())
/// }
///
/// async fn greet(State(motto): State<Motto>, Extension(user): Extension<User>, socket: Socket) {
///     socket.emit("hello", (user.name, motto.0));
/// }
///
/// fn register(io: &Io) {
///     io.set_state(Motto("carpe diem"));
///     io.of("/").guard(login).on_connect(greet);
/// }
/// ```
///
/// If a value is missing, the handler does not run, and the log names the type. For an optional
/// value, take `Result<Extension<T>, ExtractError>`.
pub mod extractors {
    pub use crate::server::guard::Middleware;
    pub use crate::server::rejection::Rejection;
    pub use crate::server::single_task::Epoch;
    pub use crate::server::stored_values::{Extension, HttpExtension, State};
}

/// Settings, a small client and a [cluster](testing::TestCluster), for tests that run nodes in their
/// own process.
///
/// ```
/// use flotilla::prelude::*;
/// use flotilla::testing::{self, TestClient};
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let data = tempfile::tempdir()?;
/// let node = Node::start_full(testing::config(data.path()), |io| {
///     io.of("/").on("ping", async |ack: Ack| ack.send("pong"));
/// })
/// .await?;
/// node.ready().await;
///
/// let mut client = TestClient::connect(node.addresses().listen).await?;
/// assert_eq!(client.ask::<String>("ping", ()).await?, "pong");
/// # Ok(())
/// # }
/// ```
pub mod testing {
    pub use crate::node::testing::{
        TestClient, TestClientBuilder, TestCluster, TestError, TestEvent, config,
    };
}

/// Runs an application of controllers: a node, and the server to which they are bound.
pub mod application {
    pub use crate::node::application::{ApplicationError, ControllerApplication};
}

/// Starts the log.
pub mod telemetry {
    pub use crate::node::telemetry::{LogError, start_log};
}

/// The dialects in which applications can be written, and the built-in applications.
pub mod apps {
    pub use crate::dialects::{api, controllers, routes};
    pub use crate::operations::admin_ui;

    /// The settings of the gateway, which passes clients on to workers.
    pub mod gateway {
        pub use crate::gateway::{GatewayConfig, Placement};
    }

    /// The built-in application `relay`: clients can join rooms, send messages and change their
    /// sessions. With it, you can try and measure a cluster without writing code.
    pub mod relay {
        pub use crate::node::demo::relay::{CHAT_PAGE, register, serve};
    }
}
