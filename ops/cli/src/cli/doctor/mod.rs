//! `saltern doctor`: checks the cluster and this machine, and recommends fixes.
//!
//! It reads the cluster status from the API, and probes each master's ports, certificate and clock.
//! On this machine it measures fsync latency, free disk space, open-file limits and clock
//! synchronisation. Each check yields a finding: ok, or a warning or an error with a remedy. The
//! exit code is 1 if there is any error, and otherwise 0.
//!
//! The module [`probe`] takes the measurements, and [`judge`] evaluates them without any I/O.
//! [`causes`] then orders the findings, and folds each consequence into its cause. The command
//! changes nothing, apart from a temporary file in the data directory that it removes again.
//! With `--bundle`, the module [`bundle`] writes the findings into a file for a bug report.

pub(super) mod bundle;
mod ca_shares;
mod causes;
mod congestion;
mod disks;
mod freezes;
mod gateway;
mod hosts;
mod judge;
mod machines;
mod minion_events;
mod orchestrations;
mod pillar;
mod probe;
mod reactor;
mod rollouts;
mod staging;
mod transport;

use super::{CliError, GlobalOptions};
use crate::output::style::{self, BAD, HEAD, TEXT, WARN};
use crate::output::table::Table;
use crate::output::{Printable, Screen, document};
use judge::{judge_cluster, judge_local, judge_probes};
use saltern_api_types::endpoints::{
    Endpoint, ListAutomations, ListEnvironments, ListFreezes, ListJobs, ListMachines, ListMinions,
    ListOrchestrations, ListRuleWarnings, RankHosts, ShowClusterSecrets, ShowClusterStatus,
    ShowPillarReport, ShowRollout,
};
use saltern_api_types::query::{JobListQuery, OrchestrationListQuery, TopQuery};
use saltern_api_types::statistics::RankBy;
use saltern_wire::io::Entropy;
use saltern_wire::text::plural;
use saltern_wire::{Value, cast};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::Arc;

/// The data directory of a master whose configuration specifies no other.
const DEFAULT_DATA_DIR: &str = "/var/lib/saltern/master";

/// The arguments of `saltern doctor`.
#[derive(Debug, Clone, clap::Args)]
#[command(
    after_help = "Examples:\n  saltern doctor\n  saltern doctor --bundle /tmp/bundle.tar\n\n\
                        Exit codes:\n  0   no check found an error (there may be warnings)\n  1   \
                        at least one check found an error\n  69  no master is reachable"
)]
pub struct DoctorArguments {
    /// The data directory of the master on this machine, whose disk is checked for free space and
    /// write latency
    #[arg(long, value_name = "DIR", default_value = DEFAULT_DATA_DIR)]
    data_dir: PathBuf,
    /// Skip the checks of this machine's clock, disk and open-file limits
    #[arg(long)]
    no_local: bool,
    /// Write a tar file for a bug report instead, and exit with 0. It has the findings, the cluster
    /// status, the settings and the metrics, but no secrets and no logs. The file must not exist
    /// yet [default: ./saltern-debug-TIME.tar]
    #[arg(long, value_name = "FILE")]
    bundle: Option<Option<PathBuf>>,
}

impl DoctorArguments {
    /// Returns whether the command only reads, which it does unless it writes a bundle.
    pub fn is_read_only(&self) -> bool {
        self.bundle.is_none()
    }
}

/// The severity of a finding.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The check passed.
    Ok,
    /// Something deserves attention, but is not an error.
    Warning,
    /// Something is wrong and must be fixed.
    Error,
}

/// The result of one check on one subject.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    /// The name of the check, such as quorum, members, clock, disk, limits, ports, certificates,
    /// versions, round_trips, backups, minions or congestion.
    pub check: String,
    /// The subject of the check: the cluster, the name of a master or minion, or this machine.
    pub subject: String,
    /// The severity of the finding.
    pub verdict: Verdict,
    /// A description of the result, with the measured values.
    pub text: String,
    /// The recommended fix. Absent if the check passed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
    /// The other problems that follow from this one, each as `subject: check: text`. They have no
    /// findings of their own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub consequences: Vec<String>,
    /// The name of the rule or schedule that has started the subject, if that is an orchestration.
    #[serde(skip)]
    pub starter: Option<String>,
}

impl Finding {
    /// Creates a finding that `check` passed for `subject`.
    pub fn ok(check: &str, subject: &str, text: impl Into<String>) -> Self {
        Self {
            check: check.into(),
            subject: subject.into(),
            verdict: Verdict::Ok,
            text: text.into(),
            remedy: None,
            consequences: Vec::new(),
            starter: None,
        }
    }

