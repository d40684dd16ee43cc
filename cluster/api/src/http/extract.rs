//! What handlers take out of a request, checked: a JSON body, query parameters, a part of the path.

use super::error::HttpError;
use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::request::Parts;
use saltern_wire::api::ApiErrorCode;
use saltern_wire::limits::API_BODY_BYTES_MAX;
use serde::de::DeserializeOwned;

/// A JSON body of at most [`API_BODY_BYTES_MAX`].
pub struct JsonBody<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for JsonBody<T> {
    type Rejection = HttpError;

    async fn from_request(request: Request, _: &S) -> Result<Self, HttpError> {
        let too_long = |_| {
            let message = format!(
                "the body cannot be read, or is longer than {API_BODY_BYTES_MAX} bytes: send less"
            );
            HttpError::new(ApiErrorCode::Invalid, message)
        };

        let bytes = axum::body::to_bytes(request.into_body(), API_BODY_BYTES_MAX)
            .await
            .map_err(too_long)?;
        let value = serde_json::from_slice(&bytes).map_err(|error| {
            HttpError::new(
                ApiErrorCode::Invalid,
                format!("the body is not what it should be: {error}"),
            )
        })?;
        Ok(Self(value))
    }
}

/// Query parameters.
pub struct Query<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for Query<T> {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, HttpError> {
        let parsed = axum::extract::Query::<T>::try_from_uri(&parts.uri);
        let refuse = |error: axum::extract::rejection::QueryRejection| {
            HttpError::new(
                ApiErrorCode::Invalid,
                format!("the query is not what it should be: {}", error.body_text()),
            )
        };
        parsed.map(|query| Self(query.0)).map_err(refuse)
    }
}

/// The one variable part of a path.
pub struct PathPart(pub String);

impl<S: Send + Sync> FromRequestParts<S> for PathPart {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, HttpError> {
        let taken = axum::extract::Path::<String>::from_request_parts(parts, state).await;
        taken
            .map(|path| Self(path.0))
            .map_err(|error| HttpError::new(ApiErrorCode::Invalid, error.body_text()))
    }
}
