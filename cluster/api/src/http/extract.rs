//! Axum extractors for a JSON body, query parameters and a path parameter. Invalid input is
//! rejected with the API's own error body.

use super::error::HttpError;
use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::request::Parts;
use saltern_api_types::ApiErrorCode;
use saltern_wire::Decoder;
use saltern_wire::limits::API_BODY_BYTES_MAX;
use serde::de::DeserializeOwned;

/// The maximum size of a [`SmallJsonBody`], in bytes. Strangers can send one on every connection.
const SMALL_BODY_BYTES_MAX: usize = 16 * 1024;

/// An extractor that parses the request body as JSON. It rejects bodies of more than
/// [`API_BODY_BYTES_MAX`] bytes.
pub struct JsonBody<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for JsonBody<T> {
    type Rejection = HttpError;

    async fn from_request(request: Request, _: &S) -> Result<Self, HttpError> {
        parse_json(request, API_BODY_BYTES_MAX, Decoder::MESSAGE).await.map(Self)
    }
}

/// An extractor like [`JsonBody`] for callers that are not authenticated, with a lower limit.
pub struct SmallJsonBody<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for SmallJsonBody<T> {
    type Rejection = HttpError;

    async fn from_request(request: Request, _: &S) -> Result<Self, HttpError> {
        parse_json(request, SMALL_BODY_BYTES_MAX, Decoder::STRANGER).await.map(Self)
    }
}

/// Parses the body of `request` as JSON. Fails if it is invalid, is longer than `bytes_max` or
/// exceeds the limits of `decoder`.
pub(crate) async fn parse_json<T: DeserializeOwned>(
    request: Request,
    bytes_max: usize,
    decoder: Decoder,
) -> Result<T, HttpError> {
    let too_long = |_| {
        let message = format!(
            "the request body is incomplete or exceeds the limit of {bytes_max} bytes; retry with \
             a smaller request"
        );
        HttpError::new(ApiErrorCode::Invalid, message)
    };

    let bytes = axum::body::to_bytes(request.into_body(), bytes_max).await.map_err(too_long)?;
    decoder.json(&bytes).map_err(|error| {
        HttpError::new(ApiErrorCode::Invalid, format!("invalid JSON request body: {error}"))
    })
}

/// An extractor that parses the query string into `T`, and rejects an invalid one with an API
/// error.
pub struct Query<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for Query<T> {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, HttpError> {
        Self::parse(&parts.uri)
    }
}

impl<T: DeserializeOwned> Query<T> {
    /// Parses the query string of `uri`. Fails with `Invalid` if it does not fit `T`.
    pub(crate) fn parse(uri: &axum::http::Uri) -> Result<Self, HttpError> {
        let parsed = axum::extract::Query::<T>::try_from_uri(uri);
        let to_error = |error: axum::extract::rejection::QueryRejection| {
            HttpError::new(
                ApiErrorCode::Invalid,
                format!("invalid query string: {}", error.body_text()),
            )
        };
        parsed.map(|query| Self(query.0)).map_err(to_error)
    }
}

/// An extractor for the single variable segment of a route's path.
pub struct PathPart(pub String);

impl<S: Send + Sync> FromRequestParts<S> for PathPart {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, HttpError> {
        let extracted = axum::extract::Path::<String>::from_request_parts(parts, state).await;
        extracted
            .map(|path| Self(path.0))
            .map_err(|error| HttpError::new(ApiErrorCode::Invalid, error.body_text()))
    }
}