    /// Creates a finding with the verdict `Warning` and a recommended fix.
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
            consequences: Vec::new(),
            starter: None,
        }
    }

    /// Creates a finding with the verdict `Error` and a recommended fix.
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
            consequences: Vec::new(),
            starter: None,
        }
    }
}

/// Runs `saltern doctor` and prints its findings. Returns the exit code 1 if any finding is an
/// error, and otherwise 0.
///
/// Fails if the cluster status or the minion list cannot be fetched, or output cannot be written.
pub async fn run(
    arguments: DoctorArguments,
    global: &GlobalOptions,
    entropy: Arc<dyn Entropy>,
    screen: &mut Screen,
) -> Result<u8, CliError> {
    if let Some(file) = arguments.bundle.clone() {
        return bundle::run(file, &arguments, global, entropy, screen).await;
    }

    let findings = examine(&arguments, global, entropy, screen).await?;
    let errors = findings.iter().filter(|finding| finding.verdict == Verdict::Error).count();
    screen.show(&Findings(findings))?;

    if errors > 0 {
        screen.error(&format!(
            "doctor found {}; see the lines marked ERROR",
            plural(errors, "problem")
        ))?;
    }
    Ok(u8::from(errors > 0))
}

/// Runs all checks and returns their findings: errors, then warnings, then the checks that passed.
///
/// Fails if the cluster status or the minion list cannot be fetched.
async fn examine(
    arguments: &DoctorArguments,
    global: &GlobalOptions,
    entropy: Arc<dyn Entropy>,
    screen: &mut Screen,
) -> Result<Vec<Finding>, CliError> {
    screen.progress("fetching the cluster status …")?;
    let mut client = global.client(entropy)?;
    let response = client.send(ShowClusterStatus).await?;
    let status = response.value;
    let mut findings = judge_cluster(&status, &response.master, env!("CARGO_PKG_VERSION"));

    let minions = client.send(ListMinions).await?.value.minions;
    findings.extend(minions.iter().filter_map(judge::judge_minion));
    findings.extend(judge::judge_fanout(&minions));
    findings.extend(minion_events::judge(&minions));
    findings.extend(transport::judge(&minions));
    findings.extend(gateway::judge(&status.members, &minions));
    findings.extend(congestion::judge(&status.members, &minions));

    // The cluster works without statistics, so their failure must not end the examination.
    let query = TopQuery {
        by: RankBy::Forecast,
        limit: Some(cast::saturating(disks::WARNINGS_MAX)),
        ..TopQuery::default()
    };
    match client.send(RankHosts.query(&query)).await {
        Ok(ranking) => findings.extend(disks::judge(&ranking.value)),
        Err(error) => findings.push(disks::unchecked(&error)),
    }

    let freezes: Vec<saltern_model::freeze::FreezeView> = client.send(ListFreezes).await?.value;
    findings.extend(freezes.iter().filter_map(freezes::judge_freeze));
    let environments: Vec<saltern_api_types::files::EnvironmentView> =
        client.send(ListEnvironments).await?.value;
    findings.extend(environments.iter().filter_map(staging::judge));
    findings.extend(environments.iter().filter_map(freezes::judge_environment));

    // An error is ignored, because a token that is limited to some minions may not read the rules.
    let rules = client.send(ListAutomations);
    if let Ok(rules) = rules.await {
        let now = rules.as_of;
        let views = rules.value.automations;
        let moving = views.iter().filter(|view| !reactor::is_stalled(view, &status.warnings));
        findings.extend(moving.clone().filter_map(reactor::judge_destination));
        findings.extend(moving.filter_map(reactor::judge_lag));
        findings.extend(views.iter().filter_map(|view| reactor::judge_last_job(view, now)));

        // Only the runs of minions' own schedules can name a returner that is not defined.
        let user = Some(saltern_wire::run_report::USER.into());
        let query = JobListQuery { user, ..JobListQuery::default() };
        if let Ok(runs) = client.send(ListJobs.query(&query)).await {
            findings.extend(reactor::judge_returners(&runs.value.jobs, &views));
        }
    }

    // An error is ignored, because only admins may learn what the reaction files do.
    let warnings = client.send(ListRuleWarnings);
    if let Ok(warnings) = warnings.await {
        findings.extend(warnings.value.iter().map(judge::judge_warning));
    }

    let query = OrchestrationListQuery { limit: Some(1000), ..OrchestrationListQuery::default() };
    match client.send(ListOrchestrations.query(&query)).await {
        Ok(newest) => {
            findings.extend(orchestrations::judge(&newest.value.orchestrations, newest.as_of));
        }
        Err(error) => findings.push(unchecked("orchestrations", "the orchestrations", &error)),
    }

    // An error is ignored, because a token that is limited to some minions may not read a rollout.
    for finding in &mut findings {
        if let Some(jid) = rollouts::subject(finding)
            && let Ok(rollout) = client.send(ShowRollout { jid }).await
        {
            rollouts::name_overdue(finding, &rollout.value);
        }
    }

    match client.send(ListMachines).await {
        Ok(list) => findings.extend(machines::judge(&list.value, list.as_of)),
        Err(error) => findings.push(unchecked("machines", "the machines", &error)),
    }

    // Report masters that handed out a wrong share of the CA's key.
    match client.send(ShowClusterSecrets).await {
        Ok(secrets) => {
            findings.extend(secrets.value.wrong_dealers.iter().map(ca_shares::judge_dealer));
        }
        Err(error) => findings.push(unchecked("certificates", "the CA's key shares", &error)),
    }

    // An error is ignored here. Only admins may read this report, and a master that cannot render
    // at the moment shows up in other findings.
    if let Ok(report) = client.send(ShowPillarReport).await {
        findings.extend(pillar::judge_pillar(&report.value, &report.master));
    }

    screen.progress("checking the ports of every master …")?;
    let probes = probe::probe_masters(&status).await;
    match judge::judge_outside(&probes, &client.server()) {
        Some(finding) => findings.push(finding),
        None => {
            // The status has already named the full disk of each master that the others can reach.
            let is_known = |finding: &Finding| {
                let mut warnings = status.warnings.iter();
                warnings.any(|known| known.check == "disk" && known.subject == finding.subject)
                    && finding.check == "disk"
            };
            findings.extend(judge_probes(&probes).into_iter().filter(|finding| !is_known(finding)));
        }
    }

    if !arguments.no_local {
        screen.progress("checking this machine …")?;
        let local = probe::measure_this_machine(&arguments.data_dir).await;
        findings.extend(judge_local(&local, &status));
    }

    // Clear the progress line.
    screen.progress("")?;
    Ok(causes::fold(findings, &status, &response.master))
}

