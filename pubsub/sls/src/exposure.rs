//! Finds the parts of a pillar tree that a minion could obtain by forging a grain.
//!
//! A minion reports its own grains, so pillar data that is selected by a grain is not confidential.
//! Only the minion's id and its labels cannot be forged.
//!
//! **Caveats.** The targets of top files are parsed, but templates are only searched for the words
//! `grains` and `pillarenv`, and for quoted targets on lines that call `ifelse` or a `match`
//! function. That search covers
//! top files, includes, files with encrypted values, and lines that set a key on which an external
//! pillar source depends.

use crate::data::{Value, items, pairs, python_str};
use crate::error::{Error, SourceLocation};
use crate::jinja::{PGP_BEGIN, Renderer};
use crate::top;
use saltern_wire::pillar::LABELS_GRAIN;
use saltern_wire::target::Budget;
use std::fmt;

/// The name of the option that lists the pillar keys from which external pillar sources build their
/// paths.
pub const EXTERNAL_PATH_KEYS: &str = "__external_path_keys";

/// A line in a pillar tree at which a grain, which a minion could forge, decides which minions get
/// pillar data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exposure {
    /// The file and line of the target or template tag.
    pub location: SourceLocation,
    /// The target expression. For a template, this can also be `grains.NAME` or `opts.pillarenv`.
    pub target: String,
    /// The names of the SLS files that the grain selects, or a description such as "which include".
    pub sls: String,
}

impl fmt::Display for Exposure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: '{}' decides who gets {}", self.location, self.target, self.sls)
    }
}

/// Returns every line in the renderer's pillar tree at which a forgeable grain decides which
/// minions get pillar data. A minion reports its own grains, so it could lie about one to get the
/// data of others.
///
/// Fails if the SLS files of an environment cannot be listed. Files that cannot be read, and top
/// files that do not render, are skipped.
pub fn find_exposures(renderer: &Renderer) -> Result<Vec<Exposure>, Error> {
    renderer.begin_pillar();
    let top_file = top::path(renderer);
    let mut exposures = Vec::new();
    for environment in renderer.tree().environments() {
        // Check the targets of the top file. A broken top file is skipped, so that it does not hide
        // the exposures of other environments.
        for document in top::render_top_files(renderer, &environment, &top_file).unwrap_or_default()
        {
            for (name, targets) in pairs(&document.data) {
                find_in_targets(
                    renderer,
                    &targets,
                    &|target| document.locate(&[&python_str(&name), target]),
                    &mut exposures,
                );
            }
        }

        // Search the source of every SLS for template tags that read grains.
        for sls in renderer.expand(&environment, "*", &SourceLocation::default())? {
            let file = renderer.tree().read_sls(&environment, &sls);
            if let Ok(Some((path, source))) = &file {
                exposures.extend(find_in_path_keys(renderer, path, source));
            }

            // In a top file or a file with encrypted values, every use of a grain counts. In other
            // files, only the lines that list includes count. The last argument of
            // `find_in_template` tells the report what the grain selects.
            match file {
                Ok(Some((path, source))) if path == top_file => {
                    exposures.extend(find_in_template(renderer, &path, &source, "which SLS"))
                }
                Ok(Some((path, source))) if source.contains(PGP_BEGIN) => {
                    exposures.extend(find_in_template(renderer, &path, &source, &sls))
                }
                Ok(Some((path, source))) => {
                    let grain_uses = find_in_template(renderer, &path, &source, "which include");
                    let lines = include_lines(&source);
                    exposures.extend(
                        grain_uses
                            .into_iter()
                            .filter(|exposure| lines.contains(&(exposure.location.line - 1))),
                    );
                }
                Ok(None) | Err(_) => {}
            }
        }
    }

    Ok(exposures)
}

/// Finds the template lines in `source` that use a grain to set a pillar key from which an external
/// pillar source builds its path.
fn find_in_path_keys(renderer: &Renderer, path: &str, source: &str) -> Vec<Exposure> {
    let keys = items(&renderer.option(EXTERNAL_PATH_KEYS));
    let sets_key = |line: &str| {
        let key = line.split_once(':').and_then(|(before, _)| words(before).last());
        key.is_some_and(|key| keys.contains(&key.into()))
    };
    let lines: Vec<&str> = source.lines().collect();
    let mut exposures = find_in_template(renderer, path, source, "which path of ext_pillar");
    exposures.retain(|exposure| sets_key(lines[exposure.location.line - 1]));
    exposures
}

