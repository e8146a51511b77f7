//! Shared state and extensions as the parameters of handlers, and middleware that takes them.
//!
//! These names are not in the prelude, because axum has some of them too.
//!
//! ```
//! use flotilla::extractors::{Extension, Rejection, State};
//! use flotilla::prelude::*;
//!
//! #[derive(Clone)]
//! struct Motto(&'static str);
//!
//! #[derive(Clone, serde::Deserialize)]
//! struct User {
//!     name: String,
//! }
//!
//! async fn login(socket: Socket, Auth(user): Auth<User>) -> Result<(), Rejection> {
//!     socket.session().set("user", &user.name).await?;
//!     socket.set_extension(user);
//!     Ok(())
//! }
//!
//! async fn greet(State(motto): State<Motto>, Extension(user): Extension<User>, socket: Socket) {
//!     socket.emit("hello", (user.name, motto.0));
//! }
//!
//! fn register(io: &Io) {
//!     io.set_state(Motto("carpe diem"));
//!     io.of("/").guard(login).on_connect(greet);
//! }
//! ```
//!
//! If a value is missing, the handler does not run, and the log names the type. For an optional
//! value, take `Result<Extension<T>, ExtractError>`.

pub use crate::server::guard::{Middleware, Rejection};
pub use crate::server::stored_values::{Extension, HttpExtension, State};
