//! Streams a backup to an operator.

use super::Api;
use crate::http::{HttpError, Operator};
use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use bytes::Bytes;
use saltern_members::backup::archive::{ArchiveWriteError, write};
use saltern_wire::api::ApiErrorCode;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, mpsc};

/// How long it may take to make sure that this master knows everything that was acknowledged.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// Sections on their way: what one side makes while the other one sends.
const SECTIONS_QUEUED_MAX: usize = 8;

/// `GET /v1/snapshot`: an archive of the truth, which holds everything that was acknowledged before
/// the request. An error while it is written ends the answer early; a whole archive has an end.
pub async fn save(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
) -> Result<Response, HttpError> {
    let place = place(&api)?;
    api.consensus.confirm(CONFIRM_TIMEOUT).await?;

    let survey = api.files.survey().await;
    if survey
        .status(api.consensus.id())
        .is_some_and(|own| own.missing > own.lost && own.error.is_some())
    {
        let message =
            "this master lacks revisions of files that belong into a backup: ask another master";
        return Err(HttpError::new(ApiErrorCode::Busy, message));
    }

    api.note(&operator, "snapshot.save", &api.credentials.name, None).await;
    tracing::info!(operator = operator.name, revision = %api.consensus.revision(), "writing an archive for an operator");
    let (sender, receiver) = mpsc::channel(SECTIONS_QUEUED_MAX);
    let disk_work = api.consensus.group().machine().disk_work().clone();
    let working = Arc::clone(&api);

    // Ends with its receiver, which is the answer's body, or with the master.
    api.tasks.spawn(async move {
        // If the error cannot be sent, the client notices that the archive has no end.
        let _ = disk_work.run(move || send(&working, &sender, place)).await;
    });
    let sections = futures::stream::unfold(receiver, |mut receiver| async {
        Some((receiver.recv().await?, receiver))
    });
    let mut response = Response::new(Body::from_stream(sections));
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    Ok(response)
}

fn send(api: &Api, sender: &mpsc::Sender<io::Result<Bytes>>, _place: OwnedSemaphorePermit) {
    let mut sink = |piece: Vec<u8>| {
        let stopping = api.stop.is_cancelled();
        let sent = !stopping && sender.blocking_send(Ok(Bytes::from(piece))).is_ok();
        if sent { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };

    match write(&api.files, &api.credentials, &mut sink) {
        Ok(written) => {
            tracing::info!(revision = %written.revision, bytes = written.bytes, "wrote an archive")
        }
        Err(ArchiveWriteError::Unwanted) => {
            tracing::info!("the client stopped reading the archive")
        }
        Err(
            error @ (ArchiveWriteError::Store(_)
            | ArchiveWriteError::Files(_)
            | ArchiveWriteError::NotBootstrapped),
        ) => {
            tracing::error!(%error, "an archive was not written to its end");
            // The client may be gone as well.
            let _ = sender.blocking_send(Err(io::Error::other(error.to_string())));
        }
    }
}

fn place(api: &Api) -> Result<OwnedSemaphorePermit, HttpError> {
    Arc::clone(&api.backups).try_acquire_owned().map_err(|_| {
        let message =
            "this master is writing another backup: wait for its end, or ask another master";
        HttpError::new(ApiErrorCode::Busy, message)
    })
}
