//! Turns a master's report on pillar and secrets into findings, without any I/O. A cluster that
//! uses neither gets no findings.

use super::Finding;
use saltern_api_types::pillar::PillarReport;
use saltern_wire::text::plural;

const CHECK: &str = "pillar";

/// Returns the findings for a pillar report: render errors, masters with differing settings,
/// insecure settings and outdated secrets. `master` names the master that made the report.
pub fn judge_pillar(report: &PillarReport, master: &str) -> Vec<Finding> {
    let PillarReport {
        rendered,
        skipped,
        errors,
        warnings,
        exposed,
        old_secrets,
        differing,
        unmerged,
        trusts_job_pillar,
        trusts_pillarenv,
    } = report;

    // Report whether the pillar renders for every minion.
    let broken = |error: &String| {
        Finding::error(
            CHECK,
            master,
            error,
            "fix this pillar error, because the affected minions cannot run states until their \
             pillar renders; check the result with `saltern pillar show MINION`",
        )
    };
    let mut findings: Vec<Finding> = errors.iter().map(broken).collect();
    if *skipped > 0 {
        let text = format!(
            "the pillar check timed out after rendering {rendered} of {}",
            plural(rendered + skipped, "minion")
        );
        findings.push(Finding::warning(
            CHECK,
            master,
            text,
            "run `saltern doctor` again to check more minions; pillars that were already rendered \
             are cached",
        ));
    } else if errors.is_empty() && *rendered > 0 {
        findings.push(Finding::ok(
            CHECK,
            master,
            format!("the pillar renders without errors for {}", plural(*rendered, "minion")),
        ));
    }

    for warning in warnings {
        let remedy = "correct the pillar file; check the result with `saltern pillar show MINION`";
        findings.push(Finding::warning(CHECK, master, warning, remedy));
    }

    // Every master must render the same pillar for a minion.
    for other_master in differing {
        let text = format!(
            "this master's pillar settings differ from those of {master}, so a minion's pillar \
             depends on which master it is connected to"
        );

        findings.push(Finding::error(
            CHECK,
            other_master,
            text,
            "use the same pillar settings in master.yaml on every master",
        ));
    }

    // Warn about environments whose top file is not merged with that of `base`.
    for environment in unmerged {
        let text = format!(
            "the pillar top.sls of environment {environment} is ignored unless an admin passes \
             pillarenv={environment}"
        );
        let remedy = "list the environment in the pillar top.sls of base, or set \
                      `pillar_merge_top_files: true` on all masters";
        findings.push(Finding::warning(CHECK, "cluster", text, remedy));
    }

    // Warn about settings and targets that can expose private pillar data.
    if *trusts_job_pillar {
        let text = "`pillar_trust_job_pillar` is enabled, so an operator can read the pillar of \
                    other minions by passing pillar=";
        findings.push(Finding::warning(
            CHECK,
            master,
            text,
            "remove `pillar_trust_job_pillar` from master.yaml on all masters",
        ));
    }

    if *trusts_pillarenv {
        let text = "`pillar_trust_pillarenv` is enabled, so a minion can select the top.sls of \
                    any environment with pillarenv";
        findings.push(Finding::warning(
            CHECK,
            master,
            text,
            "remove `pillar_trust_pillarenv` from master.yaml on all masters",
        ));
    }

    for location in exposed {
        let remedy = "if this pillar is confidential, target it by minion id or by label \
                      (G@labels:NAME:VALUE), which minions cannot forge";
        findings.push(Finding::warning(
            CHECK,
            "cluster",
            format!("{location}, but a minion can forge its grains"),
            remedy,
        ));
    }

    // Warn about secrets that a master which was since removed may know.
    if !old_secrets.is_empty() {
        let text = format!(
            "these secrets were set before a master was removed, a backup was restored or the \
             cluster encryption key was rotated, so a former master's disk may reveal them: {}",
            old_secrets.join(", ")
        );

        findings.push(Finding::warning(
            "secrets",
            "cluster",
            text,
            "give each a new value with `saltern secret set NAME`; if nobody else can get at the \
             old disks, set the same value again to clear this warning",
        ));
    }

    findings
}
