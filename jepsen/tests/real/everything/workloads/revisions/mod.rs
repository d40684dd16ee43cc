//! Revisions of a protected environment and a protected pillar. Each host gets the ones that the
//! operator meant, from rollouts, a schedule and an orchestration (ADR 126 to 130).
//!
//! The workload plays the [`Scene`]s in a cycle, and ends with a [`restore`]. Its [`history`] has
//! the checks. Two rollouts never share a minion, so it has two minions of its own. The schedule
//! targets only the first, which lets their last good revisions differ.

mod history;
mod restore;

use super::rollouts::finish;
use super::{Definitions, Workload};
use crate::everything::evidence::Evidence;
use crate::everything::fleet::{CANARY, FOLLOWER, Kind};
use crate::everything::hosts::{Essential, Run, read_runs};
use crate::everything::operator::{END_TIMEOUT, Operator, Outcome, TTL_SECONDS};
use anyhow::{Context, ensure};
use async_trait::async_trait;
use history::{Applied, FIRST, FilesRollback, History, Rollout, SCHEDULE, rollout_source};
use restore::FRESH;
use saltern_api_types::endpoints::{
    Call, CallRunner, Endpoint, PauseAutomation, ProtectFiles, ResumeJob, ResumeOrchestration,
    ResumeRollout, RollBackFiles, ShowMinion, ShowOrchestration, StartRollout, UnfreezeFiles,
};
use saltern_api_types::files::PushResult;
use saltern_api_types::{Answer, MinionView};
use saltern_jepsen::real::describe_output;
use saltern_jepsen::real::testbed::Testbed;
use saltern_model::automation::orchestration::OrchestrationView;
use saltern_model::open_work::{OpenWorkView, WorkKind};
use saltern_model::rollout::{MinionState, RolloutStatus, RolloutView};
use saltern_wait::Wait;
use saltern_wire::JobId;
use saltern_wire::files::ObjectId;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// The workload's minions, in the order of the waves.
const HOSTS: [&str; 2] = [CANARY, FOLLOWER];

/// The glob that matches [`HOSTS`].
const TARGET: &str = "minion-[45]";

/// The protected environment of the states. The pillar is that of `base`.
const ENVIRONMENT: &str = "guarded";

/// The number of attempts to resume paused work, a second apart. They outlast every fault.
const RESUME_ATTEMPTS: u32 = 20;

/// The name of the cluster's schedule that applies the SLS on the canary.
const SCHEDULE_NAME: &str = "enforce";

/// The interval of that schedule, in seconds.
const SCHEDULE_SECONDS: u64 = 5;

/// The number of scenes that may be added after the faults, while a situation has not occurred.
const LATE_SCENES_MAX: usize = 8;

/// The pause before a command that has failed is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The SLS `app`, which records what it applies. It fails on the host `BROKEN`, and on all hosts if
/// the pillar is broken.
const APP: &str = r#"
{% set health = 'bad' if pillar.is_broken or grains.id == 'BROKEN' else 'good' %}
{% set label = 'revisions-' ~ pillar.get('source', 'schedule') ~ '-$SALTERN_JOB' %}
app:
  cmd.run:
    - name: "MARK {{ label }} 0 NUMBER.{{ pillar.number }}.{{ health }} && test {{ health }} = good"
"#;

/// The orchestration `late`, which applies `app` once the file in its pillar exists.
const LATE: &str = "
gate:
  salt.function:
    - name: cmd.run
    - tgt: FOLLOWER
    - arg: ['until test -e {{ pillar.gate }}; do sleep 0.5; done']
    - timeout: TTL
apply:
  salt.state:
    - tgt: 'TARGET'
    - sls: [app]
    - saltenv: ENVIRONMENT
    - pillar: {source: orchestration}
    - queue: True
    - timeout: TTL
    - require: [salt: gate]
";

