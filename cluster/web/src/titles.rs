//! The titles of jobs, plans and rollouts. A title says what is done and to which minions. The id
//! is one of the facts on the page.

use saltern_api::routes::Api;
use saltern_api_types::JobSummary;
use saltern_model::rollout::RolloutSummary;
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::patch::{self, PACKAGES_KEYWORD, PATCH_KEYWORD};
use saltern_wire::plan::{APPLY_PLAN, DEPLOY, PLAN};
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::text::{plural, truncate};
use saltern_wire::undo::UNDO_KEYWORD;
use saltern_wire::{JobId, Map, Value, sensitive};

/// The most characters of an argument or a target in a title.
const PART_CHARS_MAX: usize = 48;

/// The most characters of a commit's subject in a title. Git's convention allows 72.
const SUBJECT_CHARS_MAX: usize = 72;

/// The most ids of a list target that a title names. It counts a longer list.
const NAMED_MINIONS_MAX: usize = 3;

/// The keywords under which the usual functions take their main argument.
const MAIN_KEYWORDS: [&str; 4] = ["mods", "name", "cmd", "path"];

/// The facts about a plan by which its rollout is named.
#[derive(Debug, Clone)]
pub(super) struct PlanOutline {
    /// The names of the SLS, or `the highstate`.
    pub(super) states: String,
    /// The short form of the plan's target.
    pub(super) target: String,
    /// The subject of the plan's revision of the states or of the pillar, whichever is newer.
    pub(super) subject: Option<String>,
    /// Whether the plan is of a patch run.
    pub(super) is_patch: bool,
}

impl PlanOutline {
    /// Reads the plan `jid`. The user must be allowed to read its rollout.
    ///
    /// Returns `None` if the plan has left the job cache or cannot be read.
    pub(super) fn read(api: &Api, jid: JobId) -> Option<Self> {
        let tables = api.consensus.tables();
        let record = tables.job(&jid).ok().flatten()?;
        let mut job = record.job;
        if job.function != PLAN {
            return None;
        }
        sensitive::mask(&mut job.arguments, &mut job.keywords);

        // A job names a revision of every environment, also of those that it does not use.
        let revisions = job.revisions.take().unwrap_or_default();
        let mut used = Vec::new();
        for (tree, keyword, commits) in [
            (TreeKind::Files, "saltenv", &revisions.files),
            (TreeKind::Pillar, "pillarenv", &revisions.pillar),
        ] {
            let base = Environment::base();
            let wanted = job.keywords.get(keyword).and_then(Value::as_str).unwrap_or(base.as_str());
            let found = commits.iter().find(|(name, _)| name.as_str() == wanted);
            let Some((name, commit)) = found else { continue };
            let Some(environment) = tables.environment(tree, name) else { continue };

            // A later rollback publishes the same commit again, under another subject.
            let mut earlier = environment.revisions().filter(|each| each.time <= record.opened);
            used.extend(earlier.find(|each| each.commit == *commit).cloned());
        }

        // No revision says what a patch run changes.
        let is_patch = patch::is_patch(&job.function, &job.keywords);
        let newest = used.into_iter().max_by_key(|revision| revision.time).filter(|_| !is_patch);

        Some(Self {
            states: states_text(&job.arguments, &job.keywords),
            target: target_text(&job.target),
            subject: newest
                .map(|revision| truncate(&revision.subject, SUBJECT_CHARS_MAX))
                .filter(|subject| !subject.is_empty()),
            is_patch,
        })
    }
}

/// Returns the title of `job`, such as `pkg.install nginx on web-*`.
pub(super) fn job_title(job: &JobSummary) -> String {
    // The target of a plan's application can match minions that are not in the plan.
    let minions = if job.function == APPLY_PLAN {
        plural(job.targeted, "minion")
    } else {
        target_text(&job.target)
    };
    format!("{} on {minions}", job_action(job))
}

/// Returns the part of [`job_title`] that says what the job does.
pub(super) fn job_action(job: &JobSummary) -> String {
    let states = |arguments: &[Value]| states_text(arguments, &job.keywords);
    match job.function.as_str() {
        PLAN => format!("Plan of {}", states(&job.arguments)),
        DEPLOY => format!("Apply {}", states(&job.arguments)),
        // The plan's own arguments follow its id.
        APPLY_PLAN => format!("Apply {}", states(job.arguments.get(1..).unwrap_or_default())),
        function => match main_argument(&job.arguments, &job.keywords) {
            Some(argument) => format!("{function} {argument}"),
            None => function.to_owned(),
        },
    }
}

/// Returns the name of `rollout` without its commit, such as `Rollout of nginx to web-*`.
pub(super) fn rollout_name(rollout: &RolloutSummary, plan: Option<&PlanOutline>) -> String {
    match plan {
        Some(plan) => format!("Rollout of {} to {}", plan.states, plan.target),
        None => format!("Rollout to {}", truncate(&rollout.target, PART_CHARS_MAX)),
    }
}

