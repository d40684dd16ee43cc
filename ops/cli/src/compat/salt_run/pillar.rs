//! `pillar.show_pillar`.

use super::Given;
use crate::cli::{CliError, Session};
use saltern_client::{query, segment};
use saltern_wire::Value;
use saltern_wire::pillar::PillarView;

/// The value of the runner, and the exit code.
pub async fn show(mut given: Given, session: &mut Session) -> Result<(Value, u8), CliError> {
    let path = format!("/v1/minions/{}/pillar", segment(&given.need("minion")?));
    let parameters =
        given.named("pillarenv").map(|name| query(&[("pillarenv", &name)])).unwrap_or_default();
    given.end()?;
    let answer = session.client.get::<PillarView>(&path, &parameters).await?;
    Ok((session.fresh(answer)?.value, 0))
}