/// The workload that pushes, rolls out and rolls back revisions.
#[derive(Default)]
pub struct Revisions {
    history: History,
    next_scene: Scene,
    /// The commits of the states and of the pillar, by the number of their push.
    commits: BTreeMap<u32, (ObjectId, ObjectId)>,
    /// The number that a rollout has promoted last. The current pillar has it.
    promoted: u32,
    /// The number of the current states.
    current: u32,
    /// The number of the states that were current before the last promotion.
    previous: u32,
    /// The path of the backup, once it is saved.
    backup: Option<String>,
}

/// One operation. Each builds on the one before it, so the cycle begins again if a fault has kept a
/// scene from its usual end.
#[derive(Debug, Clone, Copy, Default)]
enum Scene {
    /// A good change is rolled out, while an orchestration waits with the revisions before it.
    #[default]
    GoodChange,
    /// A bad pillar stops at the canary. The schedule and an orchestration run while it is staged.
    BadPillar,
    /// The environment is rolled back and unfrozen. The schedule takes only the canary there.
    FilesRollback,
    /// Bad states pass the canary and fail on the follower. Each goes back to its own revisions.
    BadStates,
}

/// An orchestration that waits for a file.
struct Waiting {
    jid: JobId,
    gate: PathBuf,
}

#[async_trait(?Send)]
impl Workload for Revisions {
    fn name(&self) -> &'static str {
        "revisions"
    }

    /// Returns no kind, because the workload has its own minions.
    fn kinds(&self) -> &'static [Kind] {
        &[]
    }

    /// Returns a run of the last scene, so that the faults go on for a whole cycle.
    fn essentials(&self) -> Vec<Essential> {
        let description = "bad revision on the follower";
        vec![Essential { description, matches: is_bad_on_follower }]
    }

    fn define(&self, definitions: &mut Definitions) {
        let late = LATE.replace("FOLLOWER", FOLLOWER).replace("TARGET", TARGET);
        let late = late.replace("ENVIRONMENT", ENVIRONMENT);
        definitions.files.push(("late.sls", late.replace("TTL", &TTL_SECONDS.to_string())));

        let fresh = format!("fresh: {{cmd.run: [name: '{} {FRESH} 0']}}\n", definitions.mark);
        definitions.files.push(("fresh.sls", fresh));

        let schedule = json!({
            "function": "state.apply", "args": ["app"],
            "kwargs": {"saltenv": ENVIRONMENT, "queue": true},
            "tgt": CANARY, "timeout": TTL_SECONDS, "seconds": SCHEDULE_SECONDS,
        });
        definitions.add_schedule(SCHEDULE_NAME, schedule);
    }

    async fn begin(&mut self, operator: &mut Operator) -> anyhow::Result<()> {
        self.push(operator, Scene::GoodChange).await?;
        self.promoted = FIRST;
        self.current = FIRST;

        for (tree, environment) in [("files", ENVIRONMENT), ("pillar", "base")] {
            let body = json!({"tree": tree, "environment": environment, "protected": true});
            operator.demand(ProtectFiles.raw_body(&body)).await?;
        }

        let keywords =
            json!({"saltenv": ENVIRONMENT, "queue": true, "pillar": {"source": "operator"}});
        operator.run_to_success(&HOSTS, "state.apply", "app", &keywords).await
    }

    async fn operate(&mut self, operator: &mut Operator, _round: usize) -> anyhow::Result<()> {
        self.play_next_scene(operator).await
    }

    async fn end(&mut self, operator: &mut Operator) -> anyhow::Result<()> {
        for _ in 0..LATE_SCENES_MAX {
            if self.history.missing(&read_runs(&operator.context.dir)?).is_empty() {
                break;
            }
            self.play_next_scene(operator).await?;
        }
        operator.demand(PauseAutomation { id: SCHEDULE_NAME.into() }.into()).await.map(drop)
    }

    fn check(&self, evidence: &Evidence) -> Vec<String> {
        self.check_runs(&evidence.runs)
    }

    async fn conclude(
        &mut self,
        testbed: &mut Testbed,
        operator: &mut Operator,
    ) -> anyhow::Result<Vec<String>> {
        let backup = self.backup.as_deref().context("no backup was saved")?;
        self.history.restore = Some(restore::restore_and_release(testbed, operator, backup).await?);
        Ok(self.check_runs(&read_runs(&testbed.dir)?))
    }
}

