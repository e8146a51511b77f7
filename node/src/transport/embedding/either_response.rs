//! Helpers for tower layers that answer some requests themselves and pass all others on.

use bytes::Bytes;
use futures_util::future::{self, BoxFuture, MapOk, TryFuture};
use futures_util::{FutureExt as _, TryFutureExt as _};
use http::Response;
use http_body_util::{Either, Full};

/// The body of a response from the layer, or from the service behind it.
pub(crate) type EitherBody<R> = Either<Full<Bytes>, R>;

type LayerResponse<R, E> = BoxFuture<'static, Result<Response<EitherBody<R>>, E>>;
type ServiceResponse<F, R> = MapOk<F, fn(Response<R>) -> Response<EitherBody<R>>>;

/// The response of the layer, or of the service behind it. The future of that service is not
/// boxed.
pub type EitherFuture<F, R, E> = future::Either<LayerResponse<R, E>, ServiceResponse<F, R>>;

/// Lets the layer answer.
pub(crate) fn answer<F, R, E>(
    answer: impl Future<Output = Response<Full<Bytes>>> + Send + 'static,
) -> EitherFuture<F, R, E> {
    future::Either::Left(answer.map(|answer| Ok(answer.map(Either::Left))).boxed())
}

/// Lets the service behind the layer answer.
pub(crate) fn pass<F, R, E>(passed: F) -> EitherFuture<F, R, E>
where
    F: TryFuture<Ok = Response<R>, Error = E>,
{
    let wrap: fn(Response<R>) -> _ = |response| response.map(Either::Right);
    future::Either::Right(passed.map_ok(wrap))
}
