//! Turns what the masters know about minions and open work into obstacles. [`list`] is a pure
//! function.
//!
//! The grains and the pillar are read with the functions that the minion uses for its rules in
//! `minion/states/src/run/start_rules.rs`. There, the first rule wins. Here, all are listed.

use saltern_api_types::Resource;
use saltern_api_types::obstacle::{Obstacle, ObstacleKind, Unchecked, UncheckedReason};
use saltern_api_types::wording::{automation_command, shell_argument};
use saltern_model::automation::window::WindowView;
use saltern_model::automation::{AutomationId, PauseReason};
use saltern_model::freeze::{NAMED_MAX, name_first, name_some};
use saltern_model::host::UndoSummary;
use saltern_model::rollout::RolloutWait;
use saltern_render::PillarRestrictions;
use saltern_sls::pillar::{
    BLACKOUT_KEY, DISABLED_RUNS_GRAIN, blackout_in, disabled_runs_in, test_mode_in,
};
use saltern_wire::catalog::{self, Flag};
use saltern_wire::fetch::Revisions;
use saltern_wire::files::TreeKind;
use saltern_wire::last_good::LastGood;
use saltern_wire::text::truncate;
use saltern_wire::{JobId, Map, MinionId};
use std::collections::{BTreeMap, BTreeSet};

/// The most characters that are shown of an entry that a minion has chosen.
const ENTRY_CHARS_MAX: usize = 64;

/// What a minion's pillar says, or the reason why that is not known.
pub(super) type PillarFacts = Result<PillarRestrictions, UncheckedReason>;

/// What the masters know about one minion.
pub(super) struct MinionFacts {
    pub id: MinionId,
    /// The grains that the minion last reported, or `None` if the masters have none.
    pub grains: Option<Map>,
    pub pillar: PillarFacts,
    /// The result of [`environments_ahead`], or `None` if the record cannot be read.
    pub ahead_in: Option<BTreeSet<String>>,
    /// The newest undo whose states no later run has applied again.
    pub undone: Option<UndoSummary>,
}

/// Work that may still run states.
pub(super) struct OpenWork {
    pub work: Work,
    /// The maintenance window that the work needs, whether it is open or not.
    pub window: Option<WindowView>,
    /// The selected minions that the work has left, or `None` if they are not known.
    pub minions: Option<Vec<MinionId>>,
    /// Whether one of the revisions of the work is neither current nor staged.
    pub is_outdated: bool,
}

/// The kind and the state of [`OpenWork`].
pub(super) enum Work {
    Automation {
        id: AutomationId,
        noun: &'static str,
        pause: Option<PauseReason>,
        is_disabled: bool,
    },
    Batch {
        jid: JobId,
        is_paused: bool,
    },
    Orchestration {
        jid: JobId,
        is_paused: bool,
    },
    Rollout {
        id: JobId,
        waiting_for: RolloutWait,
    },
}

/// An obstacle of a single minion. Minions with equal settings are listed together.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Setting {
    GrainsBlackout { allowed: BTreeSet<String> },
    PillarBlackout { allowed: BTreeSet<String> },
    DisabledStates { entries: String, argument: String },
    GrainsTestMode,
    PillarTestMode,
    BrokenPillar,
    DisabledSchedules { names: String },
    NewerRevision { environment: String },
    Undone { source: String },
}

