//! Fetches the values of a job's sealed arguments, and masks the credentials among them (ADR 121).
//!
//! Every minion can read a broadcast job, so the job holds only ciphertext. A master opens it for a
//! minion whose return it still awaits. The values stay in the memory of the job's process.

use super::engine::RunLocation;
use crate::masters::RequestError;
use crate::secrets::KnownSecrets;
use saltern_modules::{Context, Invocation};
use saltern_wire::pillar::PillarRequest;
use saltern_wire::sealed_call::credentials;
use saltern_wire::session::{Call, CallResponse};
use saltern_wire::{Decoder, JobId, Value, sensitive};

/// The reason why the sealed arguments of a job stay sealed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SealedArgumentsError {
    /// No master has sent the values, for this reason.
    #[error("Cannot get the job's sealed arguments: {0}")]
    Unavailable(RequestError),
    /// The response does not fit the job's arguments.
    #[error(
        "the master sent other values than the job has sealed; this is a bug, please report it"
    )]
    UnexpectedResponse,
}

/// Returns the request for the sealed values in `call`, which belongs to the job `jid`. Returns
/// `None` if the call has none.
pub fn sealed_arguments_request(jid: JobId, call: &Invocation) -> Option<Call> {
    let request =
        PillarRequest { job: Some(jid), arguments_only: true, ..PillarRequest::default() };
    sensitive::is_among(&call.arguments, &call.keywords).then_some(Call::Pillar(request))
}

/// Puts the values from `response`, the answer to [`sealed_arguments_request`], into `call`.
///
/// Fails with a message for the operator if no master has sent them.
pub fn fill_sealed_arguments(
    call: &mut Invocation,
    response: Result<CallResponse, RequestError>,
) -> Result<(), SealedArgumentsError> {
    let CallResponse::Pillar(part) = response.map_err(SealedArgumentsError::Unavailable)? else {
        return Err(SealedArgumentsError::UnexpectedResponse);
    };

    let values: Vec<Value> =
        Decoder::RECORD.json(&part.bytes).map_err(|_| SealedArgumentsError::UnexpectedResponse)?;
    let mut values = values.into_iter();
    sensitive::replace(&mut call.arguments, &mut call.keywords, |_| {
        values.next().ok_or(SealedArgumentsError::UnexpectedResponse)
    })
}

/// Opens the sealed arguments of `call`, and masks the credentials in its pillar from now on.
///
/// Fails if no master sends the values, or if the credentials cannot be saved.
pub(super) async fn prepare_arguments(
    context: &Context,
    location: &RunLocation,
    call: &mut Invocation,
) -> Result<(), String> {
    if let Some(request) = context.job.and_then(|jid| sealed_arguments_request(jid, call)) {
        let masters = location.masters.clone().ok_or("the job has no connection to a master")?;
        let response = tokio::task::spawn_blocking(move || masters.send_and_wait(request)).await;
        let response = response.map_err(|error| error.to_string())?;
        fill_sealed_arguments(call, response).map_err(|error| error.to_string())?;
    }

    let credentials = credentials(call);
    if credentials.is_empty() {
        return Ok(());
    }

    let known = KnownSecrets::load(&location.data_dir);
    known.hide(credentials);
    known.save_if_new()
}
