//! Turns a master's report on pillar and secrets into findings, without any I/O. A cluster that
//! uses neither gets no findings.

use super::Finding;
use saltern_wire::pillar::PillarReport;

const CHECK: &str = "pillar";

/// Returns the findings for a pillar report: render errors, masters with differing settings,
/// insecure settings and outdated secrets. `master` names the master that made the report.
pub fn judge_pillar(report: &PillarReport, master: &str) -> Vec<Finding> {
    let PillarReport {
        rendered,
        skipped,
        errors,
        exposed,
        old_secrets,
        differing,
        unmerged,
        trusts_job_pillar,
        trusts_pillarenv,
    } = report;

    // Report whether the pillar renders for every minion.
    let broken = |error: &String| {
        Finding::error(CHECK, master, error, "mend it: no state run starts without its pillar")
    };
    let mut findings: Vec<Finding> = errors.iter().map(broken).collect();
    if *skipped > 0 {
        let text = format!("tried for {rendered} of {} minions", rendered + skipped);
        findings.push(Finding::warning(
            CHECK,
            master,
            text,
            "run the doctor again: what was rendered is cached",
        ));
    } else if errors.is_empty() && *rendered > 0 {
        findings.push(Finding::ok(CHECK, master, format!("renders for all {rendered} minions")));
    }

    // Every master must render the same pillar for a minion.
    for other_master in differing {
        let text = format!(
            "its settings differ from those of {master}, so a minion's pillar depends on its \
             master"
        );

        findings.push(Finding::error(
            CHECK,
            other_master,
            text,
            "give all masters the same keys for pillar in master.yaml",
        ));
    }

    // Warn about environments whose top file is not merged with that of `base`.
    for environment in unmerged {
        let text = format!(
            "the top.sls of {environment} counts only with pillarenv={environment} of an admin"
        );
        let remedy = "name the environment in the top.sls of base, or set `pillar_merge_top_files: \
                      true` on all masters";
        findings.push(Finding::warning(CHECK, "cluster", text, remedy));
    }

    // Warn about settings and targets that can expose private pillar data.
    if *trusts_job_pillar {
        let text = "pillar_trust_job_pillar is on, so an operator can read the pillar of other \
                    minions with pillar=";
        findings.push(Finding::warning(
            CHECK,
            master,
            text,
            "remove that key from master.yaml on all masters",
        ));
    }

    if *trusts_pillarenv {
        let text = "pillar_trust_pillarenv is on, so a minion can choose any environment's top.sls \
                    with pillarenv";
        findings.push(Finding::warning(
            CHECK,
            master,
            text,
            "remove that key from master.yaml on all masters",
        ));
    }

    for location in exposed {
        let remedy = "if that pillar is private, go by id or by label: G@labels:NAME:VALUE";
        findings.push(Finding::warning(
            CHECK,
            "cluster",
            format!("{location}, and a minion can invent grains"),
            remedy,
        ));
    }

    // Warn about secrets that a master which was since removed may know.
    if !old_secrets.is_empty() {
        let text = format!(
            "older than the state secret, so known to any master removed since: {}",
            old_secrets.join(", ")
        );

        findings.push(Finding::warning(
            "secrets",
            "cluster",
            text,
            "give them new values: saltern secret set NAME",
        ));
    }

    findings
}