/// Returns the obstacles of `minions` and of `work`, and the checks that were not made. `minions`
/// must be sorted. `of_all` has the checks that were made for none of them.
pub(super) fn list(
    minions: impl Iterator<Item = MinionFacts>,
    work: &[OpenWork],
    of_all: &[UncheckedReason],
) -> (Vec<Obstacle>, Vec<Unchecked>) {
    let mut settings: BTreeMap<Setting, Vec<MinionId>> = BTreeMap::new();
    let mut unchecked: BTreeMap<UncheckedReason, Unchecked> = BTreeMap::new();
    for MinionFacts { id, grains, pillar, ahead_in, undone } in minions {
        let mut reasons = vec![UncheckedReason::OnlyOnHost];
        reasons.extend_from_slice(of_all);

        if ahead_in.is_none() {
            reasons.push(UncheckedReason::RevisionsUnreadable);
        }
        for environment in ahead_in.unwrap_or_default() {
            settings.entry(Setting::NewerRevision { environment }).or_default().push(id.clone());
        }

        if let Some(undo) = undone {
            let source = undo.to_string();
            settings.entry(Setting::Undone { source }).or_default().push(id.clone());
        }

        if let Some(grains) = &grains {
            for setting in settings_of(grains, &pillar) {
                settings.entry(setting).or_default().push(id.clone());
            }
            reasons.extend(pillar.err());
        } else {
            reasons.push(UncheckedReason::NoGrains);
        }

        for reason in reasons {
            let empty = Unchecked { reason, count: 0, first_minions: Vec::new() };
            let entry = unchecked.entry(reason).or_insert(empty);
            entry.count += 1;
            if entry.first_minions.len() < NAMED_MAX {
                entry.first_minions.push(id.clone());
            }
        }
    }

    let of_minions = settings.into_iter().map(|(setting, minions)| setting.describe(minions));
    let of_work = work.iter().flat_map(OpenWork::obstacles);
    (of_minions.chain(of_work).collect(), unchecked.into_values().collect())
}

/// Returns the environments, such as `files/base`, in which a run of `record` has a newer revision
/// than the `current` one. The host refuses to go back from those (ADR 126).
pub(super) fn environments_ahead(record: &LastGood, current: &Revisions) -> BTreeSet<String> {
    let mut ahead = BTreeSet::new();
    let Some(ages) = current.ages.as_deref() else { return ahead };
    for run in &record.runs {
        // A run also records `base` if none of its SLS comes from there.
        let files = run.sls.keys().map(|environment| (TreeKind::Files, environment));
        let pillar = run.pillar.keys().map(|environment| (TreeKind::Pillar, environment));
        for (tree, environment) in files.chain(pillar) {
            if let Some(applied) = run.revision(tree, environment)
                && current.for_tree(tree).get(environment) != Some(&applied.commit)
                && ages.of(tree, environment).is_some_and(|age| age < applied.age)
            {
                ahead.insert(format!("{tree}/{environment}"));
            }
        }
    }
    ahead
}

/// Returns the settings in a minion's `grains` and `pillar` that keep it from running states.
fn settings_of(grains: &Map, pillar: &PillarFacts) -> Vec<Setting> {
    let state_functions = |whitelist: &[String]| -> BTreeSet<String> {
        whitelist.iter().filter(|name| catalog::has(name, Flag::ReturnsStates)).cloned().collect()
    };

    let mut settings = Vec::new();
    if let Some(whitelist) = blackout_in(grains) {
        settings.push(Setting::GrainsBlackout { allowed: state_functions(&whitelist) });
    }

    let disabled = disabled_runs_in(grains);
    if !disabled.is_empty() {
        let first = disabled.iter().take(NAMED_MAX);
        let first: Vec<String> = first.map(|entry| truncate(entry, ENTRY_CHARS_MAX)).collect();
        settings.push(Setting::DisabledStates {
            entries: name_first(&first, disabled.len()),
            argument: shell_argument(&disabled.join(","), "ENTRIES"),
        });
    }

    let grains_test_mode = test_mode_in(grains);
    if grains_test_mode == Some(true) {
        settings.push(Setting::GrainsTestMode);
    }

    if *pillar == Err(UncheckedReason::PillarBroken) {
        settings.push(Setting::BrokenPillar);
    }
    let Ok(pillar) = pillar else { return settings };

    if let Some(whitelist) = &pillar.blackout {
        settings.push(Setting::PillarBlackout { allowed: state_functions(whitelist) });
    }
    if pillar.test && grains_test_mode.is_none() {
        settings.push(Setting::PillarTestMode);
    }
    if !pillar.disabled_schedules.is_empty() {
        settings.push(Setting::DisabledSchedules { names: name_some(&pillar.disabled_schedules) });
    }
    settings
}

