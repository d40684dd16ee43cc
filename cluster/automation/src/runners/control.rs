//! The arguments of `state.pause`, `state.resume` and `state.soft_kill`.
//!
//! The state machine checks that the orchestration is open, and that the caller may control it.

use super::arguments::Arguments;
use super::invalid;
use saltern_api_types::ApiError;
use saltern_model::automation::orchestration::{ALL_STATES, ControlRequest};
use saltern_wire::JobId;
use saltern_wire::runner::Control;

/// The maximum length of a state's ID, in bytes. The orchestration's record stores it.
const STATE_ID_BYTES_MAX: usize = 256;

/// Returns the request that a call with these `arguments` makes.
pub(super) fn plan(control: Control, arguments: &Arguments) -> Result<ControlRequest, ApiError> {
    let jid: JobId = arguments.text_or("jid", "")?.parse().map_err(invalid)?;

    let state_id = arguments.text_or("state_id", ALL_STATES)?;
    if state_id.len() > STATE_ID_BYTES_MAX {
        let advice = format!("specify an ID of at most {STATE_ID_BYTES_MAX} bytes");
        return Err(arguments.wrong("state_id", &advice));
    }

    // As in Salt, a duration of 0 is no duration.
    let duration = arguments.number("duration")?.filter(|seconds| *seconds > 0);
    let Ok(duration_seconds) = duration.map(u32::try_from).transpose() else {
        return Err(arguments.wrong("duration", "leave it out to pause until state.resume"));
    };
    Ok(ControlRequest { jid, control, state_id, duration_seconds })
}
