//! The `pillar` functions, which render for one minion. The caller must be an admin.

use super::arguments::Arguments;
use saltern_api_types::ApiError;
use saltern_render::Pillars;
use saltern_wire::id::MASTER_ID;
use saltern_wire::{MinionId, Value};

/// Runs `pillar.show_pillar`. As in Salt, any unknown keyword replaces the grain of that name.
pub(super) async fn show(pillars: &Pillars, arguments: &Arguments) -> Result<Value, ApiError> {
    let minion = subject(arguments)?;
    let pillarenv = arguments.parsed("pillarenv")?;
    let saltenv = arguments.parsed("saltenv")?;
    let grains = arguments.others(&["minion", "pillarenv", "saltenv"]);
    pillars.view_with_grains(&minion, pillarenv, saltenv, grains).await
}

/// Runs `pillar.show_top`.
pub(super) async fn top(pillars: &Pillars, arguments: &Arguments) -> Result<Value, ApiError> {
    let minion = subject(arguments)?;
    let saltenv = arguments.parsed("saltenv")?;
    pillars.top(&minion, saltenv).await
}

/// Returns the id to render for. If the call names no minion, it is the id of the masters.
fn subject(arguments: &Arguments) -> Result<MinionId, ApiError> {
    let named = arguments.text("minion")?.filter(|minion| minion != "*");
    Ok(MinionId::new(named.as_deref().unwrap_or(MASTER_ID))?)
}
