//! Forwards HTTP requests to routes by method and path: express.io's `routeForward`.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::{Method, Request, Response};
use http_body::Body;
use tower::{Layer, Service};

use super::http_call::decode_part;
use super::{Params, Routes};
use crate::transport::embedding::either_response;
use crate::transport::embedding::either_response::{EitherBody, EitherFuture};
use crate::util::errors::write_with_causes;

/// Assigns routes to HTTP methods and path patterns.
///
/// A pattern such as `/{name}/{id}` must match the whole path. The name of the route is
/// `name:action`: the part `{name}` of the path, then the action of the entry. The route can read
/// all named parts with [`Request::param`](super::Request::param).
#[derive(Clone, Debug, Default)]
pub struct Table {
    entries: Vec<(Method, String, String)>,
    prefix: String,
}

/// The error for an invalid pattern, and for two patterns that differ only in the names of their
/// parts.
#[derive(thiserror::Error)]
#[error("the table cannot contain the path {pattern:?}")]
pub struct InvalidTable {
    pub pattern: String,
    source: matchit::InsertError,
}

impl fmt::Debug for InvalidTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_with_causes(self, f)
    }
}

impl Table {
    /// Creates an empty table.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a table for the requests of Backbone:
    ///
    /// | Request | Route |
    /// | --- | --- |
    /// | `POST /name` | `name:create` |
    /// | `GET /name`, `GET /name/id` | `name:read` |
    /// | `PUT /name/id` | `name:update` |
    /// | `DELETE /name/id` | `name:delete` |
    pub fn backbone() -> Self {
        Self::new()
            .with(Method::POST, "/{name}", "create")
            .with(Method::GET, "/{name}", "read")
            .with(Method::GET, "/{name}/{id}", "read")
            .with(Method::PUT, "/{name}/{id}", "update")
            .with(Method::DELETE, "/{name}/{id}", "delete")
    }

    /// Creates a table for the requests of AngularJS. It differs from [`backbone`](Self::backbone)
    /// in one entry: `GET /name` runs `name:list`.
    pub fn angular() -> Self {
        let mut table = Self::backbone();
        table.entries.retain(|(method, pattern, _)| *method != Method::GET || pattern != "/{name}");
        table.with(Method::GET, "/{name}", "list")
    }

    /// Adds an entry. It replaces an earlier one with the same method and pattern. If the pattern
    /// has no `{name}`, the action is the whole name of the route.
    pub fn with(mut self, method: Method, pattern: &str, action: &str) -> Self {
        self.entries.push((method, pattern.to_owned(), action.to_owned()));
        self
    }

    /// Puts `prefix`, such as `/api`, before all patterns.
    pub fn under(self, prefix: &str) -> Self {
        Self { prefix: prefix.trim_end_matches('/').to_owned(), ..self }
    }

    fn compile(self) -> Result<CompiledTable, InvalidTable> {
        let mut patterns: BTreeMap<String, Vec<(Method, String)>> = BTreeMap::new();
        for (method, pattern, action) in self.entries {
            let actions = patterns.entry(format!("{}{pattern}", self.prefix)).or_default();
            actions.retain(|(known, _)| *known != method);
            actions.push((method, action));
        }
        let mut compiled = matchit::Router::new();
        for (pattern, actions) in patterns {
            compiled
                .insert(&*pattern, actions)
                .map_err(|source| InvalidTable { pattern, source })?;
        }
        Ok(CompiledTable(compiled))
    }
}

/// The methods and actions of each pattern.
struct CompiledTable(matchit::Router<Vec<(Method, String)>>);

impl CompiledTable {
    /// Returns the name of the route and its params.
    fn find(&self, method: &Method, path: &str) -> Option<(String, Params)> {
        let found = self.0.at(path).ok()?;
        let (_, action) = found.value.iter().find(|(known, _)| known == method)?;
        let route = match found.params.get("name") {
            Some(name) => format!("{}:{action}", decode_part(name)),
            None => action.clone(),
        };
        Some((route, Params::from(&found.params)))
    }
}

impl Routes {
    /// Creates a layer that runs routes for the HTTP requests in `table`. It passes all other
    /// requests to the inner service, as well as requests whose route does not exist.
    ///
    /// The layer works with axum's `Router::layer` and with everything else that takes a
    /// [`tower::Layer`]. Put layers that add data for the routes, such as the session, outside of
    /// this one.
    pub fn forward_layer(&self, table: Table) -> Result<ForwardLayer, InvalidTable> {
        let table = Arc::new(table.compile()?);
        Ok(ForwardLayer { routes: self.clone(), table })
    }
}

