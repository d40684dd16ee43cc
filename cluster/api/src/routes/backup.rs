//! The route that streams a backup archive to an operator.

use super::Api;
use crate::http::{HttpError, Operator};
use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use bytes::Bytes;
use saltern_api_types::ApiErrorCode;
use saltern_members::backup::archive::{ArchiveWriteError, write};
use saltern_system::panic;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, mpsc};

/// The longest time to wait for a majority to confirm that this master has every acknowledged
/// write.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of archive sections queued between the writer and the HTTP response. The
/// queue lets writing and sending overlap.
const SECTIONS_QUEUED_MAX: usize = 8;

/// Handles `GET /v1/backup`: streams a backup archive that contains every write acknowledged
/// before the request.
///
/// An error during writing cuts the response short. The client detects that because a complete
/// archive has an end marker.
///
/// Fails if no majority confirms that this master is current. Fails with `Busy` if another backup
/// is running or this master cannot fetch file revisions that belong in the backup.
pub async fn save(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
) -> Result<Response, HttpError> {
    let permit = acquire_backup_permit(&api)?;
    api.consensus.confirm(CONFIRM_TIMEOUT).await?;

    // Refuse if this master has failed to fetch file revisions that other masters still have.
    // `missing` counts the revisions that this master lacks, and `lost` those of them that no
    // master has.
    let survey = api.files.survey().await;
    if survey
        .status(api.consensus.id())
        .is_some_and(|own| own.missing > own.lost && own.error.is_some())
    {
        let message = "cannot create a backup: this master is missing file revisions and cannot \
                       fetch them; use another master, and see runbook/files-lag.md in the \
                       documentation";
        return Err(HttpError::new(ApiErrorCode::Busy, message));
    }

    api.record_audit(&operator, "backup.save", &api.credentials.name, None).await;
    tracing::info!(
        operator = operator.name,
        log_index = %api.consensus.revision(),
        "sending a backup to an API client"
    );

    let (sender, receiver) = mpsc::channel(SECTIONS_QUEUED_MAX);
    let disk_work = api.consensus.group().machine().disk_work().clone();
    let writer_api = Arc::clone(&api);

    // The writer stops when the response body, which owns the receiver, is dropped, or when the
    // master stops.
    api.tasks.spawn(panic::inherit(async move {
        // If the writer fails to run, the client notices that the archive has no end marker.
        let _ = disk_work.run(move || write_archive(&writer_api, &sender, permit)).await;
    }));

    // Stream the sections of the archive as the writer produces them.
    let sections = futures::stream::unfold(receiver, |mut receiver| async {
        Some((receiver.recv().await?, receiver))
    });
    let mut response = Response::new(Body::from_stream(sections));
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    Ok(response)
}

/// Writes the backup archive into `sender`, section by section, while holding the backup permit.
/// Blocks until the archive is complete, the client disconnects or the master stops.
fn write_archive(
    api: &Api,
    sender: &mpsc::Sender<io::Result<Bytes>>,
    _permit: OwnedSemaphorePermit,
) {
    let mut sink = |section: Vec<u8>| {
        let stopping = api.stop.is_cancelled();
        let sent = !stopping && sender.blocking_send(Ok(Bytes::from(section))).is_ok();
        if sent { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };

    match write(&api.files, &api.credentials, &mut sink) {
        Ok(written) => {
            let log_index = written.revision;
            tracing::info!(%log_index, bytes = written.bytes, "backup sent to the API client")
        }
        Err(ArchiveWriteError::ReceiverGone) => {
            tracing::info!("backup cancelled because the API client disconnected")
        }
        Err(
            error @ (ArchiveWriteError::Store(_)
            | ArchiveWriteError::Files(_)
            | ArchiveWriteError::NotBootstrapped),
        ) => {
            tracing::error!(%error, "cannot finish the backup, so the client's copy is incomplete; \
                                     run `saltern backup save` again");
            // Sending fails if the client has disconnected too, which needs no handling.
            let _ = sender.blocking_send(Err(io::Error::other(error.to_string())));
        }
    }
}

/// Takes the permit for writing a backup, or fails with `Busy` if another backup is running.
fn acquire_backup_permit(api: &Api) -> Result<OwnedSemaphorePermit, HttpError> {
    Arc::clone(&api.backups).try_acquire_owned().map_err(|_| {
        let message =
            "this master is already writing a backup; wait for it to finish, or use another \
             master";
        HttpError::new(ApiErrorCode::Busy, message)
    })
}
