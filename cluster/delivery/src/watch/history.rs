//! One minion's part of a job, step by step: decisions and their times come from the truth, the
//! minion's location from presence.
//!
//! Pure: [`Known`] goes in, a [`JobHistory`] comes out. The truth keeps one row a minion, where it
//! stands and since when, so the time of an acceptance is gone once the result is there; the
//! history then says how long the function ran instead.

use crate::presence::Whereabouts;
use saltern_store::{StoreError, Tables};
use saltern_wire::api::{HistoryStep, HistoryStepKind, JobHistory, Presence as Presentness};
use saltern_wire::batch::TURN_CLOSES_MS;
use saltern_wire::job::{Progress, ReturnRecord};
use saltern_wire::key::{CLONED, remedy_for_clone};
use saltern_wire::master::MasterList;
use saltern_wire::{JobId, LogIndex, LogicalTime, MinionId};

/// What is known of one minion's part.
#[derive(Debug, Clone, PartialEq)]
pub struct Known {
    /// Which job.
    pub jid: JobId,
    /// Which minion.
    pub minion: MinionId,
    /// What was to run.
    pub function: String,
    /// Who asked.
    pub user: String,
    /// The name of the master that took it.
    pub by: String,
    /// When it was taken.
    pub opened: LogicalTime,
    /// The entry that opened it.
    pub revision: LogIndex,
    /// For how many minions it is.
    pub targeted: u64,
    /// How long it may be accepted, in milliseconds. In a batch this counts from the beginning of
    /// the minion's turn.
    pub ttl_ms: u64,
    /// Whether it goes to so many minions at a time.
    pub batched: bool,
    /// Where it stands, since when.
    pub progress: (Progress, LogicalTime),
    /// When the minion enrolled as it is now.
    pub enrolled: Option<LogicalTime>,
    /// Its recorded answer, with the name of the master that carried it into the log.
    pub answer: Option<(ReturnRecord, String)>,
    /// Pieces of answers that contradict the recorded one.
    pub conflicts: usize,
    /// When two agents were found under its key, if no operator has decided since.
    pub cloned: Option<LogicalTime>,
    /// Where it is.
    pub whereabouts: Whereabouts,
    /// The name of the master it is at.
    pub at: Option<String>,
    /// How long the masters wait before they offer it again, in milliseconds.
    pub offer_again_ms: u64,
}

/// What this master's tables and presence know; `None` if the job is not here or not for the
/// minion.
pub fn known(
    state: &Tables,
    whereabouts: Whereabouts,
    master_list: Option<&MasterList>,
    jid: JobId,
    minion: &MinionId,
) -> Result<Option<Known>, StoreError> {
    let Some(ordinal) = state.ordinal_of(minion) else { return Ok(None) };
    let (Some(job), Some(progress)) = (state.job(&jid)?, state.progress_of(&jid, ordinal)?) else {
        return Ok(None);
    };

    let name = |id| super::view::master_name(id, master_list);
    let answer = state.return_of(&jid, ordinal)?.map(|record| {
        let via = name(record.via);
        (record, via)
    });

    Ok(Some(Known {
        jid,
        minion: minion.clone(),
        function: job.job.function.clone(),
        user: job.job.user.clone(),
        by: name(job.job.master),
        opened: job.opened,
        revision: job.revision,
        targeted: job.expected.len(),
        ttl_ms: job.batch.map_or(job.job.ttl_ms, |batch| {
            batch.policy.slot_timeout_ms.saturating_sub(TURN_CLOSES_MS)
        }),
        batched: job.batch.is_some(),
        progress,
        enrolled: state.facts(minion)?.map(|facts| facts.enrolled),
        answer,
        conflicts: state.conflicts_of(&jid, ordinal)?,
        cloned: state.cloned_since(minion),
        at: whereabouts.master.map(name),
        whereabouts,
        offer_again_ms: state.settings().offer_again_ms,
    }))
}

