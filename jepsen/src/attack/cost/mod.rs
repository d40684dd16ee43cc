//! Sends the most expensive inputs that a master accepts, and some that it must refuse, to masters
//! whose resident memory must stay below 512 MiB.
//!
//! Meanwhile another user runs jobs through every master. The run passes if no process exits, all
//! those jobs complete, every input gets the expected answer, and every entrance was used. An
//! entrance is a route or call that takes such an input (see [`entrances`]). The time of the
//! slowest job is only printed, not checked.
//!
//! To attack another kind of [`ExpensiveInput`], write a function that sends it and calls
//! [`CostAttack::record`] for each answer. Call that function in [`CostAttack::send_all`], and add
//! the kind to [`ATTACKED`].

mod commits;
pub mod entrances;
mod pillar;
mod targets;

use super::operators::RawTlsClient;
use super::permissions::Login;
use super::rogues::Rogues;
use super::testbed::{AttackRng, Testbed};
use super::{enrol_rogues, fleet};
use crate::real::{RealCluster, RealClusterOptions};
use anyhow::Context;
use commits::CommitSources;
use entrances::ExpensiveInput;
use parking_lot::Mutex;
use saltern_wire::session::{Call, CallError, CallResponse};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

/// The kinds of input that a complete run sends.
pub const ATTACKED: &[ExpensiveInput] =
    &[ExpensiveInput::Target, ExpensiveInput::Pillar, ExpensiveInput::Commit];

/// The number of minions on which the legitimate user's jobs run.
const MINIONS: usize = 2;

/// The limit on a master's peak resident memory, in KiB. The program's own code counts too.
const PEAK_KIB_MAX: u64 = 512 << 10;

/// The `RLIMIT_DATA` of a master, in bytes, which protects the machine. It is well above
/// [`PEAK_KIB_MAX`], because it also counts the untouched pages of stacks and of the allocator.
const MASTER_DATA_BYTES_MAX: u64 = 1 << 30;

/// The number of lines of each master's log that are printed if an input could not be sent.
const LOG_LINES: usize = 40;

/// The classification of a master's answer to an expensive input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The master did the work, even if nothing matched.
    Accepted,
    /// The master refused the input as invalid or too expensive.
    Refused,
    /// The request's deadline passed first. On a busy machine this can happen to any expensive
    /// input, so it is not a violation.
    Late,
    /// The master gave any other answer.
    Failed,
}

/// One expensive input that was sent to a master.
#[derive(Debug)]
pub struct Attempt {
    /// The kind of input.
    pub input: ExpensiveInput,
    /// The route or call that took the input, as named by [`ExpensiveInput::entrances`].
    pub entrance: &'static str,
    /// A short description of the input.
    pub description: String,
    /// The verdict that the input should get.
    pub expected: Verdict,
}

/// The results of a run that sent expensive inputs.
#[derive(Debug)]
pub struct Report {
    /// The kinds of input that had to be sent through every route and call that takes them.
    pub inputs: &'static [ExpensiveInput],
    /// Each attempt with its verdict and the beginning of the master's answer.
    pub attempts: Vec<(Attempt, Verdict, String)>,
    /// Statistics about the legitimate jobs that ran during the attack.
    pub jobs: fleet::JobStats,
    /// The peak resident memory of each master in KiB, or 0 for a master that has exited.
    pub peaks_kib: Vec<u64>,
    /// The name and the last log lines of a process that exited, if any did.
    pub dead: Option<String>,
    /// The error that stopped the attack early, if any.
    pub error: Option<String>,
}

/// The cluster under attack, and the clients and credentials for sending it expensive inputs. All
/// inputs go to the first master.
pub struct CostAttack<'a> {
    /// The test cluster under attack.
    pub real_cluster: &'a RealCluster,
    testbed: &'a Testbed,
    tls_client: RawTlsClient,
    rogues: Rogues,
    /// An admin's credentials, so that no input is refused for lack of a permission.
    login: Login,
    /// The git remote and the watched directory that the masters read, if commits are attacked.
    commits: Option<CommitSources>,
    /// A counter that gives each request its own random stream.
    requests: AtomicU64,
    attempts: Mutex<Vec<(Attempt, Verdict, String)>>,
}