impl Setting {
    /// Describes the setting as an obstacle of `minions`.
    fn describe(self, minions: Vec<MinionId>) -> Obstacle {
        let ids: Vec<&str> = minions.iter().map(MinionId::as_str).collect();
        let list = shell_argument(&ids.join(","), "");
        let is_listed = minions.len() <= NAMED_MAX && !list.is_empty();
        let run = |call: &str| {
            if is_listed {
                format!("run `salt -L {list} {call}`")
            } else {
                format!("run the function `{call}` on these minions")
            }
        };
        let first = shell_argument(minions.first().map_or("", MinionId::as_str), "ID");
        let edit_pillar = |edit: &str, key: &str| {
            format!("{edit} in the pillar; `saltern pillar explain {first} {key}` names the file")
        };
        let jobs_except = |allowed: BTreeSet<String>| {
            let allowed = Vec::from_iter(allowed);
            if allowed.is_empty() {
                "all jobs that run states".to_owned()
            } else {
                format!("all jobs that run states, except {}", allowed.join(", "))
            }
        };
        let real_runs = "real runs, unless they pass test=False".to_owned();

        let (kind, source, blocks, remedy) = match self {
            Self::GrainsBlackout { allowed } => (
                ObstacleKind::Blackout,
                format!("{BLACKOUT_KEY} is set in the grains"),
                jobs_except(allowed),
                format!("on the host, run `salt-call grains.setval {BLACKOUT_KEY} False`"),
            ),
            Self::PillarBlackout { allowed } => (
                ObstacleKind::Blackout,
                format!("{BLACKOUT_KEY} is set in the pillar"),
                jobs_except(allowed),
                edit_pillar("delete that key", BLACKOUT_KEY),
            ),
            Self::DisabledStates { entries, argument } => (
                ObstacleKind::DisabledStates,
                format!("state.disable has set the grain {DISABLED_RUNS_GRAIN}"),
                format!("the runs of {entries}"),
                run(&format!("state.enable {argument}")),
            ),
            Self::GrainsTestMode => (
                ObstacleKind::TestMode,
                "`test: true` is set in the grains".to_owned(),
                real_runs,
                run("grains.setval test False"),
            ),
            Self::PillarTestMode => (
                ObstacleKind::TestMode,
                "`test: true` is set in the pillar".to_owned(),
                real_runs,
                "delete the key test or master:test in the pillar".to_owned(),
            ),
            Self::BrokenPillar => (
                ObstacleKind::BrokenPillar,
                "the pillar does not render".to_owned(),
                "all state runs".to_owned(),
                format!("fix the error that `saltern pillar show {first}` reports"),
            ),
            Self::DisabledSchedules { names } => (
                ObstacleKind::DisabledSchedule,
                "the pillar disables schedules of the minion".to_owned(),
                format!("the scheduled runs of {names}"),
                edit_pillar("delete `enabled: false`", "schedule"),
            ),
            Self::Undone { source } => (
                ObstacleKind::Undone,
                source,
                "automatic runs of the undone SLS with the same files and pillar".to_owned(),
                "publish a fix, or apply the states yourself with `saltern apply`".to_owned(),
            ),
            Self::NewerRevision { environment } => (
                ObstacleKind::NewerRevision,
                format!("a newer revision of {environment} than the current one was applied"),
                "runs of the same SLS at the current revision".to_owned(),
                "run `saltern files promote` if the newer revision is staged, publish it again if \
                 a restore has lost it, or go back with the option `--at` of `saltern plan`"
                    .to_owned(),
            ),
        };
        Obstacle { kind, minions: Some(minions), source, about: None, blocks, remedy }
    }
}

