//! Pushes and state runs. A run takes all its files from the revision that was current when its job
//! was submitted, although the next one is pushed at once (P11, P12).
//!
//! For a stock minion, the gateway infers the revision. That is exact here, because the minion has
//! one state run at a time.

use super::Workload;
use crate::everything::evidence::{Evidence, assert_violation};
use crate::everything::fleet::{Kind, STOCK, minions_of};
use crate::everything::hosts::{self, Essential, Run};
use crate::everything::operator::{Operator, Outcome, job};
use async_trait::async_trait;
use rand::RngExt;
use saltern_jepsen::real::workload::pushes::push_directory;
use serde_json::json;
use std::collections::BTreeSet;

/// The environment into which the workload pushes.
const ENVIRONMENT: &str = "pushed";

/// The SLS file. It and the script each cause one run, whose note is the number of their push.
const STATES: &str = "
first: {cmd.run: [name: 'MARK {{ pillar.label }}-sls 1 NUMBER']}
second: {cmd.script: [source: salt://script, args: '{{ pillar.label }}-script']}
";

/// The script, which a stock minion fetches only after the first state has run.
const SCRIPT: &str = "#!/bin/sh\nexec MARK \"$1\" 0 NUMBER\n";

/// The workload that applies states between two pushes.
#[derive(Default)]
pub struct Pushes {
    /// The number of pushes so far.
    count: u64,
    /// The numbers of the pushes that were not acknowledged, and so may take effect at any time.
    unknown: BTreeSet<String>,
    applied: Vec<Application>,
}

struct Application {
    token: String,
    targets: &'static [&'static str],
    /// The numbers of the pushes that may have been current when the job was submitted.
    current: BTreeSet<String>,
    /// The id of the job.
    outcome: Outcome<String>,
}

#[async_trait(?Send)]
impl Workload for Pushes {
    fn name(&self) -> &'static str {
        "pushes"
    }

    fn essentials(&self) -> Vec<Essential> {
        vec![
            Essential {
                description: "pushed script over ZeroMQ",
                matches: |run| is_script_on(run, Kind::Zeromq),
            },
            Essential {
                description: "pushed script over QUIC",
                matches: |run| is_script_on(run, Kind::Quic),
            },
            Essential {
                description: "pushed script on the stock minion",
                matches: |run| is_script_on(run, Kind::Stock),
            },
        ]
    }

    async fn operate(&mut self, operator: &mut Operator, round: usize) -> anyhow::Result<()> {
        let Some(number) = self.push(operator).await? else { return Ok(()) };
        let mut current = self.unknown.clone();
        current.insert(number);

        let token = self.token(round);
        let targets = minions_of(round);
        let mut job = job(targets, "state.apply", "pushed");
        let keywords = json!({"saltenv": ENVIRONMENT, "pillar": {"label": token}, "queue": true});
        job.keywords = serde_json::from_value(keywords)?;
        let outcome = operator.submit(&job).await;

        self.push(operator).await?;
        if let Outcome::Acknowledged(jid) = outcome {
            operator.wait_for_job(jid).await?;
        }

        let outcome = outcome.map(|jid| jid.to_string());
        self.applied.push(Application { token, targets, current, outcome });
        Ok(())
    }

    fn check(&self, evidence: &Evidence) -> Vec<String> {
        let mut violations = Vec::new();
        for application in &self.applied {
            for minion in application.targets {
                violations.extend(application.check(evidence, minion));
            }
        }
        violations
    }
}

/// Returns whether `run` comes from the pushed script, on a minion of this `kind`.
fn is_script_on(run: &Run, kind: Kind) -> bool {
    run.token.ends_with("-script") && Kind::of(&run.minion) == kind
}

impl Pushes {
    /// Pushes the next revision through a random master. Returns its number if it is acknowledged.
    async fn push(&mut self, operator: &mut Operator) -> anyhow::Result<Option<String>> {
        self.count += 1;
        let number = self.count.to_string();
        let tree = tempfile::tempdir_in(&operator.context.dir)?;
        for (name, text) in [("pushed.sls", STATES), ("script", SCRIPT)] {
            let text = text.replace("NUMBER", &number).replace("MARK", &operator.mark);
            std::fs::write(tree.path().join(name), text)?;
        }

        let master = operator.rng.random_range(0..operator.context.masters());
        if push_directory(&operator.context, master, ENVIRONMENT, tree.path()).await.is_ok() {
            return Ok(Some(number));
        }
        self.unknown.insert(number);
        Ok(None)
    }
}

impl Application {
    fn check(&self, evidence: &Evidence, minion: &str) -> Vec<String> {
        let Self { token, current, outcome, .. } = self;
        let is_acknowledged = matches!(outcome, Outcome::Acknowledged(_));
        let is_cut_short = match outcome {
            Outcome::Acknowledged(jid) => evidence.is_job_cut_short(jid, minion),
            Outcome::Refused => false,
            // Without its id, the job may be any state run.
            Outcome::Unknown => minion == STOCK || evidence.count_cut_short("state.", minion) > 0,
        };
        let has_run = evidence.runs.iter().any(|run| run.token.starts_with(token.as_str()));
        let times = if is_cut_short { 0..=1 } else { outcome.times_given(has_run) };

        let mut violations = Vec::new();
        let mut used = BTreeSet::new();
        for file in ["sls", "script"] {
            let token = format!("{token}-{file}");
            violations.extend(evidence.check_runs_on(&token, minion, &times));

            let runs = evidence.runs_of(&token).into_iter().filter(|run| run.minion == minion);
            used.extend(runs.map(|run| run.note.clone()));
        }

        // A job with an unknown outcome may have been opened after any later push.
        if used.len() > 1 || (is_acknowledged && !used.is_subset(current)) {
            violations.push(format!("{token} used {used:?} on {minion}, not one of {current:?}"));
        }
        violations
    }
}

#[test]
fn wrong_and_mixed_revisions_are_found() {
    let check = |outcome: Outcome<String>, of_sls: u32, of_script: u32| {
        let evidence = Evidence::made_up(&[
            &format!("start stock-1 a-sls {of_sls}"),
            "end stock-1 a-sls",
            &format!("start stock-1 a-script {of_script}"),
            "end stock-1 a-script",
        ]);
        let current = BTreeSet::from(["2".to_owned()]);
        Application { token: "a".into(), targets: &[STOCK], current, outcome }
            .check(&evidence, STOCK)
    };
    let acknowledged = || Outcome::Acknowledged("1".to_owned());

    assert!(check(acknowledged(), 2, 2).is_empty() && check(Outcome::Unknown, 3, 3).is_empty());
    assert_violation(&check(acknowledged(), 1, 1), "used {\"1\"}");
    assert_violation(&check(acknowledged(), 3, 3), "used {\"3\"}");
    assert_violation(&check(Outcome::Unknown, 2, 3), "used {\"2\", \"3\"}");
}

#[test]
fn each_kind_of_minion_has_to_finish_a_script() {
    let evidence = Evidence::made_up(&[
        "start minion-1 a-script",
        "end minion-1 a-script",
        "start minion-2 a-script",
        "end minion-2 a-script",
        "start stock-1 a-sls",
        "end stock-1 a-sls",
        "start stock-1 a-script",
    ]);

    let violations = hosts::missing(&evidence.runs, &Pushes::default().essentials());

    assert_violation(&violations, "on the stock minion");
}
