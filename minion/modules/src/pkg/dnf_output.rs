//! Parsers for the tables of dnf 4 and dnf 5, which share no format for programs.
//!
//! Plugins print their own lines before a table, and those are skipped. A missing table or a
//! malformed row is an error, so that a new format never looks like a host with nothing to do.

use super::provider::Holds;
use super::rpm;
use super::rpm_updates::{Package, Successor, Summary, unexpected_output};
use crate::FunctionError;
use saltern_wire::target::Glob;

/// The packages that `dnf check-update` lists.
#[derive(Default)]
pub(super) struct Offers {
    /// The newest versions that the locks and the priorities of the repositories allow.
    pub(super) upgrades: Vec<Package>,
    /// The packages that obsolete an installed one, whatever their priority and architecture.
    pub(super) obsoleting: Vec<Successor>,
}

/// Parses the output of `dnf check-update`. Fails if it has no package.
pub(super) fn parse_offers(output: &str) -> Result<Offers, FunctionError> {
    let section = output.split_once("Obsoleting ").map(|(_, section)| parse_rows(section));
    let obsoleting = section.transpose()?.unwrap_or_default();

    // That section is the last one, and may be the only one.
    let mut upgrades = parse_list(output)?;
    upgrades.truncate(upgrades.len().saturating_sub(obsoleting.len()));
    Ok(Offers { upgrades, obsoleting })
}

/// Parses the rows `NAME.ARCH VERSION REPOSITORY` of `dnf list` or `dnf check-update`. Fails if
/// there is none.
pub(super) fn parse_list(output: &str) -> Result<Vec<Package>, FunctionError> {
    Ok(parse_rows(output)?.into_iter().map(|row| row.package).collect())
}

/// Parses the rows of [`parse_list`], each with the packages that it obsoletes, if any.
fn parse_rows(output: &str) -> Result<Vec<Successor>, FunctionError> {
    let mut rows = Vec::new();

    // An indented line is the rest of a row, or the installed package that the row obsoletes.
    for line in &join_rows(output, |line| line.starts_with(' ')) {
        let mut words = line.split_whitespace();
        let Some((name, architecture)) = words.next().and_then(|word| word.rsplit_once('.')) else {
            continue;
        };
        let version = words.next().filter(|word| is_version(word));
        let version = version.ok_or_else(|| unexpected_output("dnf", line))?;

        // The repository follows, and then the same three columns for each obsoleted package.
        let obsoleted = words.skip(1).step_by(3).filter_map(|word| word.rsplit_once('.'));
        rows.push(Successor {
            package: Package::new(name, architecture, version),
            obsoleted: obsoleted.map(|(name, _)| name.to_owned()).collect(),
        });
    }

    if rows.is_empty() {
        return Err(unexpected_output("dnf", output));
    }
    rows.retain(|row| row.package.architecture != "src");
    Ok(rows)
}

/// Parses the table that dnf prints before it asks whether to run a transaction.
pub(super) fn parse_transaction(output: &str) -> Result<Summary, FunctionError> {
    let rows = join_rows(output, |line| {
        line.starts_with("  ") && !line.trim_start().starts_with("replacing ")
    });
    let is_header =
        |line: &str| line.trim_start().starts_with("Package ") && line.contains(" Arch");
    let table = rows.iter().skip_while(|line| !is_header(line)).skip(1);

    let mut summary = Summary::default();
    let mut heading = "";
    for line in table.filter(|line| !line.trim().is_empty() && !line.starts_with(['=', '('])) {
        if line.starts_with("Transaction Summary") {
            return Ok(summary);
        }
        if !line.starts_with(' ') {
            heading = line.split([' ', ':']).next().unwrap_or_default();
            continue;
        }

        let words = Vec::from_iter(line.split_whitespace());
        let (list, columns) = match (heading, &words[..]) {
            // These are packages that stay as they are, and the module streams of new packages.
            ("Skipping" | "Enabling", _) => continue,
            (_, ["replacing", columns @ ..]) | ("Removing", columns) => {
                (&mut summary.removed, columns)
            }
            ("Installing", columns) => (&mut summary.added, columns),
            ("Upgrading" | "Downgrading" | "Reinstalling", columns) => {
                (&mut summary.changed, columns)
            }
            _ => return Err(unexpected_output("dnf", line)),
        };
        list.push(parse_row(columns).ok_or_else(|| unexpected_output("dnf", line))?);
    }
    Err(unexpected_output("dnf", output))
}

