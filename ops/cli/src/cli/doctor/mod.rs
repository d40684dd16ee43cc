//! `saltern doctor`: looks at the cluster and at this machine, and says what to change.
//!
//! ```text
//!   masters (API) ─ status · certificates · ports · clocks ─┐
//!   this machine ── fsync · space · limits · clock ─────────┴─▶ findings: ok, warning, error with a remedy ─▶ exit 0 or 1
//! ```
//!
//! What is measured is in [`look`], what it means in [`judge`], which is pure. It changes nothing
//! but a file of its own in the data directory, which it takes away again.

mod congestion;
mod dealers;
mod judge;
mod look;
mod pillar;

use super::{CliError, Global};
use crate::output::style::{self, BAD, HEAD, TEXT, WARN};
use crate::output::table::Table;
use crate::output::{Page, Screen, document};
use saltern_wire::Value;
use saltern_wire::io::Entropy;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::Arc;

use judge::{judge_cluster, judge_local, judge_reached};

/// What `doctor` takes.
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "Example:\n  saltern doctor -o table\n\n\
                        Exit codes: 0 nothing is wrong, 1 something is, \
                        69 no master is reachable")]
pub struct DoctorArguments {
    /// Where this machine's master keeps its data; how fast its disk syncs is measured there
    #[arg(long, value_name = "DIR", default_value = "/var/lib/saltern/master")]
    data_dir: PathBuf,
    /// Measure nothing on this machine
    #[arg(long)]
    no_local: bool,
}

impl DoctorArguments {
    /// For a master that keeps its data there.
    pub(super) fn at(data_dir: PathBuf) -> Self {
        Self { data_dir, no_local: false }
    }
}

/// How one thing is.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// As it should be.
    Ok,
    /// Worth knowing.
    Warning,
    /// To be changed.
    Error,
}

/// One thing that was looked at.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    /// What: quorum, members, clock, disk, limits, ports, certificates, versions, round_trips,
    /// backups, minions, congestion.
    pub check: String,
    /// Whose: the cluster, a master or minion by name, or this machine.
    pub subject: String,
    /// How it is.
    pub verdict: Verdict,
    /// A sentence with the figures.
    pub text: String,
    /// What to change, where something is wrong.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
}

impl Finding {
    /// Something as it should be.
    pub fn ok(check: &str, subject: &str, text: impl Into<String>) -> Self {
        Self {
            check: check.into(),
            subject: subject.into(),
            verdict: Verdict::Ok,
            text: text.into(),
            remedy: None,
        }
    }

    /// Something worth knowing.
    pub fn warning(
        check: &str,
        subject: &str,
        text: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        let remedy = Some(remedy.into());
        Self {
            check: check.into(),
            subject: subject.into(),
            verdict: Verdict::Warning,
            text: text.into(),
            remedy,
        }
    }

    /// Something to be changed.
    pub fn error(
        check: &str,
        subject: &str,
        text: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        let remedy = Some(remedy.into());
        Self {
            check: check.into(),
            subject: subject.into(),
            verdict: Verdict::Error,
            text: text.into(),
            remedy,
        }
    }
}

/// Looks, judges and shows.
pub async fn run(
    arguments: DoctorArguments,
    global: &Global,
    entropy: Arc<dyn Entropy>,
    screen: &mut Screen,
) -> Result<u8, CliError> {
    let findings = examine(&arguments, global, entropy, screen).await?;
    let wrong = findings.iter().filter(|finding| finding.verdict == Verdict::Error).count();
    screen.show(&Findings(findings))?;

    if wrong > 0 {
        screen.error(&if wrong == 1 {
            "1 thing is wrong".into()
        } else {
            format!("{wrong} things are wrong")
        })?;
    }
    Ok(u8::from(wrong > 0))
}

/// Everything that is found, the cluster first.
pub(super) async fn examine(
    arguments: &DoctorArguments,
    global: &Global,
    entropy: Arc<dyn Entropy>,
    screen: &mut Screen,
) -> Result<Vec<Finding>, CliError> {
    screen.progress("asking the masters how they are …")?;
    let mut client = global.client(entropy)?;
    let answer = client.get::<saltern_wire::api::ClusterStatus>("/v1/cluster/status", "").await?;
    let status = answer.value;
    let mut findings = judge_cluster(&status, &answer.master, env!("CARGO_PKG_VERSION"));
    let minions =
        client.get::<saltern_wire::api::MinionList>("/v1/minions", "").await?.value.minions;
    findings.extend(minions.iter().filter_map(judge::judge_minion));
    findings.extend(judge::judge_fanout(&minions));
    findings.extend(congestion::judge(&status.members, &minions));
    if let Ok(secrets) =
        client.get::<saltern_wire::api::member::SecretsView>("/v1/cluster/secrets", "").await
    {
        findings.extend(secrets.value.wrong_dealers.iter().map(dealers::judge_dealer));
    }

    // Only admins are answered, and a master that cannot render now shows in other findings.
    if let Ok(report) = client.get("/v1/pillar", "").await {
        findings.extend(pillar::judge_pillar(&report.value, &report.master));
    }

    screen.progress("reaching every port of every master …")?;
    let reached = look::masters(&status).await;
    match judge::judge_outside(&reached, &client.server()) {
        Some(finding) => findings.push(finding),
        None => findings.extend(judge_reached(&reached)),
    }

    if !arguments.no_local {
        screen.progress("measuring this machine …")?;
        let local = look::machine(&arguments.data_dir).await;
        findings.extend(judge_local(&local, &status));
    }

    screen.progress("")?;
    Ok(findings)
}

/// All findings.
struct Findings(Vec<Finding>);

impl Page for Findings {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn nested(&self) -> String {
        let mut out = String::new();
        for finding in &self.0 {
            let (sign, color) = sign(finding.verdict);
            let head = format!("{} of {}", finding.check, finding.subject);
            out += &format!(
                "{} {}: {}\n",
                style::paint(color, sign),
                style::paint(HEAD, &style::clean(&head)),
                style::clean(&finding.text)
            );

            if let Some(remedy) = &finding.remedy {
                out += &format!("      → {}\n", style::clean(remedy));
            }
        }

        out
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["VERDICT", "CHECK", "SUBJECT", "FOUND", "REMEDY"]);
        for finding in &self.0 {
            let Finding { check, subject, text, remedy, verdict } = finding;
            let word = sign(*verdict).0.trim();
            table.row([
                word.into(),
                check.clone(),
                subject.clone(),
                text.clone(),
                remedy.clone().unwrap_or_default(),
            ]);
        }
        table
    }
}

fn sign(verdict: Verdict) -> (&'static str, anstyle::Style) {
    match verdict {
        Verdict::Ok => ("ok   ", TEXT),
        Verdict::Warning => ("warn ", WARN),
        Verdict::Error => ("ERROR", BAD),
    }
}
