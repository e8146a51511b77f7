//! Gives the server to hooks whose arguments do not include it.

use super::server_object::Io;

tokio::task_local! {
    static CURRENT: Io;
}

impl Io {
    /// Returns the server whose hook is running, so that the hook can reach
    /// [shared state](Self::state) without capturing it.
    ///
    /// ```
    /// use flotilla::prelude::*;
    /// # #[derive(Clone)] struct Database;
    /// # impl Database { async fn release_locks(&self, _: SocketId) {} }
    ///
    /// fn register(io: &Io, database: Database) {
    ///     io.set_state(database);
    ///     io.on_socket_gone(async |socket| {
    ///         Io::current().state::<Database>().release_locks(socket.id).await;
    ///     });
    /// }
    /// ```
    ///
    /// # Panics
    ///
    /// Panics outside of the functions that you pass to `of_when`, `try_of_when`, `on_presence`,
    /// `on_socket_gone`, `on_server_event`, `run_on_one_node` and `run_periodically`. Handlers and
    /// middleware take `Io` as a parameter, and a task that you spawn needs a clone.
    #[track_caller]
    pub fn current() -> Self {
        CURRENT.try_with(Self::clone).expect(
            "Io::current works only in a hook; take Io as a parameter of a handler, \
             and pass a clone to a task that you spawn",
        )
    }

    /// Runs a hook of the application, in which [`current`](Self::current) returns this server.
    /// The future must make the call of the hook, because a closure can act before its first poll.
    pub(in crate::server) fn run_hook<F: Future>(
        &self,
        hook: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), hook)
    }
}
