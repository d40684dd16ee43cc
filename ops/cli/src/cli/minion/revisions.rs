//! `saltern minion revisions`: shows the last good revisions of minions, and those that lack one.

use super::{groups, no_match};
use crate::cli::target::TargetOptions;
use crate::cli::{CliError, Session};
use crate::output::table::{ROWS_MAX, Table};
use crate::output::{Printable, document, names, style};
use saltern_api_types::endpoints::{Endpoint, ListMinionRevisions};
use saltern_api_types::query::MinionRevisionsQuery;
use saltern_api_types::revisions::{
    CURRENT_REVISION, MinionRevisions, MinionRevisionsPage, NOT_RECORDED, summarize_names,
};
use saltern_wire::Value;
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::text::plural;

/// The arguments of `saltern minion revisions`.
#[derive(Debug, clap::Args)]
pub struct RevisionsArgs {
    /// The minions to list
    #[arg(value_name = "TARGET", default_value = "*")]
    target: String,
    /// Consider only this SLS. Repeat the option, or separate several names by commas
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    sls: Vec<String>,
    /// List only the minions that do not have this revision, and exit with 1 if there are any.
    /// Give its number in `saltern files log`, or a prefix of its id. Without a value, it is the
    /// current revision
    #[arg(
        long,
        value_name = "REVISION",
        num_args = 0..=1,
        default_missing_value = CURRENT_REVISION
    )]
    lacking: Option<String>,
    /// The environment of the state tree that the revision belongs to [default: base]
    #[arg(long = "env", value_name = "NAME", requires = "lacking")]
    environment: Option<Environment>,
    /// Look for a revision of this environment of the pillar instead, such as `base`
    #[arg(long, value_name = "NAME", requires = "lacking", conflicts_with = "environment")]
    pillarenv: Option<Environment>,
    #[command(flatten)]
    target_options: TargetOptions,
}

/// The output of `minion revisions`.
struct RevisionsOutput {
    minions: Vec<MinionRevisions>,
    /// The line that counts the minions which lack the revision, if the command asks for those.
    lacking: Option<String>,
}

/// Prints the revisions of the minions that `args` select. Returns the exit code 1 if a minion
/// lacks the revision of `--lacking`, and otherwise 0.
///
/// Fails with `NoMatch` if the target matches no minion. Also fails if the arguments are invalid, a
/// request fails, or the output cannot be written.
pub(super) async fn run(args: RevisionsArgs, session: &mut Session) -> Result<u8, CliError> {
    let is_narrowed = args.target != "*";
    let target = args.target_options.target(args.target)?;
    let mut query = MinionRevisionsQuery {
        sls: Some(args.sls.join(",")),
        lacking: args.lacking,
        tree: if args.pillarenv.is_some() { TreeKind::Pillar } else { TreeKind::Files },
        environment: args.pillarenv.or(args.environment).unwrap_or_default(),
        ..MinionRevisionsQuery::of(target)
    };

    let mut minions = Vec::new();
    let (targeted, lacked) = loop {
        let response = session.client.send(ListMinionRevisions.query(&query)).await?;
        let page: MinionRevisionsPage = session.unwrap_response(response)?;
        minions.extend(page.minions);
        if page.next.is_none() {
            break (page.targeted, page.lacking);
        }

        // All pages must be about one revision, even if another becomes current meanwhile.
        query.lacking = page.lacking.map(|lacked| lacked.version.to_string());
        query.after = page.next;
    };

    // A mistyped target must not read as "every minion has the fix".
    if targeted == 0 && (is_narrowed || lacked.is_some()) {
        return Err(no_match("no minion matches the target; see `saltern minion list`"));
    }

    let lacking = lacked.map(|lacked| {
        format!(
            "Revision {} of {}/{} is lacking on {} of {}.",
            lacked.commit.short(),
            query.tree,
            query.environment,
            minions.len(),
            plural(targeted, "minion")
        )
    });
    let is_lacking = lacking.is_some() && !minions.is_empty();
    let output = RevisionsOutput { minions, lacking };
    if output.lacking.is_some() {
        session.screen.show(&output)?;
    } else {
        session.screen.show_list(&output, "No minion is accepted yet.")?;
    }
    Ok(u8::from(is_lacking))
}

impl RevisionsOutput {
    /// Returns a table with one row for each last good run.
    fn table_of_runs(&self) -> Table {
        let mut table = Table::new(&["MINION", "SLS", "STATES", "PILLAR", "JOB"]);
        for MinionRevisions { id, runs, .. } in &self.minions {
            if runs.is_empty() {
                let none = String::new;
                table.row([id.to_string(), none(), NOT_RECORDED.into(), none(), none()]);
            }
            for run in runs {
                let job = run.job.map(|jid| jid.to_string()).unwrap_or_default();
                table.row([
                    id.to_string(),
                    run.sls_text(),
                    run.files_text(),
                    run.pillar_text(),
                    job,
                ]);
            }
        }
        table
    }

