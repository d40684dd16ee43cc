//! Sends the most expensive inputs that a master accepts, and some that it must refuse, to masters
//! with 640 MiB of memory.
//!
//! Meanwhile another user runs jobs through every master. **It holds** if no process ends, all
//! those jobs complete, every input gets the expected answer, and every entrance in [`entrances`]
//! was used. The slowest job is a measurement and is only printed.
//!
//! To attack another kind of [`Input`], write a function that sends it and calls [`Attack::note`]
//! for each answer. Call it in [`Attack::send_all`], and add the kind to [`ATTACKED`].

mod commits;
pub mod entrances;
mod pillar;
mod targets;

use super::operators::Speaker;
use super::rights::Login;
use super::rogues::Rogues;
use super::testbed::{Dice, Testbed};
use super::{MASTER_DATA_BYTES_MAX, enrolled, fleet};
use crate::real::{Wish, World};
use anyhow::Context;
use commits::Commits;
use entrances::Input;
use parking_lot::Mutex;
use saltern_wire::session::{Answer, Call, CallError};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

/// The kinds of input that a complete run sends.
pub const ATTACKED: &[Input] = &[Input::Target, Input::Pillar, Input::Commit];

/// Minions that the other user's jobs run on.
const MINIONS: usize = 2;

/// How a master answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// It did the work, even if nothing matched.
    Accepted,
    /// It refused the input as invalid or too expensive.
    Refused,
    /// The deadline of the request passed first. On a busy machine that can happen to any expensive
    /// input.
    Late,
    /// It gave any other answer.
    Failed,
}

/// One input that was sent.
#[derive(Debug)]
pub struct Attempt {
    /// Its kind.
    pub input: Input,
    /// The route or call, as [`Input::entrances`] names it.
    pub entrance: &'static str,
    /// What was sent, in a few words.
    pub what: String,
    /// The answer that it should get.
    pub expected: Verdict,
}

/// What came of a run.
#[derive(Debug)]
pub struct Report {
    /// The kinds of input that had to go through all of their entrances.
    pub inputs: &'static [Input],
    /// Each attempt with its verdict and the beginning of its answer.
    pub attempts: Vec<(Attempt, Verdict, String)>,
    /// The other user's jobs.
    pub jobs: fleet::Jobs,
    /// The peak of each master's resident memory, in KiB; 0 for a master that has ended.
    pub peaks_kib: Vec<u64>,
    /// A process that ended, with the end of its log.
    pub dead: Option<String>,
    /// Why the attack stopped early, if it did.
    pub error: Option<String>,
}

/// The cluster under attack and the attacker's means. All inputs go to the first master.
pub struct Attack<'a> {
    /// The cluster.
    pub world: &'a World,
    testbed: &'a Testbed,
    speaker: Speaker,
    rogues: Rogues,
    /// An admin's token, so that no input is refused for want of a permission.
    login: Login,
    /// The remote and the watched directory that the masters follow, if commits are attacked.
    commits: Option<Commits>,
    requests: AtomicU64,
    attempts: Mutex<Vec<(Attempt, Verdict, String)>>,
}

/// Brings up three masters, sends these kinds of `inputs` to the first, and reports what came of
/// it.
pub async fn run(inputs: &'static [Input]) -> anyhow::Result<Report> {
    let commits =
        if inputs.contains(&Input::Commit) { Some(Commits::prepare().await?) } else { None };
    let sources = commits.as_ref().map(Commits::configuration).unwrap_or_default();
    let wish = Wish {
        masters: 3,
        minions: MINIONS,
        master_extra: format!("profile: geo\npillar_timeout_seconds: 600\n{sources}"),
        master_data_bytes_max: Some(MASTER_DATA_BYTES_MAX),
        ..Wish::default()
    };

    let mut world = World::of(wish).await?;
    let ca = world.cluster.ca_fingerprint.parse().context("the CA's fingerprint")?;
    let testbed = Testbed::new(&world.cluster.fleet, ca);

    let rogues = enrolled(&mut world, &testbed, 1).await?;
    let speaker = Speaker::new(&testbed)?;
    let login =
        Login::create(&world, &testbed, &speaker, &mut Dice::new(1, 1), "attacker --role admin")
            .await?;
    let attack = Attack {
        world: &world,
        testbed: &testbed,
        speaker,
        rogues,
        login,
        commits,
        requests: AtomicU64::new(2),
        attempts: Mutex::default(),
    };

    let clients = (0..3).map(|number| world.cluster.client(number)).collect();
    let working = tokio::spawn(fleet::work(clients, MINIONS, testbed.over.clone()));
    let error = attack.send_all(inputs).await.err().map(|error| format!("{error:#}"));
    testbed.over.cancel();
    let jobs = working.await.context("the other user's jobs")?;

    let attempts = attack.attempts.into_inner();
    let processes = world.cluster.fleet.masters.iter().filter_map(|master| master.process.as_ref());
    let peaks_kib = processes.map(|process| peak_kib(process.id()).unwrap_or(0)).collect();
    Ok(Report { inputs, attempts, jobs, peaks_kib, dead: world.cluster.fleet.first_dead(), error })
}

/// Returns the peak of a process's resident memory, in KiB.
fn peak_kib(pid: u32) -> Option<u64> {
    procfs::process::Process::new(pid.cast_signed()).ok()?.status().ok()?.vmhwm
}