/// Parses the output of `dnf updateinfo list`. Returns each package of each advisory, and whether
/// the advisory is about security.
pub(super) fn parse_advisories(output: &str) -> Vec<(Package, bool)> {
    let package = |word: &str| {
        let (rest, architecture) = word.rsplit_once('.')?;
        let (name, version) = rpm::split_name(rest)?;
        Some(Package::new(name, architecture, version))
    };

    // dnf 4 prints the type as `Important/Sec.`, and dnf 5 as `security`.
    let advisory = |line: &str| {
        let is_security = line.contains("/Sec. ") || line.contains(" security ");
        Some((line.split_whitespace().rev().find_map(package)?, is_security))
    };
    output.lines().filter_map(advisory).collect()
}

/// Parses the output of `dnf versionlock list`.
pub(super) fn parse_holds(output: &str) -> Holds {
    // dnf 4 prints `NAME-EPOCH:VERSION-RELEASE.*`, and dnf 5 prints `Package name: NAME`. A
    // leading `!` marks an excluded version, which is not a hold.
    let mut holds = Holds::new();
    for line in output.lines().filter(|line| !line.starts_with('!')) {
        let name = line.strip_prefix("Package name: ").or_else(|| {
            let (name_and_epoch, _) = line.strip_suffix(".*")?.split_once(':')?;
            Some(name_and_epoch.rsplit_once('-')?.0)
        });
        holds.extend(name.map(|name| (name.to_owned(), String::new())));
    }
    holds
}

/// Returns whether the output of `dnf versionlock list` limits the versions of the package `name`.
/// Besides a hold, that can be a pattern such as `kernel*-5.14.*`.
pub(super) fn is_locked(output: &str, name: &str) -> bool {
    output.lines().any(|line| {
        let hyphens = line.match_indices('-').map(|(at, _)| line.split_at(at));
        let names = hyphens
            .filter(|(_, version)| version[1..].starts_with(|c: char| c.is_ascii_digit()))
            .map(|(name, _)| name);
        names.chain(line.strip_prefix("Package name: ")).any(|glob| Glob::new(glob).matches(name))
    })
}

/// Returns the lines of `output`, with each continuation appended to the line before it. dnf 4
/// wraps a table that is only a little wider than 80 columns, even without a terminal.
fn join_rows(output: &str, is_continuation: fn(&str) -> bool) -> Vec<String> {
    let mut rows = Vec::<String>::new();
    for line in output.lines() {
        match rows.last_mut() {
            Some(row) if is_continuation(line) => row.push_str(line),
            _ => rows.push(line.into()),
        }
    }
    rows
}

/// Parses the columns of a package in a transaction. dnf 4 joins the first two after `replacing`.
fn parse_row(columns: &[&str]) -> Option<Package> {
    let ((name, architecture), version) = match *columns {
        [name, version] => (name.rsplit_once('.')?, version),
        [name, architecture, version, _, ..] => ((name, architecture), version),
        _ => return None,
    };
    is_version(version).then(|| Package::new(name, architecture, version))
}

/// Returns whether `word` has the form `VERSION-RELEASE`.
fn is_version(word: &str) -> bool {
    word.matches('-').count() == 1
}

/// Tests of the output that Debian's dnf 4 cannot produce. The layout of dnf 5 is taken from its
/// source code.
#[cfg(test)]
mod tests {
    use super::*;

    const TRANSACTION: &str = "\
Package            Arch   Version Repository    Size
Removing:
 kernel            x86_64 0:1-1   updates    0.0   B
Upgrading:
 alpha             noarch 1:2-1   updates    1.2 KiB
   replacing alpha noarch 1:1-1   base       1.1 KiB
Installing dependencies:
 kernel            x86_64 0:4-1   updates    0.0   B

Transaction Summary:
 Installing:         1 package";

    #[test]
    fn the_tables_of_dnf_5_are_understood() {
        let alpha = |version| Package::new("alpha", "noarch", version);
        let kernel = |version| Package::new("kernel", "x86_64", version);
        let expected = Summary {
            added: vec![kernel("4-1")],
            changed: vec![alpha("1:2-1")],
            removed: vec![kernel("1-1"), alpha("1:1-1")],
        };
        assert_eq!(parse_transaction(TRANSACTION).unwrap(), expected);

        let advisories = "Name Type Severity Package Issued\n\
                          A-2026-1 security Low alpha-1:2-1.noarch 2026-01-01 00:00:00";
        assert_eq!(parse_advisories(advisories), [(alpha("1:2-1"), true)]);
    }

    #[test]
    fn an_unknown_layout_is_an_error() {
        for (known, unknown) in [
            ("Package", "Name"),
            ("Removing", "Erasing"),
            ("0:4-1", "0:4"),
            (" x86_64", "\n x86_64"),
            ("Transaction Summary", "Skipping"),
        ] {
            assert!(parse_transaction(&TRANSACTION.replace(known, unknown)).is_err(), "{unknown}");
        }
        for list in ["", "alpha noarch 2-1 base", "alpha.noarch 2-1 base\nbeta.noarch"] {
            assert!(parse_list(list).is_err(), "{list}");
        }
    }
}