/// Returns the [`rollout_name`], followed by the subject of the commit if that is known.
pub(super) fn rollout_title(rollout: &RolloutSummary, plan: Option<&PlanOutline>) -> String {
    let name = rollout_name(rollout, plan);
    match plan.and_then(|plan| plan.subject.as_ref()) {
        Some(subject) => format!("{name}: {subject}"),
        None => name,
    }
}

/// Returns `text` with a capital first letter.
pub(super) fn capitalised(text: &str) -> String {
    let mut characters = text.chars();
    match characters.next() {
        Some(first) => first.to_uppercase().chain(characters).collect(),
        None => String::new(),
    }
}

/// Returns the short form of `target`.
fn target_text(target: &Target) -> String {
    let listed = target.expression.split(',').filter(|id| !id.is_empty()).count();
    if target.kind == TargetKind::List && listed > NAMED_MINIONS_MAX {
        return plural(listed, "minion");
    }
    truncate(&target.expression, PART_CHARS_MAX)
}

fn states_text(arguments: &[Value], keywords: &Map) -> String {
    if let Some(jids) = keywords.get(UNDO_KEYWORD).and_then(Value::as_str) {
        return match jids.split(',').count() {
            1 => format!("the undo of job {}", truncate(jids, PART_CHARS_MAX)),
            count => format!("the undo of {count} jobs"),
        };
    }
    if let Some(scope) = keywords.get(PATCH_KEYWORD).and_then(Value::as_str) {
        let mut text = format!("{scope} updates");
        if let Some(packages) = keywords.get(PACKAGES_KEYWORD).and_then(short_text) {
            text += &format!(" for {packages}");
        }
        return if patch::may_reboot(keywords) { text + " with reboots" } else { text };
    }
    main_argument(arguments, keywords).unwrap_or_else(|| "the highstate".to_owned())
}

/// Returns the beginning of a call's main argument. Returns `None` if the call has none, or if it
/// is not a text, a number or a list of texts.
fn main_argument(arguments: &[Value], keywords: &Map) -> Option<String> {
    let by_keyword = || MAIN_KEYWORDS.iter().find_map(|name| keywords.get(*name));
    short_text(arguments.first().or_else(by_keyword)?)
}

fn short_text(value: &Value) -> Option<String> {
    let text = match value {
        Value::String(text) => text.split_whitespace().collect::<Vec<_>>().join(" "),
        Value::Number(number) => number.to_string(),
        Value::Array(items) => {
            items.iter().map(Value::as_str).collect::<Option<Vec<_>>>()?.join(",")
        }
        Value::Null | Value::Bool(_) | Value::Object(_) => return None,
    };
    (!text.is_empty()).then(|| truncate(&text, PART_CHARS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{job_summary, rollout_view};
    use serde_json::json;

    fn job(function: &str, arguments: Vec<Value>, target: Target) -> JobSummary {
        let function = function.to_owned();
        JobSummary { function, arguments, keywords: Map::new(), target, ..job_summary("x") }
    }

    fn outline() -> PlanOutline {
        let subject = Some("Raise the workers".to_owned());
        PlanOutline { states: "nginx".into(), target: "web-*".into(), subject, is_patch: false }
    }

    #[test]
    fn a_job_is_titled_by_its_function_its_main_argument_and_its_target() {
        for (function, arguments, expected) in [
            ("test.ping", vec![], "test.ping on web-*"),
            ("cmd.run", vec![json!("cd /\nls"), json!("/tmp")], "cmd.run cd / ls on web-*"),
            (PLAN, vec![], "Plan of the highstate on web-*"),
            (PLAN, vec![json!(["nginx", "vpn"])], "Plan of nginx,vpn on web-*"),
            (
                APPLY_PLAN,
                vec![json!("20261123000630290107"), json!("vpn")],
                "Apply vpn on 2 minions",
            ),
        ] {
            assert_eq!(job_title(&job(function, arguments, Target::glob("web-*"))), expected);
        }
    }

    #[test]
    fn a_patch_run_is_titled_by_its_updates_and_its_reboots() {
        let keywords = json!({"patch": "security", "packages": "linux", "reboot": "if-needed"});
        let keywords = serde_json::from_value(keywords).expect("a mapping");
        let plan = JobSummary { keywords, ..job(PLAN, Vec::new(), Target::glob("web-*")) };

        assert_eq!(job_title(&plan), "Plan of security updates for linux with reboots on web-*");
    }

    #[test]
    fn a_long_list_of_minions_is_counted() {
        let job = job("test.ping", Vec::new(), Target::new(TargetKind::List, "a,b,c,d"));

        assert_eq!(job_title(&job), "test.ping on 4 minions");
    }

    #[test]
    fn a_rollout_is_titled_by_its_states_its_target_and_its_commit() {
        let rollout = rollout_view("db-*").summary;

        let title = rollout_title(&rollout, Some(&outline()));

        assert_eq!(title, "Rollout of nginx to web-*: Raise the workers");
        assert_eq!(rollout_title(&rollout, None), "Rollout to db-*");
    }
}