impl Revisions {
    fn check_runs(&self, runs: &[Run]) -> Vec<String> {
        [self.history.violations(runs), self.history.missing(runs)].concat()
    }

    async fn play_next_scene(&mut self, operator: &mut Operator) -> anyhow::Result<()> {
        let scene = self.next_scene;
        let (played, following) = match scene {
            Scene::GoodChange => (self.play_good_change(operator).await, Scene::BadPillar),
            Scene::BadPillar => (self.play_bad_pillar(operator).await, Scene::FilesRollback),
            Scene::FilesRollback => (self.play_files_rollback(operator).await, Scene::BadStates),
            Scene::BadStates => (self.play_bad_states(operator).await, Scene::GoodChange),
        };

        let is_as_usual = played.with_context(|| format!("{scene:?}"))?;
        tracing::info!(is_as_usual, "the scene {scene:?} has ended");
        self.next_scene = if is_as_usual { following } else { Scene::GoodChange };
        Ok(())
    }

    /// Plays [`Scene::GoodChange`]. Like the other scenes, it returns whether it ended as usual.
    async fn play_good_change(&mut self, operator: &mut Operator) -> anyhow::Result<bool> {
        let waiting = Waiting::start(operator, &format!("before-{}", self.commits.len())).await?;
        let number = self.push(operator, Scene::GoodChange).await?;

        if self.backup.is_none() {
            let backup = operator.context.dir.join("backup.archive").display().to_string();
            saltern(operator, &["backup", "save", &backup, "--force"]).await?;
            self.backup = Some(backup);
        }

        let view = self.roll_out(operator, number).await?;
        self.history.was_late_run_refused |= waiting.finish(operator).await?;
        Ok(view.summary.status == RolloutStatus::Succeeded
            && hosts_in(&view, MinionState::Healthy) == HOSTS)
    }

    async fn play_bad_pillar(&mut self, operator: &mut Operator) -> anyhow::Result<bool> {
        let number = self.push(operator, Scene::BadPillar).await?;
        self.wait_for_records(operator).await?;
        let view = self.roll_out(operator, number).await?;
        if hosts_in(&view, MinionState::RolledBack) != [CANARY] {
            return Ok(false);
        }

        wait_for_canary(operator, |last| last.source == SCHEDULE).await?;
        let waiting = Waiting::start(operator, &format!("after-{number}")).await?;
        waiting.finish(operator).await?;
        Ok(true)
    }

    async fn play_files_rollback(&mut self, operator: &mut Operator) -> anyhow::Result<bool> {
        let to = self.previous;
        let after_push = self.last_push();
        let position = read_runs(&operator.context.dir)?.len();
        self.history.files_rollbacks.push(FilesRollback { to, after_push, position });

        let commit = self.commits[&to].0.to_string();
        let body = json!({"tree": "files", "environment": ENVIRONMENT, "to": commit});
        let result = operator.demand(RollBackFiles.raw_body(&body)).await?;

        // The work of the other workloads could read any environment, so it has been paused too.
        for OpenWorkView { jid, kind, .. } in result.open_work.items {
            match kind {
                WorkKind::Batch => resume(operator, ResumeJob { jid }.into()).await,
                WorkKind::Orchestration => {
                    resume(operator, ResumeOrchestration { jid }.into()).await
                }
                WorkKind::Rollout => resume(operator, ResumeRollout { jid }.into()).await,
                WorkKind::WaitingJob | WorkKind::RuleJob => {}
            }
        }
        self.current = to;
        wait_for_canary(operator, |last| last.states == to).await?;

        let body = json!({"tree": "files", "environment": ENVIRONMENT});
        operator.demand(UnfreezeFiles.raw_body(&body)).await?;
        Ok(true)
    }

    async fn play_bad_states(&mut self, operator: &mut Operator) -> anyhow::Result<bool> {
        let number = self.push(operator, Scene::BadStates).await?;
        self.wait_for_records(operator).await?;
        let view = self.roll_out(operator, number).await?;
        Ok(hosts_in(&view, MinionState::RolledBack) == HOSTS)
    }

