//! `saltern minion revisions`: shows the last good revisions of hosts, and the hosts that lack one.

use crate::cli::target::TargetOptions;
use crate::cli::{CliError, Session};
use crate::output::table::Table;
use crate::output::{Printable, document};
use saltern_api_types::endpoints::{Endpoint, ListHostRevisions};
use saltern_api_types::query::HostRevisionsQuery;
use saltern_api_types::revisions::{
    CURRENT_REVISION, HostRevisions, HostRevisionsPage, NOT_RECORDED, summarize_names,
};
use saltern_wire::Value;
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::text::plural;

/// The arguments of `saltern minion revisions`.
#[derive(Debug, clap::Args)]
pub struct RevisionsArgs {
    /// The hosts to list
    #[arg(value_name = "TARGET", default_value = "*")]
    target: String,
    /// Consider only this SLS. Repeat the option, or separate several names by commas
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    sls: Vec<String>,
    /// List only the hosts that do not have this revision, and exit with 1 if there are any. Give
    /// its number in `saltern files log`, or a prefix of its id. Without a value, it is the current
    /// revision
    #[arg(
        long,
        value_name = "REVISION",
        num_args = 0..=1,
        default_missing_value = CURRENT_REVISION
    )]
    lacking: Option<String>,
    /// The environment of the state tree that the revision belongs to [default: base]
    #[arg(long = "env", alias = "saltenv", value_name = "NAME", requires = "lacking")]
    environment: Option<Environment>,
    /// Look for a revision of this environment of the pillar instead, such as `base`
    #[arg(long, value_name = "NAME", requires = "lacking", conflicts_with = "environment")]
    pillarenv: Option<Environment>,
    #[command(flatten)]
    target_options: TargetOptions,
}

/// The output of `minion revisions`.
struct RevisionsOutput {
    hosts: Vec<HostRevisions>,
    /// The line that counts the hosts which lack the revision, if the command asks for those.
    lacking: Option<String>,
}

/// Prints the revisions of the hosts that `args` select. Returns the exit code 1 if a host lacks
/// the revision of `--lacking`, and otherwise 0.
///
/// Fails if the arguments are invalid, a request fails, or the output cannot be written.
pub(super) async fn run(args: RevisionsArgs, session: &mut Session) -> Result<u8, CliError> {
    let target = args.target_options.target(args.target)?;
    let mut query = HostRevisionsQuery {
        sls: Some(args.sls.join(",")),
        lacking: args.lacking,
        tree: if args.pillarenv.is_some() { TreeKind::Pillar } else { TreeKind::Files },
        environment: args.pillarenv.or(args.environment).unwrap_or_default(),
        ..HostRevisionsQuery::of(target)
    };

    let mut hosts = Vec::new();
    let (targeted, lacked) = loop {
        let response = session.client.send(ListHostRevisions.query(&query)).await?;
        let page: HostRevisionsPage = session.unwrap_response(response)?;
        hosts.extend(page.hosts);
        if page.next.is_none() {
            break (page.targeted, page.lacking);
        }

        // All pages must be about one revision, even if another becomes current meanwhile.
        query.lacking = page.lacking.map(|lacked| lacked.version.to_string());
        query.after = page.next;
    };

    // A mistyped target must not read as "every host has the fix".
    if lacked.is_some() && targeted == 0 {
        let message = "no host matches the target; run `saltern minion list` to see the minions";
        return Err(CliError::Usage(message.into()));
    }

    let lacking = lacked.map(|lacked| {
        format!(
            "Revision {} of {}/{} is lacking on {} of {}.",
            lacked.commit.short(),
            query.tree,
            query.environment,
            hosts.len(),
            plural(targeted, "host")
        )
    });
    let is_lacking = lacking.is_some() && !hosts.is_empty();
    let output = RevisionsOutput { hosts, lacking };
    if output.lacking.is_some() {
        session.screen.show(&output)?;
    } else {
        session.screen.show_list(&output, "No hosts match.")?;
    }
    Ok(u8::from(is_lacking))
}

impl RevisionsOutput {
    /// Returns a table with one row for each last good run.
    fn table_of_runs(&self) -> Table {
        let mut table = Table::new(&["MINION", "SLS", "STATES", "PILLAR", "JOB"]);
        for HostRevisions { id, runs, .. } in &self.hosts {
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

    /// Returns a table with one row for each host that lacks the revision.
    fn table_of_lacking_hosts(&self, summary: &str) -> Table {
        let mut table = Table::new(&["MINION", "BEHIND"]);
        for HostRevisions { id, runs, behind } in &self.hosts {
            let behind = if runs.is_empty() || behind.is_empty() {
                NOT_RECORDED.to_owned()
            } else {
                summarize_names(&Vec::from_iter(behind.iter().cloned()))
            };
            table.row([id.to_string(), behind]);
        }
        table.note(summary);
        table
    }
}

impl Printable for RevisionsOutput {
    fn document(&self) -> Value {
        document(&self.hosts)
    }

    fn lines(&self) -> Vec<Value> {
        self.hosts.iter().map(document).collect()
    }

    fn nested(&self) -> String {
        self.table().text()
    }

    fn table(&self) -> Table {
        match &self.lacking {
            Some(summary) => self.table_of_lacking_hosts(summary),
            None => self.table_of_runs(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn each_run_has_a_row_and_a_host_without_one_is_not_recorded() {
        let revision =
            |digit: &str, status: &str| json!({"commit": digit.repeat(40), "status": status});
        let run = json!({
            "sls": {"dev": ["app"]}, "is_highstate": false, "job": null,
            "files": {"base": revision("1", "current"), "dev": revision("2", "unknown")},
            "pillar": {"base": revision("3", "current")},
        });
        let hosts = json!([{"id": "web-1", "runs": [run]}, {"id": "web-2", "runs": []}]);
        let hosts = serde_json::from_value(hosts).unwrap();

        let text = RevisionsOutput { hosts, lacking: None }.nested();

        let expected = "\
MINION  SLS      STATES                              PILLAR                  JOB
web-1   dev:app  dev:222222222222 (no longer known)  333333333333 (current)  -
web-2   -        not recorded                        -                       -
";
        assert_eq!(text, expected);
    }
}
