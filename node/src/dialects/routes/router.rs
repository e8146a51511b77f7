//! Keeps the routes of a namespace by name.

use std::collections::HashMap;
use std::error::Error;
use std::fmt;
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;

use super::request::Request;
use super::route_error::{InvalidRoute, RouteError};
use crate::util::lock::Lock as _;

/// A route behind a common type.
pub(super) type BoxRoute =
    Arc<dyn Fn(Request) -> BoxFuture<'static, Result<(), RouteError>> + Send + Sync>;

/// Names that no route can have: the reserved events of Socket.IO 4, and of Socket.IO 0.9 as
/// express.io's README lists them.
///
/// The README also reserves `message`, "unless you know what you are doing". Clients send this
/// event with `socket.send`, and nothing else uses it, so it can be a route.
const RESERVED: [&str; 12] = [
    "connect",
    "connecting",
    "disconnect",
    "connect_failed",
    "error",
    "reconnect_failed",
    "reconnect",
    "reconnecting",
    "connect_error",
    "disconnecting",
    "newListener",
    "removeListener",
];

pub(super) fn check_name(name: &str) -> Result<(), InvalidRoute> {
    if RESERVED.contains(&name) { Err(InvalidRoute { name: name.to_owned() }) } else { Ok(()) }
}

/// The routes by name. They are read for every event and rarely changed, so readers take no lock.
#[derive(Default)]
pub(super) struct RouteMap {
    routes: ArcSwap<HashMap<Box<str>, BoxRoute>>,
    /// Locked while a route is added, so that concurrent calls do not lose each other's routes.
    inserting: Mutex<()>,
}

impl RouteMap {
    /// Adds or replaces a route. Returns `true` if the name is new.
    pub(super) fn insert(&self, name: &str, route: BoxRoute) -> bool {
        let _guard = self.inserting.locked_despite_panics();
        let mut routes = HashMap::clone(&self.routes.load());
        let is_new = routes.insert(name.into(), route).is_none();
        self.routes.store(Arc::new(routes));
        is_new
    }

    pub(super) fn find(&self, name: &str) -> Option<BoxRoute> {
        self.routes.load().get(name).cloned()
    }
}

/// The argument of [`Routes::route`](super::Routes::route): an async function of a [`Request`], or
/// a [`Group`] of such functions. `M` only distinguishes the two implementations.
pub trait IntoRoutes<M> {
    #[doc(hidden)]
    fn into_routes(self, name: &str) -> Vec<(String, BoxRoute)>;
}

impl<F, Fut> IntoRoutes<Fut> for F
where
    F: Fn(Request) -> Fut + Send + Sync + 'static,
    Fut: Future<Output: Outcome> + Send + 'static,
{
    fn into_routes(self, name: &str) -> Vec<(String, BoxRoute)> {
        vec![(name.to_owned(), boxed(self))]
    }
}

impl IntoRoutes<Self> for Group {
    fn into_routes(self, name: &str) -> Vec<(String, BoxRoute)> {
        self.0.into_iter().map(|(key, route)| (format!("{name}:{key}"), route)).collect()
    }
}

pub(super) fn boxed<F, Fut>(route: F) -> BoxRoute
where
    F: Fn(Request) -> Fut + Send + Sync + 'static,
    Fut: Future<Output: Outcome> + Send + 'static,
{
    Arc::new(move |request| {
        let running = route(request);
        Box::pin(async move { running.await.into_result() })
    })
}

/// Several routes whose names have the same first part, such as `customers:create` and
/// `customers:read`.
#[derive(Default)]
pub struct Group(Vec<(String, BoxRoute)>);

impl Group {
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds the route `name:key`. `name` is given when the group is
    /// [registered](super::Routes::route).
    pub fn route<F, Fut>(mut self, key: &str, route: F) -> Self
    where
        F: Fn(Request) -> Fut + Send + Sync + 'static,
        Fut: Future<Output: Outcome> + Send + 'static,
    {
        self.0.push((key.to_owned(), boxed(route)));
        self
    }
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|(key, _)| key)).finish()
    }
}

/// The return type of a route: `()`, or `Result<(), E>` with any error type.
pub trait Outcome {
    #[doc(hidden)]
    fn into_result(self) -> Result<(), RouteError>;
}

impl Outcome for () {
    fn into_result(self) -> Result<(), RouteError> {
        Ok(())
    }
}

impl<E: Into<Box<dyn Error + Send + Sync>>> Outcome for Result<(), E> {
    fn into_result(self) -> Result<(), RouteError> {
        self.map_err(|error| match error.into().downcast::<RouteError>() {
            Ok(own) => *own,
            Err(other) => RouteError::Failed(other),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nothing() -> BoxRoute {
        boxed(async |_request: Request| {})
    }

    #[test]
    fn reserved_names_of_both_generations_are_refused_and_named() {
        for name in ["connect", "connecting", "disconnect", "error", "newListener"] {
            let error = check_name(name).unwrap_err();
            assert!(error.to_string().contains(&format!("{name:?}")), "{error}");
        }
        for name in ["connection", "disconnect:all", "ready", "message"] {
            check_name(name).unwrap();
        }
    }

    #[test]
    fn later_route_replaces_one_with_the_same_name() {
        let router = RouteMap::default();
        assert!(router.insert("a", nothing()));
        let later = nothing();
        assert!(!router.insert("a", later.clone()), "it is bound already");
        assert!(Arc::ptr_eq(&router.find("a").unwrap(), &later));
        assert!(router.find("b").is_none());
    }

    #[test]
    fn group_is_one_route_for_each_key() {
        let group = Group::new()
            .route("create", async |_request: Request| {})
            .route("read", async |_request: Request| Err::<(), _>("no"));
        let names: Vec<_> =
            group.into_routes("customers").into_iter().map(|(name, _)| name).collect();
        assert_eq!(names, ["customers:create", "customers:read"]);
    }

    #[test]
    fn errors_of_this_dialect_keep_their_kind_and_others_their_text() {
        let boxed: Box<dyn Error + Send + Sync> = Box::new(RouteError::Loop);
        assert!(matches!(Err::<(), _>(boxed).into_result(), Err(RouteError::Loop)));
        let failed = Err::<(), _>("sold out").into_result().unwrap_err();
        assert_eq!(failed.to_string(), "sold out");
        assert!(matches!(failed, RouteError::Failed(_)));
    }
}