/// The history.
pub fn history(known: &Known) -> JobHistory {
    let Known { jid, minion, progress: (state, _), .. } = known;
    let mut steps = vec![opened(known)];
    steps.extend(turn(known));
    steps.extend(middle(known));

    if known.conflicts > 0 {
        let text = format!(
            "{} pieces of another answer came later and are kept beside the recorded one: \
             the first answer counts",
            known.conflicts
        );
        steps.push(HistoryStep { at: None, step: HistoryStepKind::Conflict, text });
    }

    let cloned = known.cloned.filter(|_| known.answer.is_none());
    steps.extend(cloned.map(|since| {
        step(Some(since), HistoryStepKind::Presence, format!("{minion} is {CLONED}"))
    }));

    steps.extend(
        known
            .whereabouts
            .trouble
            .iter()
            .map(|trouble| step(None, HistoryStepKind::Presence, trouble)),
    );

    let remedy = cloned.map(|_| remedy_for_clone(minion)).or_else(|| remedy(known));
    JobHistory { jid: *jid, minion: minion.clone(), state: *state, steps, remedy }
}

fn step(at: Option<LogicalTime>, step: HistoryStepKind, text: impl Into<String>) -> HistoryStep {
    HistoryStep { at, step, text: text.into() }
}

fn opened(known: &Known) -> HistoryStep {
    let Known { user, by, function, targeted, revision, .. } = known;
    let minions =
        if *targeted == 1 { "1 minion".to_owned() } else { format!("{targeted} minions") };
    let text = format!(
        "{user} asked {by} to run {function} on {minions}; \
         a majority had it on disk at revision {revision}"
    );
    step(Some(known.opened), HistoryStepKind::Opened, text)
}

fn turn(known: &Known) -> Option<HistoryStep> {
    if !known.batched {
        return None;
    }

    match known.progress {
        (Progress::Held, _) => Some(step(
            None,
            HistoryStepKind::Slot,
            "the job runs in batches of minions, and its turn has not come",
        )),
        (Progress::Waiting, since) => {
            Some(step(Some(since), HistoryStepKind::Slot, "its turn in the batch came"))
        }
        _ => Some(step(
            None,
            HistoryStepKind::Slot,
            "the job ran in batches of minions, and its turn came",
        )),
    }
}

/// Where the minion is, in a sentence.
fn presence(known: &Known) -> HistoryStep {
    let minion = &known.minion;
    let at = known.at.as_deref().unwrap_or("a master");
    match (known.whereabouts.presence, known.whereabouts.since) {
        (Presentness::Connected, since) => step(
            since,
            HistoryStepKind::Presence,
            format!("{minion} is attached to {at} since then"),
        ),
        (Presentness::Unknown, _) => step(
            None,
            HistoryStepKind::Presence,
            format!("{minion} was at {at}, which does not answer: its location is unknown"),
        ),
        (Presentness::Disconnected, Some(since)) => step(
            Some(since),
            HistoryStepKind::Presence,
            format!("{minion} lost its session, and no master has one since then"),
        ),
        (Presentness::Disconnected, None) => step(
            None,
            HistoryStepKind::Presence,
            format!("{minion} has no session, and none since the masters started"),
        ),
    }
}