/// Returns the warning that `check` could not read `things`, a noun in the plural, because of
/// `error`.
fn unchecked(check: &str, things: &str, error: &impl std::fmt::Display) -> Finding {
    let text = format!("{things} were not checked: {error}");
    let remedy = "run `saltern doctor` again, and read the master's log if the error persists";
    Finding::warning(check, "cluster", text, remedy)
}

/// The findings that `saltern doctor` prints.
struct Findings(Vec<Finding>);

impl Printable for Findings {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn text(&self) -> String {
        let mut out = String::new();
        for finding in &self.0 {
            let (label, color) = verdict_label(finding.verdict);
            let head = format!("{}: {}", finding.subject, finding.check.replace('_', " "));
            out += &format!(
                "{}  {}: {}\n",
                style::paint(color, label),
                style::paint(HEAD, &style::sanitize(&head)),
                style::sanitize(&finding.text)
            );

            if let Some(remedy) = &finding.remedy {
                out += &format!("       → {}\n", style::sanitize(remedy));
            }
            for consequence in &finding.consequences {
                out += &format!("       also {}\n", style::sanitize(consequence));
            }
        }

        out
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["VERDICT", "CHECK", "SUBJECT", "FOUND", "REMEDY"]);
        for finding in &self.0 {
            let Finding { check, subject, text, remedy, verdict, consequences, starter: _ } =
                finding;
            let word = verdict_label(*verdict).0.trim();
            table.row([
                word.into(),
                check.clone(),
                subject.clone(),
                text.clone(),
                remedy.clone().unwrap_or_default(),
            ]);

            for consequence in consequences {
                let blank = String::new;
                table.row([blank(), blank(), blank(), format!("also {consequence}"), blank()]);
            }
        }
        table
    }
}

/// Returns the fixed-width label and the colour for a verdict.
fn verdict_label(verdict: Verdict) -> (&'static str, anstyle::Style) {
    match verdict {
        Verdict::Ok => ("ok   ", TEXT),
        Verdict::Warning => ("warn ", WARN),
        Verdict::Error => ("ERROR", BAD),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_and_the_table_show_the_consequences_of_a_finding() {
        let consequences = vec!["dev: sources: is stale".into()];
        let finding = Finding { consequences, ..Finding::ok("sources", "base", "text") };
        let findings = Findings(vec![finding]);

        for text in [findings.text(), findings.table().text()] {
            assert!(text.contains("also dev: sources: is stale"), "{text}");
        }
    }
}
