//! The assessment pass that looks at the minions' grains. It finds systems on which Saltern does
//! not run, and output that depends on a grain that Saltern lacks or computes differently.
//!
//! If Salt's value of such a grain is known, the trees are rendered with both values and compared.
//! That also finds a grain whose name a template computes. Otherwise every read of the grain in the
//! text of a template is reported.

use super::findings::{Findings, GRAINS_FILE, PILLAR_TREE, STATE_TREE};
use super::render::{RenderedMinion, without_includes};
use super::{AssessmentInput, FileTemplate, id_of_minion};
use saltern_modules::grains::{DIFFERING_GRAINS, DifferingGrain};
use saltern_modules::python;
use saltern_sls::compile::High;
use saltern_sls::data::{self, from_json, to_json};
use saltern_sls::top::{self, TOP_FILE};
use saltern_sls::{BASE, Minion, Renderer, SourceLocation};
use saltern_wire::migration::FindingKind::{Mismatch, Refused, Unknown};
use saltern_wire::{Map, Value};
use std::collections::BTreeMap;
use std::io;

/// The values of `os_family` for which there is no minion. Alpine has musl instead of glibc.
const UNSUPPORTED_FAMILIES: [&str; 8] =
    ["AIX", "Alpine", "FreeBSD", "MacOS", "NetBSD", "OpenBSD", "Solaris", "Windows"];

/// The first `osmajorrelease` of each `os` whose glibc is new enough, as in
/// `ops/docs/reference/supported-systems.md`.
const FIRST_SUPPORTED_RELEASES: [(&str, u64); 8] = [
    ("AlmaLinux", 9),
    ("Amazon", 2023),
    ("CentOS", 9),
    ("CentOS Stream", 9),
    ("Debian", 12),
    ("RedHat", 9),
    ("Rocky", 9),
    ("Ubuntu", 22),
];

/// The output of both trees for one minion, by the tree, environment, file and line that produced
/// it.
type Output = BTreeMap<(&'static str, String, String, usize), String>;

/// Checks the grains of each minion, and adds the results to `findings`.
///
/// Fails if a tree cannot be read.
pub(super) fn check_grains(
    input: &AssessmentInput<'_>,
    minions: &[RenderedMinion],
    findings: &mut Findings,
) -> io::Result<()> {
    for rendered in minions {
        findings.enter(BASE);
        if let Some(system) = unsupported_system(&rendered.salt_grains) {
            let location = SourceLocation::new(id_of_minion(&rendered.minion), 1);
            let message =
                format!("saltern-minion does not run on {system}; keep this minion on Salt");
            findings.add(Refused, GRAINS_FILE, &location, message);
        } else {
            compare_outputs(input, rendered, findings)?;
        }
    }
    Ok(())
}

/// Returns the grains that differ from Salt's, and whose value in Salt is unknown for some minion.
pub(super) fn unchecked_grains(minions: &[RenderedMinion]) -> Vec<&'static DifferingGrain> {
    let is_unknown = |grain: &&DifferingGrain| {
        minions.iter().any(|rendered| !rendered.salt_grains.contains_key(grain.name))
    };
    DIFFERING_GRAINS.iter().filter(is_unknown).collect()
}

/// Describes how `grain` differs, as in "the grain 'x', which Saltern lacks: …".
pub(super) fn describe(grain: &DifferingGrain) -> String {
    let difference = if grain.is_absent { "lacks" } else { "may compute differently" };
    format!("the grain '{}', which Saltern {difference}: {}", grain.name, grain.reason)
}

/// Returns the name of the system that `grains` describe, if there is no minion for it.
fn unsupported_system(grains: &Map) -> Option<String> {
    let grain = |name: &str| grains.get(name).map(python::text);
    if let Some(family) =
        grain("os_family").filter(|name| UNSUPPORTED_FAMILIES.contains(&name.as_str()))
    {
        return Some(family);
    }
    if let Some(kernel) = grain("kernel").filter(|kernel| kernel != "Linux") {
        return Some(kernel);
    }

    let os = grain("os")?;
    let release: u64 = grain("osmajorrelease")?.parse().ok()?;
    let (_, first) = FIRST_SUPPORTED_RELEASES.iter().find(|(name, _)| *name == os)?;
    (release < *first).then(|| format!("{os} {release}, whose glibc is too old"))
}

