//! A drill's report as JUnit XML, with one test suite for the drill and one test case per
//! objective.

use super::Report;
use crate::judge::Verdict;
use crate::markup::escape_xml;
use std::fmt::Write as _;

/// Renders `report` as JUnit XML. A missed objective or a violated guarantee is a failed test case.
/// Anything that could not be determined is a skipped test case.
pub fn render(report: &Report) -> String {
    let findings = &report.findings;
    let mut cases = String::new();

    let mut failures = 0;
    let mut skipped = 0;
    let mut tests = 0;

    // Appends a test case: passed for `Some(true)`, failed for `Some(false)`, skipped for `None`.
    let mut add_case = |name: &str, met: Option<bool>, message: &str| {
        tests += 1;
        let name = escape_xml(name);
        let message = escape_xml(message);
        let class = escape_xml(&report.scenario.id);

        let body = match met {
            Some(true) => String::new(),
            Some(false) => {
                failures += 1;
                format!("<failure message=\"{message}\"/>")
            }
            None => {
                skipped += 1;
                format!("<skipped message=\"{message}\"/>")
            }
        };

        // Writing to a `String` cannot fail.
        let _ = writeln!(
            cases,
            "    <testcase classname=\"drill.{class}\" name=\"{name}\">{body}</testcase>"
        );
    };

    for objective in &findings.objectives {
        add_case(
            &objective.name,
            objective.met,
            &format!("expected {}, measured {}", objective.objective, objective.measured),
        );
    }

    for violation in &findings.violations {
        add_case("promises", Some(false), violation);
    }

    for unknown in &findings.unknown {
        add_case("all checks were conclusive", None, unknown);
    }

    // A drill that was aborted or has no clear verdict must not look green in CI.
    match (&report.aborted, findings.verdict) {
        (Some(reason), _) => add_case("drill ran to completion", Some(false), reason),
        (None, Verdict::Unknown) => add_case(
            "verdict",
            Some(false),
            "the verdict is unknown because some checks were inconclusive; fix the cause and run \
             the drill again",
        ),
        (None, Verdict::Pass | Verdict::Missed | Verdict::Aborted) => {
            add_case("drill ran to completion", Some(true), "")
        }
    }

    let seconds = report.took_ms as f64 / 1_000.0;
    let name = escape_xml(&report.scenario.title);
    let started = escape_xml(&report.started);
    format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n\
         <testsuites>\n  <testsuite name=\"{name}\" tests=\"{tests}\" failures=\"{failures}\" \
         errors=\"0\" skipped=\"{skipped}\" time=\"{seconds:.3}\" timestamp=\"{started}\">\n\
         {cases}  </testsuite>\n\
         </testsuites>\n"
    )
}