fn middle(known: &Known) -> Vec<HistoryStep> {
    let (progress, since) = known.progress;
    let minion = &known.minion;
    match progress {
        Progress::Returned | Progress::Failed | Progress::Interrupted => answered(known),
        Progress::Held => vec![presence(known)],
        Progress::Waiting => {
            let offered = if known.batched { "its turn came" } else { "the job was opened" };
            let text = match known.whereabouts.presence {
                Presentness::Connected => format!(
                    "not accepted yet: its master offers it again every {} ms until {} ms after \
                     {offered}",
                    known.offer_again_ms, known.ttl_ms
                ),
                Presentness::Disconnected | Presentness::Unknown => format!(
                    "not delivered: whichever master it attaches to offers it, \
                     until {} ms after {offered}",
                    known.ttl_ms
                ),
            };
            vec![presence(known), step(None, HistoryStepKind::Delivery, text)]
        }
        Progress::Accepted => vec![
            step(
                Some(since),
                HistoryStepKind::Accepted,
                format!("{minion} had it on its disk, and runs it or is about to"),
            ),
            presence(known),
            step(
                None,
                HistoryStepKind::Delivery,
                match known.whereabouts.presence {
                    Presentness::Connected => "its result is waited for",
                    Presentness::Disconnected | Presentness::Unknown => {
                        "its result is kept on its disk until a master with a quorum has committed \
                         it"
                    }
                },
            ),
        ],
        Progress::Expired if known.batched => {
            let text = format!(
                "expired: {minion} did not claim its slot within {} ms, so it never started",
                known.ttl_ms
            );
            vec![presence(known), step(Some(since), HistoryStepKind::Ended, text)]
        }
        Progress::Expired => {
            let text = format!(
                "expired: the cluster did not hear within {} ms that {minion} had accepted it; \
                 a result that comes later still counts",
                known.ttl_ms
            );
            vec![presence(known), step(Some(since), HistoryStepKind::Ended, text)]
        }
        Progress::Unreachable if known.enrolled.is_some_and(|enrolled| enrolled > known.opened) => {
            let text = format!(
                "{minion} was installed anew after the job was opened: \
                 it is unknown whether it ran"
            );
            vec![step(known.enrolled, HistoryStepKind::Ended, text)]
        }
        Progress::Unreachable => {
            vec![step(
                Some(since),
                HistoryStepKind::Ended,
                format!("the key of {minion} was rejected or deleted while it owed an answer"),
            )]
        }
        Progress::Cancelled => {
            vec![step(
                Some(since),
                HistoryStepKind::Ended,
                "the cluster was restored or recovered: no master offers the job any more",
            )]
        }
        Progress::Superseded => {
            vec![step(Some(since), HistoryStepKind::Ended, "a newer deployment took its place")]
        }
        Progress::Skipped => {
            vec![step(
                Some(since),
                HistoryStepKind::Ended,
                "another minion failed, and the batch was to end there",
            )]
        }
        Progress::Killed => {
            vec![step(
                Some(since),
                HistoryStepKind::Ended,
                "an operator ended the job before it had accepted it",
            )]
        }
    }
}

fn answered(known: &Known) -> Vec<HistoryStep> {
    let minion = &known.minion;
    let Some((record, via)) = &known.answer else {
        // The row is purged before the progress is; both go within one retention.
        return vec![step(
            Some(known.progress.1),
            HistoryStepKind::Committed,
            format!("{minion} returned; what, has been purged"),
        )];
    };

    let ran = if known.progress.0 == Progress::Interrupted {
        format!(
            "{minion} accepted it, and a crash took it before it had a result; \
             it was not run again"
        )
    } else {
        let ms = record.outcome.duration_ms;
        let code = record.outcome.retcode;
        format!("{minion} accepted it, and it ended after {ms} ms with {code}")
    };

    vec![
        step(None, HistoryStepKind::Accepted, ran),
        step(
            Some(record.recorded),
            HistoryStepKind::Committed,
            format!("its result came through {via}, and a majority had it on disk"),
        ),
    ]
}