/// The layer of [`Routes::forward_layer`].
#[derive(Clone)]
pub struct ForwardLayer {
    routes: Routes,
    table: Arc<CompiledTable>,
}

impl fmt::Debug for ForwardLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ForwardLayer").field(&self.routes).finish()
    }
}

impl<S> Layer<S> for ForwardLayer {
    type Service = ForwardService<S>;

    fn layer(&self, inner: S) -> ForwardService<S> {
        ForwardService { layer: self.clone(), inner }
    }
}

/// The service of a [`ForwardLayer`]: runs a route, or calls the inner service.
#[derive(Clone, Debug)]
pub struct ForwardService<S> {
    layer: ForwardLayer,
    inner: S,
}

impl<S, B, R> Service<Request<B>> for ForwardService<S>
where
    S: Service<Request<B>, Response = Response<R>>,
    S::Error: Send + 'static,
    B: Body<Data = Bytes, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
    R: Send + 'static,
{
    type Response = Response<EitherBody<R>>;
    type Error = S::Error;
    type Future = EitherFuture<S::Future, R, S::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        let ForwardLayer { routes, table } = &self.layer;
        let found = table.find(request.method(), request.uri().path());
        let Some((route, params)) = found.filter(|(route, _)| routes.has_route(route)) else {
            return either_response::pass(self.inner.call(request));
        };
        request.extensions_mut().insert(params);
        let routes = routes.clone();
        either_response::answer(async move { routes.forward(request, &route).await })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(table: &CompiledTable, method: &str, path: &str) -> Option<(String, Option<String>)> {
        let (route, params) = table.find(&method.parse().unwrap(), path)?;
        Some((route, params.get("id").map(str::to_owned)))
    }

    fn route(name: &str, id: Option<&str>) -> Option<(String, Option<String>)> {
        Some((name.to_owned(), id.map(str::to_owned)))
    }

    #[test]
    fn backbone_table_has_the_routes_of_express_io() {
        let table = Table::backbone().compile().unwrap();
        assert_eq!(find(&table, "POST", "/posts"), route("posts:create", None));
        assert_eq!(find(&table, "GET", "/posts"), route("posts:read", None));
        assert_eq!(find(&table, "GET", "/posts/5"), route("posts:read", Some("5")));
        assert_eq!(find(&table, "PUT", "/posts/5"), route("posts:update", Some("5")));
        assert_eq!(find(&table, "DELETE", "/posts/a%20b"), route("posts:delete", Some("a b")));
    }

    #[test]
    fn patterns_match_the_whole_path() {
        let table = Table::backbone().compile().unwrap();
        // express.io runs `api:read` for the last path.
        for path in ["/", "/posts/", "/posts/5/", "/api/posts/5"] {
            assert_eq!(find(&table, "GET", path), None, "{path}");
        }
        for (method, path) in [("PUT", "/posts"), ("POST", "/posts/5"), ("PATCH", "/posts/5")] {
            assert_eq!(find(&table, method, path), None, "{method} {path}");
        }
        let below = Table::backbone().under("/api/").compile().unwrap();
        assert_eq!(find(&below, "GET", "/api/posts/5"), route("posts:read", Some("5")));
        assert_eq!(find(&below, "GET", "/posts/5"), None);
    }

    #[test]
    fn angulars_list_and_read_are_both_reached() {
        let table = Table::angular().compile().unwrap();
        assert_eq!(find(&table, "GET", "/posts"), route("posts:list", None));
        assert_eq!(find(&table, "GET", "/posts/5"), route("posts:read", Some("5")));
        assert_eq!(find(&table, "POST", "/posts"), route("posts:create", None));
    }

    #[test]
    fn action_without_a_name_in_the_pattern_is_the_whole_route() {
        let table = Table::new()
            .with(Method::POST, "/login", "old")
            .with(Method::POST, "/login", "login")
            .with(Method::PATCH, "/{name}/{id}/archive", "archive");
        let table = table.compile().unwrap();
        assert_eq!(find(&table, "POST", "/login"), route("login", None));
        assert_eq!(find(&table, "PATCH", "/a/1/archive"), route("a:archive", Some("1")));
    }

    #[test]
    fn invalid_pattern_is_refused_by_name() {
        let table = Table::new().with(Method::GET, "/{name", "read").compile();
        assert!(table.err().unwrap().to_string().contains("/{name"));
        let alike = Table::backbone().with(Method::GET, "/{other}/{id}", "read").compile();
        assert!(alike.is_err());
    }
}