/// Adds to `exposures` each target of a top file that depends on a forgeable grain, including
/// targets nested under `subfilter`.
///
/// `targets` maps target expressions to their SLS lists. `locate` returns the source location of a
/// target.
fn find_in_targets(
    renderer: &Renderer,
    targets: &Value,
    locate: &dyn Fn(&str) -> SourceLocation,
    exposures: &mut Vec<Exposure>,
) {
    for (target, entries) in pairs(targets) {
        let target = python_str(&target);
        let entries = items(&entries);
        let kind = top::target_option(&entries, "match")
            .map_or_else(|| "compound".into(), |kind| python_str(&kind));
        if uses_forgeable_grain(renderer, &kind, &target) {
            let sls = entries.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(", ");
            exposures.push(Exposure { location: locate(&target), target, sls });
        } else if let Some(inner) = top::target_option(&entries, "subfilter") {
            find_in_targets(renderer, &inner, &|_| locate(&target), exposures);
        }
    }
}

/// Returns whether `target`, read by Salt's matcher `kind`, depends on a grain that a minion could
/// forge. An invalid target does not, because it selects nothing.
fn uses_forgeable_grain(renderer: &Renderer, kind: &str, target: &str) -> bool {
    let compiled = renderer.matcher().compile(kind, target, ":", &mut Budget::full());
    compiled.is_ok_and(|matcher| !matcher.grain_names().into_iter().all(is_unforgeable))
}

/// Finds the lines of the template `source` that have a Jinja tag and mention a forgeable grain or
/// `pillarenv`. `sls` describes the pillar data that these lines select.
fn find_in_template(renderer: &Renderer, path: &str, source: &str, sls: &str) -> Vec<Exposure> {
    let tag_lines =
        (1..).zip(source.lines()).filter(|(_, text)| text.contains("{%") || text.contains("{{"));

    let exposure = |(line, text): (usize, &str)| {
        let mut grain_names =
            text.split("grains").skip(1).filter_map(|rest| words(rest).find(|word| *word != "get"));
        let grain =
            grain_names.find(|grain| !is_unforgeable(grain)).map(|grain| format!("grains.{grain}"));
        let target = grain
            .or_else(|| text.contains("pillarenv").then(|| "opts.pillarenv".into()))
            .or_else(|| forgeable_ifelse_target(renderer, text))
            .or_else(|| forgeable_match_call(renderer, text))?;
        Some(Exposure { location: SourceLocation::new(path.into(), line), target, sls: sls.into() })
    };
    tag_lines.filter_map(exposure).collect()
}

/// Returns the first quoted target after `ifelse` in `line` that depends on a forgeable grain.
fn forgeable_ifelse_target(renderer: &Renderer, line: &str) -> Option<String> {
    let (_, arguments) = line.split_once("ifelse")?;
    arguments
        .split(['\'', '"'])
        .find(|target| uses_forgeable_grain(renderer, "compound", target))
        .map(str::to_owned)
}

/// Returns the first call of a `match` function in `line` that may depend on a forgeable grain, as
/// its target or else as the function's name.
///
/// A call counts unless its targets are written out on this line and read no such grain.
fn forgeable_match_call(renderer: &Renderer, line: &str) -> Option<String> {
    const QUOTES: [char; 2] = ['\'', '"'];

    line.split("match.").skip(1).find_map(|call| {
        let function = words(call).next()?;
        let arguments = call.split_once('(').map_or("", |(_, arguments)| arguments.trim_start());

        let (kind, is_written_out) = match function {
            "grain" | "grain_pcre" | "ipcidr" | "compound" => {
                let literal =
                    arguments.strip_prefix(QUOTES).and_then(|rest| rest.split_once(QUOTES));
                (function, literal.is_some_and(|(_, after)| after.starts_with(')')))
            }
            "filter_by" | "search_by" => {
                let is_on_one_line = arguments.contains("%}") || arguments.contains(") }}");
                let may_be_other_kind =
                    ["grain", "ipcidr", "tgt_type"].iter().any(|word| arguments.contains(word));
                ("compound", arguments.starts_with('{') && is_on_one_line && !may_be_other_kind)
            }
            _ => return None,
        };

        let mut quoted = arguments.split(QUOTES).skip(1).step_by(2);
        let target = quoted.find(|target| uses_forgeable_grain(renderer, kind, target));
        target.map(str::to_owned).or_else(|| (!is_written_out).then(|| format!("match.{function}")))
    })
}

/// Splits `text` into words made of letters, digits, `_`, `-` and `*`.
fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && !"_-*".contains(c)).filter(|word| !word.is_empty())
}

/// Returns whether `grain` is the minion's id or its labels, which a minion cannot forge.
pub(crate) fn is_unforgeable(grain: &str) -> bool {
    ["id", LABELS_GRAIN].contains(&grain)
}

/// Returns the range of line numbers, counted from 0, of the top-level key `include` and its
/// entries in the template `text`. The range is empty if there is no such key.
fn include_lines(text: &str) -> std::ops::Range<usize> {
    let Some(first) = text.lines().position(|line| line.starts_with("include:")) else {
        return 0..0;
    };
    let continues_section = |line: &&str| {
        line.is_empty() || line.starts_with([' ', '-', '#']) || line.starts_with("{%")
    };
    first..first + 1 + text.lines().skip(first + 1).take_while(continues_section).count()
}