/// Reports each grain whose value in Salt gives another output than its value in Saltern.
fn compare_outputs(
    input: &AssessmentInput<'_>,
    rendered: &RenderedMinion,
    findings: &mut Findings,
) -> io::Result<()> {
    let our_grains = to_json(&rendered.minion.grains);
    let mut differing = rendered.salt_grains.clone();
    differing.retain(|name, value| our_grains.get(name) != Some(&*value));
    if differing.is_empty() {
        return Ok(());
    }

    let render_with = |replaced: Map| {
        let mut grains = our_grains.as_object().cloned().unwrap_or_default();
        grains.extend(replaced);
        render_output(input, rendered, &grains.into())
    };

    // Most trees read none of these grains, which one rendering with all of them shows.
    let ours = render_with(Map::new())?;
    if render_with(differing.clone())? == ours {
        return Ok(());
    }

    // Random values and the time differ between any two renderings, so leave them out.
    let again = render_with(Map::new())?;
    for (name, value) in differing {
        let theirs = render_with(Map::from_iter([(name.clone(), value)]))?;
        let mut places = ours.keys().chain(theirs.keys());
        let Some((tree, environment, file, line)) = places.find(|place| {
            ours.get(*place) == again.get(*place) && ours.get(*place) != theirs.get(*place)
        }) else {
            continue;
        };

        // Only the minion itself can tell what value a documented grain has there.
        let (kind, grain) = match DIFFERING_GRAINS.iter().find(|grain| grain.name == name) {
            Some(grain) => (if grain.is_absent { Mismatch } else { Unknown }, describe(grain)),
            None => (Mismatch, format!("the grain '{name}', which has another value in Salt")),
        };
        findings.enter(environment);
        let location = SourceLocation::new(file.clone(), *line);
        findings.add(kind, tree, &location, format!("the output depends on {grain}"));
    }
    Ok(())
}

/// Renders the pillar, the top file, the SLS of `rendered` and their templates with these `grains`.
/// An error counts as output.
fn render_output(
    input: &AssessmentInput<'_>,
    rendered: &RenderedMinion,
    grains: &Value,
) -> io::Result<Output> {
    let keep_key_order = false;
    let mut minion = Minion {
        grains: from_json(grains, keep_key_order),
        pillar: data::map_of::<&str>([]),
        options: rendered.minion.options.clone(),
    };
    let mut output = Output::new();

    if let Ok(pillar) = input.render_pillar(&minion) {
        output.insert((PILLAR_TREE, BASE.into(), TOP_FILE.into(), 1), to_json(&pillar).to_string());
        minion.pillar = pillar;
    }

    let renderer = Renderer::new(input.files.clone(), input.host.clone(), &minion);
    let selected =
        top::select(&renderer, &top::path(&renderer), input.environment).unwrap_or_default();
    let names: Vec<&str> = selected.iter().map(|selection| selection.sls.as_str()).collect();
    output.insert((STATE_TREE, BASE.into(), TOP_FILE.into(), 1), names.join(","));

    for (environment, sls) in &rendered.sls {
        let Some((path, source)) = input.files.read_sls(environment, sls)? else { continue };
        let document =
            renderer.render_document(environment, sls, &path, &source, &data::Value::UNDEFINED);
        let text = match &document {
            Ok(document) => to_json(&document.data).to_string(),
            Err(error) => error.to_string(),
        };
        output.entry((STATE_TREE, environment.clone(), path, 1)).or_default().push_str(&text);

        let Ok(document) = document else { continue };
        let Ok(high) =
            High::from_document(&renderer, environment, None, &without_includes(document))
        else {
            continue;
        };
        for state in high.states() {
            for template in FileTemplate::for_state(&*input.files, &state)? {
                let text = template.render(&renderer).unwrap_or_else(|error| error.to_string());
                let place = (
                    STATE_TREE,
                    environment.clone(),
                    state.location.file.clone(),
                    state.location.line,
                );
                output.entry(place).or_default().push_str(&text);
            }
        }
    }

    Ok(output)
}
