//! `manage.*` and `mine.get`: which minions are there, and what they published.
//!
//! Presence is what masters know, so no minion is pinged. A minion whose master does not answer
//! counts as down, and is named.

use super::Given;
use crate::cli::{CliError, EXIT_NO_MATCH, Session, lookup};
use saltern_client::query;
use saltern_wire::api::{MinionList, MinionView, Presence};
use saltern_wire::mine::MineEntry;
use saltern_wire::target::glob::Glob;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{Map, Value};
use serde_json::json;

/// The value of a runner, and the exit code.
pub async fn run(
    verb: &str,
    mut given: Given,
    session: &mut Session,
) -> Result<(Value, u8), CliError> {
    let glob = Glob::new(given.take("tgt").as_deref().unwrap_or("*"));
    if let Some(kind) = given.named("tgt_type").filter(|kind| kind != "glob") {
        return Err(CliError::Usage(format!(
            "manage.{verb} takes tgt as a glob, not as {kind}: use saltern minion list"
        )));
    }

    // Presence needs no patience.
    for name in ["timeout", "gather_job_timeout"] {
        given.number(name)?;
    }

    given.end()?;
    let answer = session.client.get("/v1/minions", "").await?;

    let list: MinionList = session.fresh(answer)?;
    let minions: Vec<&MinionView> =
        list.minions.iter().filter(|minion| glob.matches(minion.id.as_str())).collect();
    let unknown = names(&minions, |presence| presence == Presence::Unknown);
    if !unknown.is_empty() {
        let heard = format!("{} of {} masters answer", list.masters_heard, list.masters_all);
        session.screen.warn(&format!(
            "it is unknown whether these are up, {heard}: {}",
            unknown.join(", ")
        ))?;
    }

    let up = names(&minions, |presence| presence == Presence::Connected);
    let down = names(&minions, |presence| presence != Presence::Connected);
    let value = match verb {
        "status" => json!({ "up": up, "down": down }),
        "versions" => versions(&minions),
        "up" | "present" | "alived" | "joined" | "list_state" => json!(up),
        _ => json!(down),
    };

    Ok((value, 0))
}

fn names(minions: &[&MinionView], is: impl Fn(Presence) -> bool) -> Vec<String> {
    minions
        .iter()
        .filter(|minion| is(minion.presence))
        .map(|minion| minion.id.to_string())
        .collect()
}

/// Minions by what their version means beside this program's.
fn versions(minions: &[&MinionView]) -> Value {
    let own = env!("CARGO_PKG_VERSION");
    let mut out = Map::new();
    out.insert("Master".into(), own.into());

    for minion in minions {
        let heading = match (&minion.version, minion.presence) {
            (Some(version), Presence::Connected) if version == own => "Up to date",
            (Some(_), Presence::Connected) => "Other version",
            _ => "Minion offline",
        };
        let entry = match (heading, &minion.version) {
            ("Minion offline", _) | (_, None) => Value::Null,
            (_, Some(version)) => version.as_str().into(),
        };
        let group = out.entry(heading).or_insert_with(|| json!({}));
        if let Value::Object(group) = group {
            group.insert(minion.id.to_string(), entry);
        }
    }

    out.into()
}

/// `mine.get TARGET FUNCTION`.
pub async fn mine(mut given: Given, session: &mut Session) -> Result<(Value, u8), CliError> {
    let target = given.need("tgt")?;
    let function = given.need("fun")?;
    let kind = given.take("tgt_type").unwrap_or_else(|| "glob".into());
    given.end()?;
    let named =
        Target { kind: TargetKind::named(&kind).unwrap_or_default(), expression: target.clone() };
    let kind = match kind.as_str() {
        "pcre" => "regex",
        other => other,
    };
    let parameters = query(&[("kind", kind), ("target", &target), ("function", &function)]);
    let answer = session.client.get("/v1/mine", &parameters).await?;

    let entries: Vec<MineEntry> = session.fresh(answer)?;
    let code = lookup::report_unmatched(&lookup::unmatched(&named, session).await?, session)?;
    let code = if entries.is_empty() { EXIT_NO_MATCH } else { code };
    Ok((
        entries
            .into_iter()
            .map(|entry| (entry.minion.to_string(), entry.value))
            .collect::<Map>()
            .into(),
        code,
    ))
}