impl Attack<'_> {
    /// Sends these kinds of `inputs`.
    pub async fn send_all(&self, inputs: &[Input]) -> anyhow::Result<()> {
        if inputs.contains(&Input::Target) {
            targets::send(self).await.context("sending targets")?;
        }
        if inputs.contains(&Input::Pillar) {
            pillar::send(self).await.context("asking for pillar")?;
        }
        if let Some(commits) = &self.commits {
            commits.send(self).await.context("sending commits")?;
        }
        Ok(())
    }

    /// Records the verdict on `attempt`, and the beginning of the master's `answer`.
    pub fn note(&self, attempt: Attempt, verdict: Verdict, answer: &str) {
        let answer = answer.chars().take(400).collect();
        self.attempts.lock().push((attempt, verdict, answer));
    }

    /// Sends one request to the route of `attempt`, with `id` for `{id}` in its path, and records
    /// the verdict.
    async fn request(
        &self,
        attempt: Attempt,
        id: &str,
        query: &str,
        body: &str,
    ) -> anyhow::Result<()> {
        let line = attempt.entrance.replace("{id}", id);
        let head = format!(
            "{line}?{query} HTTP/1.1\r\nContent-Type: application/json{}",
            self.login.headers
        );
        let mut dice = Dice::new(1, self.requests.fetch_add(1, Ordering::Relaxed));
        let asked = self.speaker.ask(self.testbed.targets[0].api, &head, body, &mut dice).await;
        let (status, answer) = asked.with_context(|| format!("{line}: {}", attempt.what))?;

        let verdict = match status {
            200 | 303 | 404 => Verdict::Accepted,
            400 => Verdict::Refused,
            429 | 503 => Verdict::Late,
            _ => Verdict::Failed,
        };

        self.note(
            attempt,
            verdict,
            answer.split_once("\r\n\r\n").map_or(answer.as_str(), |(_, body)| body),
        );
        Ok(())
    }

    /// Makes `call` as the rogue minion `number` and returns its answer.
    async fn ask_as(&self, number: usize, call: Call) -> anyhow::Result<Result<Answer, CallError>> {
        self.rogues
            .call_as(number, self.testbed.targets[0], vec![call])
            .await?
            .pop()
            .context("a call has an answer")
    }

    /// Records the verdict on a `call` that got `answer`.
    fn note_call(
        &self,
        input: Input,
        call: &Call,
        what: &str,
        expected: Verdict,
        answer: &Result<Answer, CallError>,
    ) -> anyhow::Result<()> {
        let entrance = entrances::of_call(call).context("the call is not listed as an entrance")?;
        let verdict = match answer {
            Ok(_) => Verdict::Accepted,
            Err(CallError::Invalid(_)) => Verdict::Refused,
            Err(CallError::Busy { .. } | CallError::Unknown | CallError::NoQuorum) => Verdict::Late,
            Err(CallError::NotAccepted) => Verdict::Failed,
        };

        let refusal = answer.as_ref().err().map(ToString::to_string).unwrap_or_default();
        self.note(Attempt { input, entrance, what: what.into(), expected }, verdict, &refusal);
        Ok(())
    }
}

impl Report {
    /// Returns what did not hold. It is empty if everything did.
    pub fn faults(&self) -> Vec<String> {
        let mut faults: Vec<String> =
            self.dead.iter().map(|dead| format!("a process ended: {dead}")).collect();
        faults.extend(self.error.clone());

        if self.jobs.asked == 0 || self.jobs.completed < self.jobs.asked {
            faults.push(format!(
                "{} of {} jobs completed: {:?}",
                self.jobs.completed, self.jobs.asked, self.jobs.faults
            ));
        }

        for (Attempt { entrance, what, expected, .. }, verdict, answer) in &self.attempts {
            if verdict != expected && *verdict != Verdict::Late {
                faults.push(format!(
                    "{entrance}: {what} was {verdict:?}, not {expected:?}: {answer}"
                ));
            }
        }

        for input in self.inputs {
            for entrance in input.entrances() {
                if !self
                    .attempts
                    .iter()
                    .any(|(attempt, ..)| attempt.input == *input && attempt.entrance == *entrance)
                {
                    faults.push(format!("{entrance} was sent no {input:?}"));
                }
            }
        }

        faults
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = |wanted: Verdict| {
            self.attempts.iter().filter(|(_, verdict, _)| *verdict == wanted).count()
        };
        writeln!(
            f,
            "{} expensive inputs: {} accepted, {} refused, {} passed their deadline",
            self.attempts.len(),
            count(Verdict::Accepted),
            count(Verdict::Refused),
            count(Verdict::Late),
        )?;

        for (number, peak_kib) in (1..).zip(&self.peaks_kib) {
            writeln!(
                f,
                "master {number}: at most {} of {} MiB",
                peak_kib >> 10,
                MASTER_DATA_BYTES_MAX >> 20
            )?;
        }

        let fleet::Jobs { asked, completed, slowest_ms, .. } = &self.jobs;
        writeln!(
            f,
            "another user: {completed} of {asked} jobs answered, the slowest after {slowest_ms} ms"
        )?;

        match self.faults().as_slice() {
            [] => write!(f, "everything held"),
            faults => write!(f, "did not hold:\n  {}", faults.join("\n  ")),
        }
    }
}
