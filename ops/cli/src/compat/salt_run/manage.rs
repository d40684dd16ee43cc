//! The `manage.*` runners, which list connected and disconnected minions, and `mine.get`.
//!
//! The masters track which minions are connected, so no minion is pinged. A minion whose master
//! does not respond counts as down and is named in a warning.

use super::RunnerArguments;
use crate::cli::{CliError, EXIT_NO_MATCH, Session, lookup};
use saltern_wire::api::{MinionList, MinionView, Presence};
use saltern_wire::mine::MineEntry;
use saltern_wire::target::glob::Glob;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{Map, Value};
use serde_json::json;

/// Executes the runner `manage.<verb>` and returns its result and the exit code.
///
/// Fails if the arguments are invalid, `tgt_type` is not `glob`, or the minions cannot be listed.
pub async fn run(
    verb: &str,
    mut arguments: RunnerArguments,
    session: &mut Session,
) -> Result<(Value, u8), CliError> {
    let glob = Glob::new(arguments.take("tgt").as_deref().unwrap_or("*"));
    if let Some(kind) = arguments.take_keyword("tgt_type").filter(|kind| kind != "glob") {
        return Err(CliError::Usage(format!(
            "manage.{verb} supports only tgt_type=glob, not {kind}; pass a glob, or use `saltern \
             minion list`"
        )));
    }

    // Accept Salt's timeouts but ignore them, since no minion is pinged.
    for name in ["timeout", "gather_job_timeout"] {
        arguments.take_number(name)?;
    }

    arguments.reject_unused()?;
    let response = session.client.get("/v1/minions", "").await?;

    let list: MinionList = session.unwrap_response(response)?;
    let minions: Vec<&MinionView> =
        list.minions.iter().filter(|minion| glob.matches(minion.id.as_str())).collect();

    // A minion's presence is unknown if its master does not respond.
    let unknown = ids_by_presence(&minions, |presence| presence == Presence::Unknown);
    if !unknown.is_empty() {
        let responding =
            format!("only {} of {} masters responded", list.masters_heard, list.masters_all);
        session.screen.warn(&format!(
            "cannot determine whether these minions are up, because {responding}: {}; check \
             `saltern cluster status`",
            unknown.join(", ")
        ))?;
    }

    let up = ids_by_presence(&minions, |presence| presence == Presence::Connected);
    let down = ids_by_presence(&minions, |presence| presence != Presence::Connected);
    let value = match verb {
        "status" => json!({ "up": up, "down": down }),
        "versions" => versions(&minions),
        "up" | "present" | "alived" | "joined" | "list_state" => json!(up),
        // The remaining runners are `down` and its synonyms.
        _ => json!(down),
    };

    Ok((value, 0))
}

/// Returns the ids of the minions whose presence satisfies `predicate`.
fn ids_by_presence(minions: &[&MinionView], predicate: impl Fn(Presence) -> bool) -> Vec<String> {
    minions
        .iter()
        .filter(|minion| predicate(minion.presence))
        .map(|minion| minion.id.to_string())
        .collect()
}

/// Builds the result of `manage.versions`, which groups the minions by whether they run this
/// program's version, run another version, or are offline.
fn versions(minions: &[&MinionView]) -> Value {
    let own_version = env!("CARGO_PKG_VERSION");
    let mut groups = Map::new();
    groups.insert("Master".into(), own_version.into());

    for minion in minions {
        let heading = match (&minion.version, minion.presence) {
            (Some(version), Presence::Connected) if version == own_version => "Up to date",
            (Some(_), Presence::Connected) => "Other version",
            _ => "Minion offline",
        };
        let entry = match (heading, &minion.version) {
            ("Minion offline", _) | (_, None) => Value::Null,
            (_, Some(version)) => version.as_str().into(),
        };
        let group = groups.entry(heading).or_insert_with(|| json!({}));
        if let Value::Object(group) = group {
            group.insert(minion.id.to_string(), entry);
        }
    }

    groups.into()
}

/// Executes `mine.get TARGET FUNCTION`. Returns the mine data by minion, and the exit code, which
/// is `EXIT_NO_MATCH` if there is no data.
///
/// Fails if the arguments are invalid or a request to the masters fails.
pub async fn mine(
    mut arguments: RunnerArguments,
    session: &mut Session,
) -> Result<(Value, u8), CliError> {
    let target = arguments.take_required("tgt")?;
    let function = arguments.take_required("fun")?;
    let kind = arguments.take("tgt_type").unwrap_or_else(|| "glob".into());
    arguments.reject_unused()?;

    let kind = TargetKind::parse(&kind).map_err(|error| CliError::Usage(error.to_string()))?;
    let typed_target = Target::new(kind, target.clone());
    let parameters = crate::cli::target::mine_query(&typed_target, &function);
    let response = session.client.get("/v1/mine", &parameters).await?;

    let entries: Vec<MineEntry> = session.unwrap_response(response)?;

    // Report the minion ids in the target that match no minion. That also gives the exit code.
    let code = lookup::report_unmatched(
        &lookup::find_unmatched_ids(&typed_target, session).await?,
        session,
    )?;
    let code = if entries.is_empty() { EXIT_NO_MATCH } else { code };

    let by_minion: Map =
        entries.into_iter().map(|entry| (entry.minion.to_string(), entry.value)).collect();
    Ok((by_minion.into(), code))
}
