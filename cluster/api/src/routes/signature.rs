//! Proves at compile time that a handler fits its endpoint.
//!
//! The handler's extractors are visited in order, starting from `((), (), ())`. Those that read the
//! path, the query or the body put their type into the first, second or third place. The result
//! must equal the endpoint's `(Parameter, Query, Body)`. The handler's return type is compared with
//! the endpoint's `Response` in the same way.

use super::event::MaySendEvents;
use super::extract::{ClientRequestId, Fresh};
use super::files::MayPush;
use super::freeze::MayFreeze;
use super::preview::{MayPreview, PreviewBody};
use super::rollout::MayRollOut;
use crate::http::extract::SmallJsonBody;
use crate::http::json::{EventStream, Json};
use crate::http::origin::SameSite;
use crate::http::{HttpError, JsonBody, PathPart, Query};
use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use saltern_api_types::Answer;
use saltern_api_types::branch::PreviewRequest;
use saltern_api_types::endpoints::{
    Download, Endpoint, Events, PathParameter, Plain, SlowAnswer, Upload,
};

/// A handler that reads the request of the endpoint `E`, and returns its response. `Parameters`
/// lists the types of its parameters, as `(A, (B, ()))`.
#[diagnostic::on_unimplemented(
    message = "this handler does not have the path, query, body and response of `{E}`"
)]
pub(super) trait Serves<E, Parameters> {}

/// Implements `Serves` for async functions with each of the given parameter lists.
macro_rules! serves {
    ($(($($parameter:ident)*))*) => {$(
        impl<H, R, E: Endpoint, $($parameter),*> Serves<E, list!($($parameter)*)> for H
        where
            H: FnOnce($($parameter),*) -> R,
            R: Future<Output: Responds<E::Response>>,
            list!($($parameter)*): Reads<((), (), ()), All = (E::Parameter, E::Query, E::Body)>,
        {
        }
    )*};
}

/// Nests types as `(A, (B, ()))`.
macro_rules! list {
    () => { () };
    ($first:ident $($rest:ident)*) => { ($first, list!($($rest)*)) };
}

serves! { () (A) (A B) (A B C) (A B C D) (A B C D F) (A B C D F G) }

/// An extractor, or a list of them. `Before` is the `(path, query, body)` that earlier ones read.
pub(super) trait Reads<Before> {
    /// `Before`, with the part that this extractor reads.
    type All;
}

impl<Before, First: Reads<Before>, Rest: Reads<First::All>> Reads<Before> for (First, Rest) {
    type All = Rest::All;
}

impl<Q, B> Reads<((), Q, B)> for PathPart {
    type All = (PathParameter, Q, B);
}

impl<P, B, T> Reads<(P, (), B)> for Query<T> {
    type All = (P, T, B);
}

impl<P, Q, T> Reads<(P, Q, ())> for JsonBody<T> {
    type All = (P, Q, T);
}

impl<P, Q, T> Reads<(P, Q, ())> for SmallJsonBody<T> {
    type All = (P, Q, T);
}

impl<P, Q> Reads<(P, Q, ())> for PreviewBody {
    type All = (P, Q, PreviewRequest);
}

impl<P, Q> Reads<(P, Q, ())> for Body {
    type All = (P, Q, Upload);
}

/// Implements `Reads` for extractors that read nothing that an endpoint declares.
macro_rules! reads_nothing {
    ($($extractor:ty $(where $generic:ident)?),* $(,)?) => {$(
        impl<Before $(, $generic)?> Reads<Before> for $extractor {
            type All = Before;
        }
    )*};
}

reads_nothing! {
    (), State<T> where T, Extension<T> where T, HeaderMap, SameSite, ClientRequestId, Fresh,
    MayFreeze, MayPreview, MayPush, MayRollOut, MaySendEvents,
}

/// A handler's return type that produces a response of the declared form `Form`.
pub(super) trait Responds<Form> {}

impl<Form, T: Responds<Form>> Responds<Form> for Result<T, HttpError> {}
impl<T> Responds<Answer<T>> for Json<Answer<T>> {}
impl<T> Responds<SlowAnswer<T>> for Json<Answer<T>> {}
impl<T> Responds<Plain<T>> for Json<T> {}
impl<T> Responds<Plain<T>> for Json<&T> {}
impl<T> Responds<Events<T>> for EventStream<T> {}
impl<F> Responds<Download<F>> for Response {}