    /// Returns the number of the last push, or 0 before the first.
    fn last_push(&self) -> u32 {
        self.commits.keys().max().copied().unwrap_or_default()
    }

    /// Pushes the next pillar and the next states, with the flaw that `scene` needs. Returns their
    /// number.
    async fn push(&mut self, operator: &Operator, scene: Scene) -> anyhow::Result<u32> {
        let number = self.last_push() + 1;

        // The pillar goes first, because the schedule cannot render the first states without it.
        let top = format!("base: {{'{TARGET}': [app]}}\n");
        let data = format!("number: {number}\nis_broken: {}\n", matches!(scene, Scene::BadPillar));
        let files = [("top.sls", top), ("app.sls", data)];
        let pillar = push_files(operator, &files, &["--pillar"]).await?;

        let broken = if matches!(scene, Scene::BadStates) { FOLLOWER } else { "no-host" };
        let app = APP.replace("NUMBER", &number.to_string()).replace("BROKEN", broken);
        let files = [("app.sls", app.replace("MARK", &operator.mark))];
        let states = push_files(operator, &files, &["--states", "--env", ENVIRONMENT]).await?;

        self.commits.insert(number, (states, pillar));
        Ok(number)
    }

    /// Plans and rolls out the staged push `number`, and returns the final view of the rollout.
    async fn roll_out(
        &mut self,
        operator: &mut Operator,
        number: u32,
    ) -> anyhow::Result<RolloutView> {
        let plan = make_plan(operator, number).await?;

        // One failure leaves room in this budget, so only its unhealthy wave stops the rollout.
        let body = json!({"plan": plan, "waves": ["1", "100%"], "budget": "2"});
        let started = operator.demand(StartRollout.raw_body(&body)).await?;
        let view = finish(operator, &started).await?;

        let has_succeeded = view.summary.status == RolloutStatus::Succeeded;
        if has_succeeded {
            self.previous = self.current;
            self.current = number;
            self.promoted = number;
        }

        let jobs = view.back_to.iter().filter_map(|step| step.jid);
        self.history.rollouts.push(Rollout {
            number,
            has_succeeded,
            rollback_jobs: jobs.map(|jid| jid.to_string()).collect(),
            rolled_back: hosts_in(&view, MinionState::RolledBack),
        });
        Ok(view)
    }

    /// Waits until the masters have the hosts' last good revisions. A fault may delay the reports,
    /// and a rollout selects its rollback from those that have arrived.
    async fn wait_for_records(&self, operator: &mut Operator) -> anyhow::Result<()> {
        let pillar = self.commits[&self.promoted].1;
        for (host, number) in [(CANARY, self.current), (FOLLOWER, self.promoted)] {
            let states = self.commits[&number].0;
            let is_recorded = |view: &MinionView| {
                view.last_good.iter().flatten().any(|run| {
                    run.files.values().any(|revision| revision.commit == states)
                        && run.pillar.values().any(|revision| revision.commit == pillar)
                })
            };
            operator.wait_for(ShowMinion { id: host.parse()? }.into(), is_recorded).await?;
        }
        Ok(())
    }
}

impl Waiting {
    /// Starts the orchestration at the current revisions. The `name` of its file must be new.
    async fn start(operator: &mut Operator, name: &str) -> anyhow::Result<Self> {
        let gate = operator.context.dir.join(format!("gate-{name}"));
        let call = json!({
            "function": "state.orchestrate",
            "arguments": ["late"],
            "keywords": {"pillar": {"gate": gate}},
        });
        let response = operator.demand(CallRunner.raw_body(&call)).await?;
        let jid = response.jid.with_context(|| format!("no id in {response:?}"))?;
        Ok(Self { jid, gate })
    }

