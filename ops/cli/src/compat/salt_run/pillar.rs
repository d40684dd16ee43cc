//! The `pillar.show_pillar` runner.

use super::RunnerArguments;
use crate::cli::{CliError, Session};
use saltern_client::{query, segment};
use saltern_wire::Value;
use saltern_wire::pillar::PillarView;

/// Executes `pillar.show_pillar`. Returns the minion's pillar, with secrets masked, and the exit
/// code.
///
/// Fails if the arguments are invalid or the pillar cannot be read.
pub async fn show(
    mut arguments: RunnerArguments,
    session: &mut Session,
) -> Result<(Value, u8), CliError> {
    let path = format!("/v1/minions/{}/pillar", segment(&arguments.take_required("minion")?));
    let parameters = arguments
        .take_keyword("pillarenv")
        .map(|name| query(&[("pillarenv", &name)]))
        .unwrap_or_default();
    arguments.reject_unused()?;
    let response = session.client.get::<PillarView>(&path, &parameters).await?;
    Ok((session.unwrap_response(response)?.value, 0))
}