/// What an operator can do.
fn remedy(known: &Known) -> Option<String> {
    let Known { jid, minion, function, .. } = known;
    let again = format!("run it again: saltern run -L {minion} {function}");
    match (known.progress.0, known.whereabouts.presence) {
        (Progress::Returned, _) | (Progress::Failed, _) => None,
        (Progress::Interrupted, _) => Some(format!("look at what it left behind, then {again}")),
        (Progress::Held, _) if !known.batched => {
            Some("it owes an older deployment first: saltern job active".into())
        }
        (Progress::Held, _) => Some(format!(
            "saltern job show {jid} says who is at work; \
             a paused one goes on with saltern job resume {jid}"
        )),
        (Progress::Accepted, Presentness::Disconnected) if known.batched => Some(format!(
            "{minion} keeps its slot in the batch until it answers. Bring it back; \
             or, if it is off for good, run `saltern key delete {minion}` and `saltern job resume \
             {jid}`"
        )),
        (Progress::Unreachable, _) if known.batched => Some(format!(
            "if the batch is paused, make sure that the job no longer runs on {minion}, \
             then run `saltern job resume {jid}`"
        )),
        (Progress::Waiting, Presentness::Connected) => None,
        (Progress::Waiting | Progress::Accepted, Presentness::Unknown) => Some(
            "bring its master back, or wait until it has found another one: saltern cluster status"
                .into(),
        ),
        (Progress::Waiting | Progress::Accepted, Presentness::Disconnected) => {
            Some(format!("look at saltern-minion on {minion}: journalctl -u saltern-minion"))
        }
        (Progress::Accepted, Presentness::Connected) => Some(format!(
            "saltern run -L {minion} saltutil.find_job {jid} shows its process; \
             saltern job kill {jid} ends it"
        )),
        (Progress::Expired, _) => Some(format!("give it longer with --queue 7d, or {again}")),
        (Progress::Unreachable, _) => Some(format!("saltern key show {minion}")),
        (Progress::Superseded, _) => None,
        (Progress::Cancelled | Progress::Skipped | Progress::Killed, _) => Some(again),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::job::{Outcome, OutcomeKind};
    use saltern_wire::{MasterId, Ordinal, Value};

    fn at(seconds: u64) -> LogicalTime {
        LogicalTime::from_unix_micros(1_795_392_390_000_000 + seconds * 1_000_000)
    }

    fn waiting() -> Known {
        let presence = Presentness::Connected;
        Known {
            jid: "20261123000630290107".parse().expect("a jid"),
            minion: MinionId::new("web-b").expect("an id"),
            function: "cmd.run".into(),
            user: "root".into(),
            by: "m1".into(),
            opened: at(0),
            revision: LogIndex(42),
            targeted: 2,
            ttl_ms: 60_000,
            batched: false,
            progress: (Progress::Waiting, at(0)),
            enrolled: None,
            answer: None,
            conflicts: 0,
            whereabouts: Whereabouts {
                presence,
                master: None,
                since: Some(at(1)),
                version: None,
                round_trip_us: None,
                trouble: None,
                fanout_error: None,
                congestion_refusal: None,
                progress: None,
            },
            at: Some("m2".into()),
            offer_again_ms: 2_000,
            cloned: None,
        }
    }

    fn told(known: &Known) -> Vec<(&'static str, String)> {
        history(known).steps.into_iter().map(|step| (step.step.as_str(), step.text)).collect()
    }

    fn kinds(known: &Known) -> Vec<&'static str> {
        told(known).into_iter().map(|(kind, _)| kind).collect()
    }

    #[test]
    fn a_history_goes_from_the_opening_to_what_is_waited_for() {
        let known = waiting();
        let expect = [
            (
                "opened",
                "root asked m1 to run cmd.run on 2 minions; \
                 a majority had it on disk at revision 42",
            ),
            ("presence", "web-b is attached to m2 since then"),
            (
                "delivery",
                "not accepted yet: its master offers it again every 2000 ms until 60000 ms after \
                 the job was opened",
            ),
        ];

        assert_eq!(told(&known), expect.map(|(kind, text)| (kind, text.to_owned())));
        assert_eq!(history(&known).remedy, None);
    }

    #[test]
    fn every_state_has_its_steps_and_its_remedy() {
        for (progress, presence, expect, remedy) in [
            (
                Progress::Waiting,
                Presentness::Disconnected,
                vec!["opened", "presence", "delivery"],
                Some("journalctl"),
            ),
            (
                Progress::Waiting,
                Presentness::Unknown,
                vec!["opened", "presence", "delivery"],
                Some("bring its master back"),
            ),
            (
                Progress::Accepted,
                Presentness::Connected,
                vec!["opened", "accepted", "presence", "delivery"],
                Some("find_job"),
            ),
            (
                Progress::Expired,
                Presentness::Disconnected,
                vec!["opened", "presence", "ended"],
                Some("--queue 7d"),
            ),
            (
                Progress::Unreachable,
                Presentness::Connected,
                vec!["opened", "ended"],
                Some("key show web-b"),
            ),
            (
                Progress::Killed,
                Presentness::Connected,
                vec!["opened", "ended"],
                Some("run it again"),
            ),
            (
                Progress::Skipped,
                Presentness::Connected,
                vec!["opened", "ended"],
                Some("run it again"),
            ),
            (
                Progress::Cancelled,
                Presentness::Connected,
                vec!["opened", "ended"],
                Some("run it again"),
            ),
        ] {
            let mut known = waiting();
            known.progress = (progress, at(9));
            known.whereabouts.presence = presence;
            assert_eq!(kinds(&known), expect, "{progress:?}");
            let found = history(&known).remedy;
            assert_eq!(found.is_some(), remedy.is_some(), "{progress:?}");
            assert!(found.unwrap_or_default().contains(remedy.unwrap_or_default()), "{progress:?}");
        }
    }

    #[test]
    fn a_batch_explains_expired_kept_and_lost_slots() {
        let in_batch = |progress| {
            let mut known = Known { batched: true, progress: (progress, at(9)), ..waiting() };
            known.whereabouts.presence = Presentness::Disconnected;
            format!("{:?}", history(&known))
        };

        assert!(in_batch(Progress::Waiting).contains("until 60000 ms after its turn came"));
        assert!(in_batch(Progress::Expired).contains("so it never started"));
        assert!(in_batch(Progress::Accepted).contains("saltern key delete web-b"));
        assert!(in_batch(Progress::Unreachable).contains("saltern job resume"));
    }

    #[test]
    fn a_result_says_which_way_it_came() {
        let outcome = Outcome {
            kind: OutcomeKind::Finished,
            success: true,
            retcode: 0,
            value: Value::Null,
            duration_ms: 120,
        };

        let mut known = Known { batched: true, conflicts: 2, ..waiting() };
        let record = ReturnRecord {
            jid: known.jid,
            minion: known.minion.clone(),
            ordinal: Ordinal(1),
            outcome,
            via: MasterId(3),
            recorded: at(5),
        };

        known.progress = (Progress::Returned, at(5));
        known.answer = Some((record, "m3".into()));
        let told = told(&known);
        assert_eq!(kinds(&known), ["opened", "slot", "accepted", "committed", "conflict"]);
        assert_eq!(told[2].1, "web-b accepted it, and it ended after 120 ms with 0");
        assert_eq!(told[3].1, "its result came through m3, and a majority had it on disk");
        assert_eq!(history(&known).steps[3].at, Some(at(5)));

        known.progress.0 = Progress::Interrupted;
        assert!(told_contains(&known, "a crash took it"));
    }

    #[test]
    fn a_minion_that_was_installed_anew_is_told_from_one_whose_key_is_gone() {
        let mut known = Known { progress: (Progress::Unreachable, at(9)), ..waiting() };
        assert!(told_contains(&known, "the key of web-b was rejected or deleted"));
        known.enrolled = Some(at(3));
        assert!(told_contains(&known, "installed anew"));
    }

    fn told_contains(known: &Known, part: &str) -> bool {
        told(known).iter().any(|(_, text)| text.contains(part))
    }
}