/// Starts three masters, sends the first one requests that are built to cost much time or memory,
/// and returns a report. `inputs` selects their kinds.
///
/// Fails if the cluster or the attackers cannot be set up. An error while sending is recorded in
/// the report instead.
pub async fn run(inputs: &'static [ExpensiveInput]) -> anyhow::Result<Report> {
    let commits = if inputs.contains(&ExpensiveInput::Commit) {
        Some(CommitSources::prepare().await?)
    } else {
        None
    };
    let sources = commits.as_ref().map(CommitSources::configuration).unwrap_or_default();

    // `geo` is the timing profile with the longest timeouts.
    let cluster_options = RealClusterOptions {
        masters: 3,
        minions: MINIONS,
        master_extra: format!("profile: geo\npillar_timeout_seconds: 600\n{sources}"),
        master_data_bytes_max: Some(MASTER_DATA_BYTES_MAX),
        ..RealClusterOptions::default()
    };

    let mut real_cluster = RealCluster::start_with(cluster_options).await?;
    let ca = real_cluster.cluster.ca_fingerprint.parse().context("the CA's fingerprint")?;
    let testbed = Testbed::new(&real_cluster.cluster.fleet, ca);

    // Set up the attackers: accepted rogue minions and an admin.
    let seed = 1;
    let rogues = enrol_rogues(&mut real_cluster, &testbed, seed).await?;
    let tls_client = RawTlsClient::new(&testbed)?;
    let login = Login::create(
        &real_cluster,
        &testbed,
        &tls_client,
        &mut AttackRng::new(seed, 1),
        "attacker --role admin",
    )
    .await?;
    let attack = CostAttack {
        real_cluster: &real_cluster,
        testbed: &testbed,
        tls_client,
        rogues,
        login,
        commits,
        // Random streams 0 and 1 were used above.
        requests: AtomicU64::new(2),
        attempts: Mutex::default(),
    };

    // Send the inputs while another user runs jobs through every master.
    let clients = (0..3).map(|number| real_cluster.cluster.client(number)).collect();
    let job_task =
        tokio::spawn(fleet::run_jobs_until_cancelled(clients, MINIONS, testbed.over.clone()));
    let error = attack.send_all(inputs).await.err().map(|error| format!("{error:#}"));
    if error.is_some() {
        print_master_logs(&real_cluster);
    }

    testbed.over.cancel();
    let jobs = job_task.await.context("the other user's jobs")?;

    // Collect the results, including each master's peak memory.
    let attempts = attack.attempts.into_inner();
    let masters = &real_cluster.cluster.fleet.masters;
    let processes = masters.iter().filter_map(|master| master.process.as_ref());
    let peaks_kib = processes.map(|process| peak_kib(process.id()).unwrap_or(0)).collect();
    let dead = real_cluster.cluster.fleet.first_dead();
    Ok(Report { inputs, attempts, jobs, peaks_kib, dead, error })
}

/// Prints the end of each master's log, which is deleted with the cluster.
fn print_master_logs(real_cluster: &RealCluster) {
    for (number, master) in (1..).zip(&real_cluster.cluster.fleet.masters) {
        let Some(process) = &master.process else { continue };
        let log = process.read_log();
        let skipped = log.lines().count().saturating_sub(LOG_LINES);
        for line in log.lines().skip(skipped) {
            println!("master {number}: {line}");
        }
    }
}

/// Returns the peak resident memory of a process in KiB, or `None` if it cannot be read.
fn peak_kib(pid: u32) -> Option<u64> {
    procfs::process::Process::new(pid.cast_signed()).ok()?.status().ok()?.vmhwm
}

