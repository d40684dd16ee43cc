//! The warnings in the cluster's status: problems that are not visible on any single master's row.

use super::Api;
use saltern_api_types::reactor::{failure_text, is_failing, is_rule, pause_text};
use saltern_api_types::stall::{RuleLoop, STALL_CHECK, Stall, StallKind};
use saltern_api_types::wording::automation_command;
use saltern_api_types::{ClusterWarning, Resource};
use saltern_model::access::{Provider, ReadScope};
use saltern_model::automation::orchestration::OrchestrationSummary;
use saltern_model::automation::window::WindowView;
use saltern_model::automation::{Automation, DefinitionKind, PauseReason};
use saltern_model::rollout::{RolloutStatus, RolloutSummary};
use saltern_model::settings::ConfiguredSettings;
use saltern_wire::master::{MasterList, master_name};
use saltern_wire::text::plural;
use saltern_wire::{LogicalTime, MasterId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum number of environments whose hidden or broken files get a warning. Branches tend to
/// repeat those of `base`.
const ENVIRONMENT_WARNINGS_MAX: usize = 5;

/// The maximum number of automations that get a warning.
const RULE_WARNINGS_MAX: usize = 5;

/// The maximum number of stalls that get a warning. One dead host can cause many.
const STALL_WARNINGS_MAX: usize = 10;

/// Collects the cluster-wide warnings for the status.
///
/// `configured` holds the cluster settings from the configuration file of each master that
/// responded. `reachable` is the set of masters that respond to probes. Only the minions in
/// `scope` are named.
pub(super) fn collect(
    api: &Api,
    master_list: &MasterList,
    configured: &BTreeMap<MasterId, ConfiguredSettings>,
    reachable: &BTreeSet<MasterId>,
    scope: &ReadScope,
) -> Vec<ClusterWarning> {
    let settings = api.consensus.tables().settings();
    let mut warnings = Vec::new();

    // Warn about file roots that no reachable master is watching.
    for unwatched in api.followers.unwatched_roots(reachable) {
        warnings.push(ClusterWarning {
            check: "sources".into(),
            subject: unwatched.master.clone(),
            about: Some(Resource::Master(unwatched.master.clone())),
            text: unwatched.to_string(),
            remedy: unwatched.remedy(),
            is_error: true,
        });
    }

    for stale in api.consensus.tables().revisions().stale {
        let first = stale.environments.first().cloned();
        warnings.push(ClusterWarning {
            check: "sources".into(),
            subject: "cluster".into(),
            about: first.map(|name| Resource::Environment { tree: stale.tree, name }),
            text: stale.to_string(),
            remedy: "see runbook/stale-environment.md in the documentation".into(),
            is_error: false,
        });
    }
    if let Some(level) = saltern_consensus::feature_level::available(&api.consensus) {
        warnings.push(ClusterWarning {
            check: "versions".into(),
            subject: "cluster".into(),
            about: Some(Resource::Masters),
            text: format!("feature level {level} is available, but not active"),
            remedy: format!(
                "once you no longer want to go back to the previous version, run `saltern cluster \
                 activate-level {level}`"
            ),
            is_error: false,
        });
    }
    warnings.extend(hidden_sls_files(api));
    warnings.extend(broken_files(api));
    warnings.extend(missing_providers(api, master_list));
    warnings.extend(super::certificates::warnings(api));
    warnings.extend(super::clock::warning(super::clock::status(api)));

    let automations = api.consensus.tables().automations();
    let now = api.consensus.now();
    warnings.extend(api.consensus.tables().cluster_freeze().map(|freeze| ClusterWarning {
        check: "freezes".into(),
        subject: "cluster".into(),
        about: Some(Resource::ClusterFreeze),
        text: format!(
            "a restore or recovery has frozen rules, schedules, returners, peer calls and \
             automatic state runs since {}",
            freeze.since.to_the_second()
        ),
        remedy: format!("unless this is a practice restore: {}", freeze.owner.remedy()),
        is_error: false,
    }));
    let stalls = api.automations.stalls(scope);
    warnings.extend(stall_warnings(&stalls, now));
    let loops = api.automations.loops(scope);
    warnings.extend(loops.iter().take(RULE_WARNINGS_MAX).map(RuleLoop::warning));

    // The stall of a returner already says that its writes fail.
    let mut others = automations.clone();
    for stall in stalls.iter().filter(|stall| stall.kind == StallKind::Returner) {
        others.retain(|row| row.definition.id.0 != stall.subject);
    }
    warnings.extend(rule_warnings(&others, now));
    let windows = api.consensus.tables().windows();
    warnings.extend(window_warnings(&windows, &automations, settings.event_retention(), now));

    // The status must stay available even if the orchestrations or rollouts cannot be read.
    let only_open = true;
    let open = api.consensus.tables().orchestrations(None, usize::MAX, only_open, &|_| true);
    warnings.extend(orchestration_warnings(&open.unwrap_or_default()));
    let rollouts = api.consensus.tables().rollouts(&ReadScope::default()).unwrap_or_default();
    let mut about_rollouts: Vec<_> = rollouts.iter().filter_map(rollout_warning).collect();
    about_rollouts.sort_by_key(|warning| !warning.is_error);
    warnings.extend(about_rollouts.into_iter().take(RULE_WARNINGS_MAX));

    // Warn about settings in a master's configuration that the replicated settings override.
    for (master, configured) in configured {
        for overridden in settings.overridden(configured) {
            warnings.push(ClusterWarning {
                check: "settings".into(),
                subject: master_name(Some(master_list), *master),
                about: Some(Resource::Settings),
                text: overridden.to_string(),
                remedy: overridden.remedy(),
                is_error: true,
            });
        }
    }

    if settings.auto_accept {
        let is_configured =
            |keys: &ConfiguredSettings| keys.get("auto_accept") == Some(&true.into());
        let masters: Vec<String> = (configured.iter())
            .filter(|(_, keys)| is_configured(keys))
            .map(|(master, _)| master_name(Some(master_list), *master))
            .collect();
        warnings.push(auto_accept_warning(&masters));
    }

    warnings
}

/// Returns a warning for each identity provider that an access rule names, and that this master
/// lacks. A restore brings back the rules, but not the master's configuration.
fn missing_providers(api: &Api, master_list: &MasterList) -> Vec<ClusterWarning> {
    let rules = api.consensus.tables().access_rules();
    let mut warnings = Vec::new();
    for (provider, is_configured) in [
        (Provider::Ldap, api.providers.ldap.is_some()),
        (Provider::Pam, api.providers.pam.is_some()),
        (Provider::Oidc, api.providers.oidc.is_some()),
    ] {
        if !is_configured && rules.rules.iter().any(|rule| rule.provider == provider) {
            warnings.push(ClusterWarning {
                check: "access".into(),
                subject: master_name(Some(master_list), api.consensus.id()),
                about: Some(Resource::Master(master_name(Some(master_list), api.consensus.id()))),
                text: format!(
                    "access rules name the provider {provider}, which this master lacks, so their \
                     users cannot sign in here"
                ),
                remedy: format!(
                    "set auth_{provider} in master.yaml and restart, or remove the rules"
                ),
                is_error: false,
            });
        }
    }
    warnings
}

/// Returns a warning for each environment in which one source hides an SLS file of another. Other
/// files get none, because most repositories have a README.
fn hidden_sls_files(api: &Api) -> Vec<ClusterWarning> {
    let environments = api.consensus.tables().environments();
    let warnings = environments.iter().filter_map(|record| {
        let file = record.hidden.iter().find(|file| file.path.ends_with(".sls"))?;
        Some(ClusterWarning {
            check: "sources".into(),
            subject: format!("{}/{}", record.tree, record.name),
            about: Some(Resource::Environment { tree: record.tree, name: record.name.clone() }),
            text: file.to_string(),
            remedy: "unless that is intended, rename or remove one of the files; `saltern files \
                     environments` lists the hidden files"
                .into(),
            is_error: false,
        })
    });
    warnings.take(ENVIRONMENT_WARNINGS_MAX).collect()
}

/// Returns a warning for each environment with files that are broken or were left out.
fn broken_files(api: &Api) -> Vec<ClusterWarning> {
    let environments = api.consensus.tables().environments();
    let warnings = environments.iter().filter_map(|record| {
        Some(ClusterWarning {
            check: "sources".into(),
            subject: format!("{}/{}", record.tree, record.name),
            about: Some(Resource::Environment { tree: record.tree, name: record.name.clone() }),
            text: record.warnings.first()?.message.clone(),
            remedy: "fix the file, or exempt it with sls_check_ignore or file_ignore_glob; \
                     `saltern files environments` lists such files"
                .into(),
            is_error: false,
        })
    });
    warnings.take(ENVIRONMENT_WARNINGS_MAX).collect()
}

/// Returns a warning for the first few `stalls`, and one that counts the others.
fn stall_warnings(stalls: &[Stall], now: LogicalTime) -> Vec<ClusterWarning> {
    let shown = stalls.iter().take(STALL_WARNINGS_MAX);
    let mut warnings: Vec<_> = shown.map(|stall| stall.warning(now)).collect();

    let omitted = stalls.len().saturating_sub(STALL_WARNINGS_MAX);
    if omitted > 0 {
        warnings.push(ClusterWarning {
            check: STALL_CHECK.into(),
            subject: "cluster".into(),
            about: None,
            text: format!("further work is stalled ({omitted} more)"),
            remedy: "end the stalls that are listed, and check again".into(),
            is_error: false,
        });
    }
    warnings
}

/// Returns a warning for the oldest few of the `open` orchestrations that are paused.
///
/// A warning has only the id, because every viewer can read the cluster's status.
fn orchestration_warnings(open: &[OrchestrationSummary]) -> Vec<ClusterWarning> {
    let warning = |summary: &OrchestrationSummary| ClusterWarning {
        check: "orchestrations".into(),
        subject: summary.jid.to_string(),
        about: Some(Resource::Orchestration(summary.jid)),
        text: "the orchestration is paused".into(),
        remedy: format!("run `saltern orchestration resume {}`, or kill it", summary.jid),
        is_error: false,
    };
    let paused = open.iter().rev().filter(|summary| summary.paused_by.is_some());
    paused.take(RULE_WARNINGS_MAX).map(warning).collect()
}

/// Returns the warning that `auto_accept` is on. `configuring_masters` have it in their
/// configuration, which would disagree with the cluster if only the setting were turned off.
fn auto_accept_warning(configuring_masters: &[String]) -> ClusterWarning {
    let action = if configuring_masters.is_empty() {
        "run `saltern config set auto_accept false`".to_owned()
    } else {
        format!(
            "remove `auto_accept: true` from the configuration of {}, and restart each in turn",
            configuring_masters.join(", ")
        )
    };
    ClusterWarning {
        check: "settings".into(),
        subject: "cluster".into(),
        about: Some(Resource::Settings),
        text:
            "auto_accept is on: every host that can reach a master becomes a minion and receives \
               its pillar"
                .into(),
        remedy: format!("unless this is a test cluster, {action}"),
        is_error: false,
    }
}

/// Returns a warning if `rollout` needs an operator, or has stopped and is not over yet. It is an
/// error if the rollback has failed.
///
/// The warning lacks the reason for a stop, because every viewer can read the cluster's status.
fn rollout_warning(rollout: &RolloutSummary) -> Option<ClusterWarning> {
    let mut text = format!("the rollout has the status \"{}\"", rollout.status);
    let mut remedy = format!("review it with `saltern rollout show {}`", rollout.id);
    if rollout.needs_unfreezing() {
        let frozen = plural(rollout.frozen, "minion");
        text += &format!(", and keeps automatic state runs off {frozen}");
        remedy += ", fix or revert the change";
    }

    match rollout.needed_control() {
        Some(control) => remedy += &format!(", and run `{}`", control.command_line(rollout.id)),
        None if rollout.stop.is_some() && !rollout.status.has_ended() => {}
        None => return None,
    }
    Some(ClusterWarning {
        check: "rollouts".into(),
        subject: rollout.id.to_string(),
        about: Some(Resource::Rollout(rollout.id)),
        text,
        remedy,
        is_error: rollout.status == RolloutStatus::RollbackFailed,
    })
}

/// Returns a warning for the first few `windows` that are in use and never open again, or that open
/// too late for the events that reach a rule at `now`. Events are kept for `retention`.
fn window_warnings(
    windows: &[WindowView],
    automations: &[Automation],
    retention: Duration,
    now: LogicalTime,
) -> Vec<ClusterWarning> {
    let warning = |window: &WindowView| {
        if window.open || window.paused || window.pending || window.used_by.is_empty() {
            return None;
        }

        let mut definitions = automations.iter().map(|automation| &automation.definition);
        let has_rule =
            definitions.any(|each| is_rule(&each.kind) && each.window() == Some(&window.name));
        let (text, remedy) = match window.next_opening {
            None => (
                "the window does not open again, so the work that uses it never begins",
                "push other times for it; `saltern automation list --kind window` shows what uses \
                 it",
            ),
            Some(opening) if has_rule && opening.since(now) > retention => (
                "the events that wait for the window will be deleted before it opens",
                "raise keep_events_seconds and keep_jobs_seconds, or open the window earlier",
            ),
            Some(_) => return None,
        };

        Some(ClusterWarning {
            check: "windows".into(),
            subject: window.name.to_string(),
            about: Some(Resource::Automation(window.name.clone())),
            text: text.into(),
            remedy: remedy.into(),
            is_error: false,
        })
    };
    windows.iter().filter_map(warning).take(RULE_WARNINGS_MAX).collect()
}

/// Returns warnings about the automations that are paused or failing, with errors first.
fn rule_warnings(automations: &[Automation], now: LogicalTime) -> Vec<ClusterWarning> {
    let mut warnings: Vec<_> =
        automations.iter().filter_map(|automation| rule_warning(automation, now)).collect();
    warnings.sort_by_key(|warning| !warning.is_error);

    let omitted = warnings.len().saturating_sub(RULE_WARNINGS_MAX);
    warnings.truncate(RULE_WARNINGS_MAX);
    if omitted > 0 {
        warnings.push(ClusterWarning {
            check: "automations".into(),
            subject: "cluster".into(),
            about: None,
            text: format!("further automations are paused or failing ({omitted} more)"),
            remedy: "list them with `saltern automation list`".into(),
            is_error: false,
        });
    }
    warnings
}

/// Returns a warning if `automation` is paused or has failed recently.
///
/// The warning omits the error message, because every viewer can read the cluster's status.
fn rule_warning(automation: &Automation, now: LogicalTime) -> Option<ClusterWarning> {
    let noun = automation.definition.noun();
    let id = &automation.definition.id;
    let resume = automation_command("resume", id);
    let resume_in_time = format!("run `{resume}` before the waiting events expire");
    let (check, if_paused) = match automation.definition.kind {
        DefinitionKind::Schedule(_) => {
            ("schedules", format!("it does not run until you run `{resume}`"))
        }
        DefinitionKind::Window(_) => {
            ("windows", format!("it stays closed until you run `{resume}`"))
        }
        DefinitionKind::Peers(_) => {
            ("peers", format!("peer calls are refused until you run `{resume}`"))
        }
        DefinitionKind::Returner(_) => ("returners", resume_in_time),
        DefinitionKind::Rule(_)
        | DefinitionKind::Phases(_)
        | DefinitionKind::Presence
        | DefinitionKind::Runner(_)
        | DefinitionKind::Workflow(_) => ("reactor", resume_in_time),
    };

    let warning = |text: String, remedy: &str, is_error| ClusterWarning {
        check: check.into(),
        subject: automation.definition.id.to_string(),
        about: Some(Resource::Automation(id.clone())),
        text,
        remedy: remedy.into(),
        is_error,
    };

    if let Some(pause) = &automation.paused {
        let (remedy, is_error) = match pause.reason {
            PauseReason::Operator(_) => (if_paused.as_str(), false),
            PauseReason::Loop => ("fix the loop as runbook/reactor.md describes", true),
        };
        let text = format!(
            "the {noun} was {} at {}",
            pause_text(&pause.reason),
            pause.since.to_the_second()
        );
        return Some(warning(text, remedy, is_error));
    }

    let error = automation.last_error.as_ref().filter(|_| is_failing(automation, now))?;
    let when = failure_text(&automation.definition.kind, error);
    if let Some(jid) = error.job {
        let text = format!("the {noun}'s job {jid} did not succeed on a minion {when}");
        return Some(warning(text, &format!("see the reason with `saltern job why {jid}`"), false));
    }
    let text = format!("the {noun} had a failure {when}");
    let remedy = format!("see the reason with `{}`", automation_command("show", id));
    Some(warning(text, &remedy, false))
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_api_types::reactor::FAILING_PERIOD;
    use serde_json::json;

    /// Returns an automation whose optional `field` has `value`.
    fn automation(field: &str, value: saltern_wire::Value) -> Automation {
        let row = json!({
            "definition": {"id": "a", "kind": "presence", "grant": {"role": "viewer"}},
            "version": 1, "began": "1.0", "cursor": "1.0",
            "counts": {"acted": 0, "failed": 0, "skipped": {}},
            field: value,
        });
        serde_json::from_value(row).expect("an automation")
    }

    #[test]
    fn a_failure_is_reported_for_a_while_and_without_its_message() {
        let failed = automation("last_error", json!({"time": 0, "event": "7.0", "message": "x"}));

        let warning = rule_warning(&failed, LogicalTime::ZERO).expect("a warning");
        assert!(warning.text.ends_with(", for event 7.0"), "{warning:?}");
        assert_eq!(warning.remedy, "see the reason with `saltern automation show a`");
        assert_eq!(warning.about, Some(Resource::Automation(failed.definition.id.clone())));
        assert!(rule_warning(&failed, LogicalTime::ZERO.plus(FAILING_PERIOD)).is_none());
    }

    #[test]
    fn a_window_that_opens_too_late_for_its_rule_or_never_is_reported() {
        let rule = json!({
            "reactor": [{"a": {"files": "a.sls", "window": "night"}}],
            "windows": {"night": {"when": "2:00", "hours": 1}},
        });
        let definitions = saltern_model::automation::parse(&rule).expect("definitions");
        let definition = definitions.into_iter().find(|each| is_rule(&each.kind)).expect("a rule");
        let rules = [Automation { definition, ..automation("paused", json!(null)) }];
        let day = Duration::from_secs(86_400);
        let texts = |opens_in: Option<Duration>, automations: &[Automation]| -> Vec<String> {
            let window = json!({
                "name": "night", "times": "", "open": false, "paused": false, "pending": false,
                "next_opening": opens_in.map(|time| LogicalTime::ZERO.plus(time)), "used_by": ["a"],
            });
            let windows = [serde_json::from_value(window).expect("a window")];
            let warnings = window_warnings(&windows, automations, day, LogicalTime::ZERO);
            warnings.into_iter().map(|warning| warning.text).collect()
        };

        assert!(texts(Some(day), &rules).is_empty());
        assert!(texts(Some(day * 2), &[]).is_empty(), "only rules have events");
        assert!(texts(Some(day * 2), &rules)[0].contains("will be deleted before it opens"));
        assert!(texts(None, &[])[0].contains("the window does not open again"));
    }

    #[test]
    fn rules_that_no_operator_paused_are_errors_and_are_listed_first() {
        let paused = |reason| automation("paused", json!({"since": 0, "reason": reason}));
        let mut rules = vec![paused(json!({"operator": "alice"})); RULE_WARNINGS_MAX];
        rules.extend([paused(json!("loop")), paused(json!("loop"))]);

        let warnings = rule_warnings(&rules, LogicalTime::ZERO);

        let errors: Vec<bool> = warnings.iter().map(|warning| warning.is_error).collect();
        assert_eq!(errors, [true, true, false, false, false, false]);
        assert!(warnings[0].text.contains("paused because of a loop"));
        assert_eq!(warnings[5].text, "further automations are paused or failing (2 more)");
    }
}