    /// Returns a table with one row for all the minions that have the same SLS at the same
    /// revisions.
    fn table_of_groups(&self) -> Table {
        let mut runs = Vec::new();
        for minion in &self.minions {
            if minion.runs.is_empty() {
                let cells = [String::new(), NOT_RECORDED.to_owned(), String::new()];
                runs.push((cells, minion.id.clone()));
            }
            for run in &minion.runs {
                let cells = [run.sls_text(), run.files_text(), run.pillar_text()];
                runs.push((cells, minion.id.clone()));
            }
        }

        let mut table = Table::new(&["COUNT", "SLS", "STATES", "PILLAR", "MINIONS"]);
        for ([sls, files, pillar], minions) in groups::by_key(runs) {
            table.row([minions.len().to_string(), sls, files, pillar, names::abridge(&minions)]);
        }
        table
    }

    /// Returns a table with one row for each minion that lacks the revision.
    fn table_of_lacking_minions(&self, summary: &str) -> Table {
        let mut table = Table::new(&["MINION", "BEHIND"]);
        for minion in &self.minions {
            table.row([minion.id.to_string(), behind_text(minion)]);
        }
        table.note(summary);
        table
    }

    /// Names all minions that lack the revision, with one line for those with the same SLS behind.
    fn text_of_lacking_groups(&self, summary: &str) -> String {
        let items = self.minions.iter().map(|one| (((), behind_text(one)), one.id.clone()));
        let mut out = String::new();
        for (((), behind), minions) in groups::by_reason(items) {
            out += &format!("{}: {}\n", names::fold(&minions), style::sanitize(&behind));
        }
        out + summary + "\n"
    }
}

/// Names the SLS for which `minion` lacks the revision.
fn behind_text(minion: &MinionRevisions) -> String {
    if minion.runs.is_empty() || minion.behind.is_empty() {
        return NOT_RECORDED.to_owned();
    }
    summarize_names(&Vec::from_iter(minion.behind.iter().cloned()))
}

impl Printable for RevisionsOutput {
    fn document(&self) -> Value {
        document(&self.minions)
    }

    fn lines(&self) -> Vec<Value> {
        self.minions.iter().map(document).collect()
    }

    fn short_text(&self) -> Option<String> {
        if let Some(summary) = &self.lacking {
            return (self.minions.len() > ROWS_MAX).then(|| self.text_of_lacking_groups(summary));
        }

        let rows: usize = self.minions.iter().map(|minion| minion.runs.len().max(1)).sum();
        if rows <= ROWS_MAX {
            return None;
        }
        let table = self.table_of_groups();
        Some(table.shortened(ROWS_MAX).unwrap_or(table).text())
    }

    fn table(&self) -> Table {
        match &self.lacking {
            Some(summary) => self.table_of_lacking_minions(summary),
            None => self.table_of_runs(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn each_run_has_a_row_and_a_minion_without_one_is_not_recorded() {
        let revision =
            |digit: &str, status: &str| json!({"commit": digit.repeat(40), "status": status});
        let run = json!({
            "sls": {"dev": ["app"]}, "is_highstate": false, "job": null,
            "files": {"base": revision("1", "current"), "dev": revision("2", "unknown")},
            "pillar": {"base": revision("3", "current")},
        });
        let minions = json!([{"id": "web-1", "runs": [run]}, {"id": "web-2", "runs": []}]);
        let minions = serde_json::from_value(minions).unwrap();

        let text = RevisionsOutput { minions, lacking: None }.text();

        let expected = "\
MINION  SLS      STATES                              PILLAR                  JOB
web-1   dev:app  dev:222222222222 (no longer known)  333333333333 (current)  -
web-2   -        not recorded                        -                       -
";
        assert_eq!(text, expected);
    }

    #[test]
    fn a_terminal_gets_one_row_for_minions_with_equal_revisions() {
        let minion = |number: u32| MinionRevisions {
            id: format!("web-{number}").parse().unwrap(),
            runs: Vec::new(),
            behind: std::collections::BTreeSet::new(),
        };
        let minions = (1..=800).map(minion).collect();

        let text = RevisionsOutput { minions, lacking: None }.short_text().unwrap();

        let expected = "\
COUNT  SLS  STATES        PILLAR  MINIONS
800    -    not recorded  -       web-[1-800]
";
        assert_eq!(text, expected);
    }
}