impl OpenWork {
    /// Returns an obstacle for each thing that the work waits for. Returns none if the work has no
    /// selected minion left.
    fn obstacles(&self) -> Vec<Obstacle> {
        if self.minions.as_ref().is_some_and(Vec::is_empty) {
            return Vec::new();
        }

        let subject = self.work.subject();
        let blocks = match &self.work {
            Work::Automation { .. } => format!("the runs of {subject}"),
            Work::Batch { .. } | Work::Orchestration { .. } | Work::Rollout { .. } => {
                format!("the rest of {subject}")
            }
        };

        let mut obstacles = Vec::new();
        let mut add = |kind: ObstacleKind, source: String, remedy: String| {
            let minions = self.minions.clone();
            let window = self.window.as_ref().filter(|_| kind == ObstacleKind::ClosedWindow);
            let about = Some(match window {
                Some(window) => Resource::Automation(window.name.clone()),
                None => self.work.resource(),
            });
            let blocks = blocks.clone();
            obstacles.push(Obstacle { kind, minions, source, about, blocks, remedy });
        };

        // A rollback pauses open work, and resuming it would spread the revision again.
        let kill_or_resume = |kill: String, resume: String| {
            let effect = if self.is_outdated {
                "would apply a revision that is no longer current, and may have been rolled back"
            } else {
                "continues at the work's own revisions"
            };
            format!("end it with `saltern {kill}`; `saltern {resume}` {effect}")
        };
        let remedy_for = |noun: &str, id: &JobId| {
            kill_or_resume(format!("{noun} kill {id}"), format!("{noun} resume {id}"))
        };

        let paused = format!("{subject} is paused");
        match &self.work {
            Work::Automation { id, pause, is_disabled, .. } => {
                if let Some(reason) = pause {
                    let source = match reason {
                        PauseReason::Operator(name) => format!("{paused} by {name}"),
                        PauseReason::Loop => format!("{paused}, because it was in a loop"),
                    };
                    add(ObstacleKind::Paused, source, resume_automation(id));
                }
                if *is_disabled {
                    let remedy = "delete `enabled: false`, and run `saltern automation push`";
                    let source = format!("{subject} is disabled");
                    add(ObstacleKind::DisabledSchedule, source, remedy.to_owned());
                }
            }
            Work::Batch { is_paused: false, .. } | Work::Orchestration { is_paused: false, .. } => {
            }
            Work::Batch { jid, is_paused: true } => {
                add(ObstacleKind::Paused, paused, remedy_for("job", jid));
            }
            Work::Orchestration { jid, is_paused: true } => {
                let remedy = remedy_for("orchestration", jid);
                add(ObstacleKind::Paused, paused, remedy);
            }
            Work::Rollout { id, waiting_for } => {
                let source = format!("{subject} waits for {waiting_for}");
                if let RolloutWait::Approval { wave } = waiting_for {
                    let remedy = format!("run `saltern rollout approve {id} --wave {wave}`");
                    add(ObstacleKind::Approval, source, remedy);
                } else if let RolloutWait::PausedJob { jid } = waiting_for {
                    let remedy =
                        kill_or_resume(format!("rollout kill {id}"), format!("job resume {jid}"));
                    add(ObstacleKind::Paused, source, remedy);
                } else if matches!(waiting_for, RolloutWait::Resume { .. }) {
                    add(ObstacleKind::Paused, source, remedy_for("rollout", id));
                }
            }
        }

        if let Some(window) = self.window.as_ref().filter(|window| !window.open) {
            let remedy = if window.paused {
                resume_automation(&window.name)
            } else {
                "wait, or change its times and run `saltern automation push`".to_owned()
            };
            let source = format!("window {} is {}", window.name, window.state_text());
            add(ObstacleKind::ClosedWindow, source, remedy);
        }
        obstacles
    }
}

impl Work {
    fn resource(&self) -> Resource {
        match self {
            Self::Automation { id, .. } => Resource::Automation(id.clone()),
            Self::Batch { jid, .. } => Resource::Job(*jid),
            Self::Orchestration { jid, .. } => Resource::Orchestration(*jid),
            Self::Rollout { id, .. } => Resource::Rollout(*id),
        }
    }

    /// Names the work for a message, as in `schedule nightly`.
    fn subject(&self) -> String {
        match self {
            Self::Automation { id, noun, .. } => format!("{noun} {id}"),
            Self::Batch { jid, .. } => format!("batch {jid}"),
            Self::Orchestration { jid, .. } => format!("orchestration {jid}"),
            Self::Rollout { id, .. } => format!("rollout {id}"),
        }
    }
}