    /// Lets the orchestration go on, and waits for its end. Returns whether a host has refused its
    /// revisions as too old.
    async fn finish(self, operator: &mut Operator) -> anyhow::Result<bool> {
        std::fs::write(&self.gate, "")?;
        let has_ended = |view: &OrchestrationView| view.summary.status.has_ended();
        let view = operator.wait_for(ShowOrchestration { jid: self.jid }.into(), has_ended).await?;

        let step = view.steps.iter().find(|step| step.id == "apply");
        let step = step.with_context(|| format!("the orchestration is invalid: {view:?}"))?;
        let Some(&jid) = step.jids.last() else { return Ok(false) };
        let job = operator.wait_for_job(jid).await?;
        Ok(job.returns.values().any(|returned| is_refusal(&returned.value)))
    }
}

fn is_bad_on_follower(run: &Run) -> bool {
    run.minion == FOLLOWER && Applied::parse(0, run).is_some_and(|applied| !applied.is_healthy)
}

/// Sends `call`, which resumes some work, until it succeeds. Work that has ended refuses it.
async fn resume<T: DeserializeOwned + Send>(operator: &mut Operator, call: Call<Answer<T>>) {
    for _ in 0..RESUME_ATTEMPTS {
        if let Outcome::Acknowledged(_) = operator.write(call.clone()).await {
            return;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Returns whether a minion says in `output` that the run would take it to older revisions.
fn is_refusal(output: &Value) -> bool {
    output.to_string().contains("back from revision")
}

/// Returns the hosts that have this `state` in the rollout, sorted.
fn hosts_in(view: &RolloutView, state: MinionState) -> Vec<String> {
    let members = view.waves.iter().flat_map(|wave| &wave.minions);
    let members = members.filter(|member| member.state == state);
    let mut hosts: Vec<String> = members.map(|member| member.minion.to_string()).collect();
    hosts.sort();
    hosts
}

/// Runs `saltern` with `arguments` until it succeeds, and returns its standard output.
async fn saltern(operator: &Operator, arguments: &[&str]) -> anyhow::Result<Vec<u8>> {
    Wait::here()
        .within(END_TIMEOUT)
        .every(RETRY_PAUSE)
        .until_ok(async || {
            let output = operator.saltern(arguments).await?;
            ensure!(output.status.success(), "{arguments:?}: {}", describe_output(&output));
            Ok(output.stdout)
        })
        .await
}

/// Pushes `files` with `options` until that is acknowledged, and returns their commit. A repeated
/// push of the same files changes nothing.
async fn push_files(
    operator: &Operator,
    files: &[(&str, String)],
    options: &[&str],
) -> anyhow::Result<ObjectId> {
    let tree = tempfile::tempdir_in(&operator.context.dir)?;
    for (name, text) in files {
        std::fs::write(tree.path().join(name), text)?;
    }

    let path = tree.path().display().to_string();
    let mut arguments = vec!["files", "push", path.as_str(), "-o", "json"];
    arguments.extend_from_slice(options);
    let pushed: PushResult = serde_json::from_slice(&saltern(operator, &arguments).await?)?;
    pushed.commit.context("the push has no commit")
}

/// Plans the staged push `number` on both hosts, and returns the id of the plan.
async fn make_plan(operator: &Operator, number: u32) -> anyhow::Result<String> {
    let saltenv = format!("saltenv={ENVIRONMENT}");
    let pillar = format!("pillar={}", json!({"source": rollout_source(number)}));
    let arguments = ["plan", TARGET, "app", &saltenv, &pillar, "--timeout", "30", "-o", "json"];
    Wait::here()
        .within(END_TIMEOUT)
        .every(RETRY_PAUSE)
        .until_ok(async || {
            let output = operator.saltern(&arguments).await?;
            let printed: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            printed["plan"].as_str().map(str::to_owned).with_context(|| describe_output(&output))
        })
        .await
}

/// Waits until the last application on the canary meets `condition`.
async fn wait_for_canary(
    operator: &Operator,
    condition: impl Fn(&Applied) -> bool,
) -> anyhow::Result<()> {
    Wait::here()
        .within(END_TIMEOUT)
        .every(RETRY_PAUSE)
        .until_ok(async || {
            let all = Applied::all_in(&read_runs(&operator.context.dir)?);
            let last = all.iter().rfind(|applied| applied.host == CANARY);
            ensure!(last.is_some_and(&condition), "the canary is still at {last:?}");
            Ok(())
        })
        .await
}