impl CostAttack<'_> {
    /// Sends the expensive inputs of the given kinds and records the verdicts.
    ///
    /// Fails if an input cannot be prepared or a master does not answer at all.
    pub async fn send_all(&self, inputs: &[ExpensiveInput]) -> anyhow::Result<()> {
        if inputs.contains(&ExpensiveInput::Target) {
            targets::send(self).await.context("sending targets")?;
        }
        if inputs.contains(&ExpensiveInput::Pillar) {
            pillar::send(self).await.context("asking for pillar")?;
        }
        if let Some(commits) = &self.commits {
            commits.send(self).await.context("sending commits")?;
        }
        Ok(())
    }

    /// Records the verdict on `attempt`, and the beginning of the master's `answer`.
    pub fn record(&self, attempt: Attempt, verdict: Verdict, answer: &str) {
        let answer = answer.chars().take(400).collect();
        self.attempts.lock().push((attempt, verdict, answer));
    }

    /// Sends one HTTP request to the route of `attempt` and records the verdict. `id` replaces
    /// `{id}` in the route's path.
    ///
    /// Fails if the master does not answer.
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
        let mut rng = AttackRng::new(1, self.requests.fetch_add(1, Ordering::Relaxed));
        let result =
            self.tls_client.request(self.testbed.targets[0].api, &head, body, &mut rng).await;
        let (status, response) =
            result.with_context(|| format!("{line}: {}", attempt.description))?;

        // A redirect (303) or "not found" (404) means that the master processed the input. 429 and
        // 503 mean that it was too busy or ran out of time.
        let verdict = match status {
            200 | 303 | 404 => Verdict::Accepted,
            400 => Verdict::Refused,
            429 | 503 => Verdict::Late,
            _ => Verdict::Failed,
        };

        // Record only the body of the response, without its headers.
        self.record(
            attempt,
            verdict,
            response.split_once("\r\n\r\n").map_or(response.as_str(), |(_, body)| body),
        );
        Ok(())
    }

    /// Makes `call` to the first master as the malicious minion with index `number`, and returns
    /// the master's answer.
    async fn call_as(
        &self,
        number: usize,
        call: Call,
    ) -> anyhow::Result<Result<CallResponse, CallError>> {
        self.rogues
            .call_as(number, self.testbed.targets[0], vec![call])
            .await?
            .pop()
            .context("a call has an answer")
    }

    /// Records the verdict on a minion's `call`, derived from the master's `answer`.
    ///
    /// Fails if the call is not listed in [`entrances`].
    fn record_call(
        &self,
        input: ExpensiveInput,
        call: &Call,
        description: &str,
        expected: Verdict,
        answer: &Result<CallResponse, CallError>,
    ) -> anyhow::Result<()> {
        let entrance =
            entrances::entrance_of_call(call).context("the call is not listed as an entrance")?;
        let verdict = match answer {
            Ok(CallResponse::Peer(saltern_wire::peer::PeerResponse::Busy(_)))
            | Err(CallError::Busy { .. } | CallError::Unknown | CallError::NoQuorum) => {
                Verdict::Late
            }
            Ok(_) => Verdict::Accepted,
            Err(CallError::Invalid(_)) => Verdict::Refused,
            Err(CallError::NotAccepted) => Verdict::Failed,
        };

        let refusal = answer.as_ref().err().map(ToString::to_string).unwrap_or_default();
        self.record(
            Attempt { input, entrance, description: description.into(), expected },
            verdict,
            &refusal,
        );
        Ok(())
    }
}

impl Report {
    /// Returns a description of each requirement that the cluster violated. The list is empty if
    /// the cluster withstood the attack.
    pub fn violations(&self) -> Vec<String> {
        let mut violations: Vec<String> =
            self.dead.iter().map(|dead| format!("a process ended: {dead}")).collect();
        violations.extend(self.error.clone());

        for (number, peak_kib) in (1..).zip(&self.peaks_kib) {
            if *peak_kib > PEAK_KIB_MAX {
                violations.push(format!("master {number} took {} MiB", peak_kib >> 10));
            }
        }

        if self.jobs.attempted == 0 || self.jobs.completed < self.jobs.attempted {
            violations.push(format!(
                "{} of {} jobs completed: {:?}",
                self.jobs.completed, self.jobs.attempted, self.jobs.failures
            ));
        }

        // Every input must have got its expected verdict, unless it timed out.
        for (Attempt { entrance, description, expected, .. }, verdict, answer) in &self.attempts {
            if verdict != expected && *verdict != Verdict::Late {
                violations.push(format!(
                    "{entrance}: {description} was {verdict:?}, not {expected:?}: {answer}"
                ));
            }
        }

        // Every route and call that takes an attacked kind of input must have been used.
        for input in self.inputs {
            for entrance in input.entrances() {
                if !self
                    .attempts
                    .iter()
                    .any(|(attempt, ..)| attempt.input == *input && attempt.entrance == *entrance)
                {
                    violations.push(format!("{entrance} was sent no {input:?}"));
                }
            }
        }

        violations
    }
}

impl fmt::Display for Report {
    /// Writes the report: the verdicts, each master's peak memory against its limit, the jobs of a
    /// bystander, and the violations.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count =
            |kind: Verdict| self.attempts.iter().filter(|(_, verdict, _)| *verdict == kind).count();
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
                PEAK_KIB_MAX >> 10
            )?;
        }

        let fleet::JobStats { attempted, completed, slowest_ms, .. } = &self.jobs;
        writeln!(
            f,
            "another user: {completed} of {attempted} jobs answered, the slowest after {slowest_ms} ms"
        )?;

        match self.violations().as_slice() {
            [] => write!(f, "everything held"),
            faults => write!(f, "did not hold:\n  {}", faults.join("\n  ")),
        }
    }
}