fn resume_automation(id: &AutomationId) -> String {
    format!("run `{}`", automation_command("resume", id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::Value;
    use serde_json::json;

    const JID: &str = "20270301020000000001";

    fn id(name: &str) -> MinionId {
        MinionId::new(name).expect("an id")
    }

    /// Returns the facts of a minion. Null stands for no grains.
    fn minion(name: &str, grains: Value, pillar: PillarFacts) -> MinionFacts {
        MinionFacts {
            id: id(name),
            grains: grains.as_object().cloned(),
            pillar,
            ahead_in: Some(BTreeSet::new()),
            undone: None,
        }
    }

    fn lines(minions: Vec<MinionFacts>, work: &[OpenWork]) -> Vec<String> {
        let line = |obstacle: &Obstacle| {
            let Obstacle { source, blocks, remedy, .. } = obstacle;
            format!("{} | {source} | {blocks} | {remedy}", obstacle.minions_text())
        };
        list(minions.into_iter(), work, &[]).0.iter().map(line).collect()
    }

    fn assert_lines(found: &[String], expected: &[&str]) {
        assert_eq!(found.len(), expected.len(), "{found:#?}");
        for (line, part) in found.iter().zip(expected) {
            assert!(line.contains(part), "{line} lacks {part}");
        }
    }

    #[test]
    fn every_setting_is_listed_once_with_all_of_its_minions() {
        let grains =
            json!({"minion_blackout": true, "state_runs_disabled": ["web.*"], "test": true});
        let pillar = PillarRestrictions {
            blackout: Some(vec!["state.apply".into(), "test.ping".into()]),
            test: true,
            disabled_schedules: vec!["own".into()],
        };
        let minions = vec![
            minion("a", grains.clone(), Ok(pillar.clone())),
            minion("b", grains, Err(UncheckedReason::PillarBroken)),
            minion("c", json!({"minion_blackout": false}), Ok(pillar)),
        ];

        assert_lines(
            &lines(minions, &[]),
            &[
                "a, b | minion_blackout is set in the grains | all jobs that run states | on the",
                "a, c | minion_blackout is set in the pillar | all jobs that run states, except \
                 state.apply | ",
                "the runs of web.* | run `salt -L a,b state.enable 'web.*'`",
                "a, b | `test: true` is set in the grains",
                "c | `test: true` is set in the pillar",
                "b | the pillar does not render",
                "a, c | the pillar disables schedules of the minion | the scheduled runs of own",
            ],
        );
    }

    #[test]
    fn an_undo_is_listed_with_its_job() {
        let jid = JID.parse().expect("a jid");
        let undo = UndoSummary { jid, time: saltern_wire::LogicalTime::ZERO, by_operator: false };
        let calm = minion("a", json!({}), Ok(PillarRestrictions::default()));

        let found = lines(vec![MinionFacts { undone: Some(undo), ..calm }], &[]);

        assert_lines(&found, &[&format!("a | the host undid job {JID} | automatic runs")]);
    }

    #[test]
    fn a_grain_overrides_the_test_mode_of_the_pillar() {
        let pillar = PillarRestrictions { test: true, ..PillarRestrictions::default() };

        assert_lines(&lines(vec![minion("a", json!({"test": false}), Ok(pillar))], &[]), &[]);
    }

    #[test]
    fn a_grain_cannot_add_to_a_suggested_command() {
        let grains = json!({"state_runs_disabled": ["a'; reboot; '"]});
        let minions = vec![minion("a", grains, Ok(PillarRestrictions::default()))];

        assert_lines(&lines(minions, &[]), &["| run `salt -L a state.enable ENTRIES`"]);
    }

    #[test]
    fn every_check_that_was_not_made_is_counted() {
        let late = |number: u32| {
            minion(&format!("late-{number}"), json!({}), Err(UncheckedReason::PillarNotRendered))
        };
        let others = [
            minion("new", Value::Null, Err(UncheckedReason::PillarNotRendered)),
            minion("other", json!({}), Err(UncheckedReason::PillarForbidden)),
        ];

        let (obstacles, unchecked) =
            list((0..7).map(late).chain(others), &[], &[UncheckedReason::AutomationsForbidden]);

        assert!(obstacles.is_empty());
        assert_lines(
            &unchecked.iter().map(ToString::to_string).collect::<Vec<_>>(),
            &[
                "for 1 minion (new): the grains and the pillar",
                "for 1 minion (other): the pillar, because you may not read it",
                "for 7 minions (late-0, late-1, late-2, late-3, late-4 and 2 more): the pillar",
                "and 4 more): schedules, rules",
                "and 4 more): `test` and `shadow`",
            ],
        );
    }

    #[test]
    fn resuming_outdated_work_comes_second_and_with_a_warning() {
        let work = Work::Orchestration { jid: JID.parse().expect("a jid"), is_paused: true };
        let work = OpenWork { work, window: None, minions: None, is_outdated: true };

        let remedy = format!(
            "| end it with `saltern orchestration kill {JID}`; `saltern orchestration resume \
             {JID}` would apply a revision that is no longer current"
        );
        assert_lines(&lines(Vec::new(), &[work]), &[&remedy]);
    }

    #[test]
    fn unreadable_records_do_not_hide_a_host_that_is_ahead() {
        let host = |name: &str, ahead_in: Option<BTreeSet<String>>| MinionFacts {
            ahead_in,
            ..minion(name, json!({}), Ok(PillarRestrictions::default()))
        };
        let minions = [host("a", Some(BTreeSet::from(["files/base".to_owned()]))), host("b", None)];

        let (obstacles, unchecked) =
            list(minions.into_iter(), &[], &[UncheckedReason::WorkUnreadable]);

        assert_eq!(obstacles.len(), 1);
        assert_eq!(obstacles[0].kind, ObstacleKind::NewerRevision);
        assert!(obstacles[0].remedy.contains("the option `--at` of `saltern plan`"));
        assert_lines(
            &unchecked.iter().map(ToString::to_string).collect::<Vec<_>>(),
            &["(b): the applied revisions", "(a, b): some batches", "(a, b): `test`"],
        );
    }

    #[test]
    fn work_is_listed_only_if_it_waits_and_has_a_selected_minion_left() {
        let jid: JobId = JID.parse().expect("a jid");
        let window = |open: bool| WindowView {
            name: AutomationId("night".into()),
            times: String::new(),
            open,
            paused: false,
            pending: false,
            closes: None,
            next_opening: None,
            used_by: Vec::new(),
        };
        let on_a = |work: Work| OpenWork {
            work,
            window: None,
            minions: Some(vec![id("a")]),
            is_outdated: false,
        };
        let rule = Work::Automation {
            id: AutomationId("shop/*".into()),
            noun: "rule",
            pause: Some(PauseReason::Operator("ann".into())),
            is_disabled: false,
        };
        let running = || Work::Rollout { id: jid, waiting_for: RolloutWait::Leader };
        let work = [
            OpenWork { work: rule, window: Some(window(false)), minions: None, is_outdated: false },
            on_a(Work::Batch { jid, is_paused: true }),
            on_a(Work::Batch { jid, is_paused: false }),
            OpenWork { minions: Some(Vec::new()), ..on_a(Work::Batch { jid, is_paused: true }) },
            on_a(Work::Rollout { id: jid, waiting_for: RolloutWait::Approval { wave: 2 } }),
            OpenWork { window: Some(window(true)), ..on_a(running()) },
            OpenWork { window: Some(window(false)), ..on_a(running()) },
        ];

        assert_lines(
            &lines(Vec::new(), &work),
            &[
                "possibly any minion | rule shop/* is paused by ann | the runs of rule shop/* | \
                 run `saltern automation resume 'shop/*'`",
                "window night is closed | the runs of rule shop/*",
                &format!("kill {JID}`; `saltern job resume {JID}` continues at the work's own"),
                &format!("run `saltern rollout approve {JID} --wave 2`"),
                &format!("a | window night is closed | the rest of rollout {JID}"),
            ],
        );
    }
}
