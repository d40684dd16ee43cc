//! The assessment pass that looks at the minions' grains. It finds systems on which Saltern does
//! not run, and output that depends on a grain that Saltern lacks or computes differently.
//!
//! If Salt's value of such a grain is known, the trees are rendered with both values and compared.
//! That also finds a grain whose name a template computes. Otherwise every read of the grain in the
//! text of a template is reported.

use super::FileTemplate;
use super::findings::{Findings, GRAINS_FILE, PILLAR_TREE, STATE_TREE};
use super::render::{Rendered, without_includes};
use super::subject::Subject;
use saltern_modules::grains::{DIFFERING_GRAINS, DifferingGrain, merge_layers};
use saltern_modules::python;
use saltern_sls::compile::High;
use saltern_sls::data::{self, from_json, to_json};
use saltern_sls::top::{self, TOP_FILE};
use saltern_sls::{BASE, Minion, SourceLocation};
use saltern_wire::master_options::SaltVersion;
use saltern_wire::migration::FindingKind::{Differs, Mismatch, Refused};
use saltern_wire::{Map, MinionId, Value};
use std::collections::BTreeMap;

/// The values of `os_family` for which there is no minion. The minion is static, so it runs on
/// every Linux, whatever its C library.
const UNSUPPORTED_FAMILIES: [&str; 7] =
    ["AIX", "FreeBSD", "MacOS", "NetBSD", "OpenBSD", "Solaris", "Windows"];

/// The output of both trees for one minion, by the tree, environment, file and line that produced
/// it.
type Output = BTreeMap<(&'static str, String, String, usize), String>;

/// The grains in which Saltern names the release of Salt that it follows.
const VERSION_GRAINS: [&str; 2] = ["saltversion", "saltversioninfo"];

/// The one differing grain that is still copied from Salt. Saltern may compute it differently, but
/// the alternative would be the addresses of this machine, which is not the assessed host.
const ADDRESS_GRAIN: &str = "fqdn_ip6";

/// Returns the grains that the minion `id` would have in Saltern, if it has `salt_grains` in Salt.
/// `this_machine` supplies those that are not given, and those that Saltern computes differently.
pub(super) fn in_saltern(this_machine: &Map, id: &MinionId, salt_grains: &Map) -> Map {
    let mut shared = salt_grains.clone();
    shared.retain(|name, _| name == ADDRESS_GRAIN || !is_documented(name));
    merge_layers(id, this_machine, &shared, &Map::new())
}

/// Returns the grains with which stock Salt renders for a comparison. Grains that are known to
/// differ get Saltern's values, because [`compare_outputs`] already reports their effect.
pub(super) fn for_comparison(subject: &Subject<'_>) -> Map {
    let mut ours = to_json(&subject.minion.grains).as_object().cloned().unwrap_or_default();
    ours.retain(|name, _| is_documented(name));

    let mut grains = subject.salt_grains.clone();
    grains.extend(ours);
    grains
}

/// Returns the major release of Salt that a host with `salt_grains` runs, if they say so.
pub fn salt_release(salt_grains: &Map) -> Option<u64> {
    python::text(salt_grains.get("saltversion")?).split('.').next()?.parse().ok()
}

/// Adds a finding if the `given` grains name a release of Salt that does not match `followed`, the
/// value of `salt_compatibility`.
pub(super) fn check_release(given: &Map, followed: SaltVersion, findings: &mut Findings) {
    if let Some(release) =
        salt_release(given).filter(|own| SaltVersion::nearest_to(*own) != followed)
    {
        let message = format!(
            "the host runs Salt {release}, but salt_compatibility is {}",
            followed.number()
        );
        findings.enter(BASE);
        findings.add(Differs, GRAINS_FILE, &SourceLocation::new("saltversion".into(), 0), message);
    }
}

/// Returns whether `saltern-minion` runs on the host's operating system. Adds a finding if not.
pub(super) fn check_system(subject: &Subject<'_>, findings: &mut Findings) -> bool {
    let Some(system) = unsupported_system(&subject.salt_grains) else { return true };
    let message = format!("saltern-minion does not run on {system}; keep salt-minion there");
    findings.enter(BASE);
    findings.add(Refused, GRAINS_FILE, &SourceLocation::new("os".into(), 0), message);
    false
}

/// Returns the grains that are known to differ, but whose effect [`compare_outputs`] cannot test.
/// These are the grains whose value in Salt is unknown, and [`ADDRESS_GRAIN`].
pub(super) fn unchecked_grains(subject: &Subject<'_>) -> Vec<&'static DifferingGrain> {
    let is_unknown = |name: &str| name == ADDRESS_GRAIN || !subject.salt_grains.contains_key(name);
    DIFFERING_GRAINS.iter().filter(|grain| is_unknown(grain.name)).collect()
}

/// Returns whether the grain `name` is known to differ from Salt's.
fn is_documented(name: &str) -> bool {
    VERSION_GRAINS.contains(&name) || DIFFERING_GRAINS.iter().any(|grain| grain.name == name)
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
    grain("kernel").filter(|kernel| kernel != "Linux")
}

/// Reports each grain whose value in Salt gives another output than its value in Saltern.
pub(super) fn compare_outputs(subject: &Subject<'_>, rendered: &Rendered, findings: &mut Findings) {
    let our_grains = to_json(&rendered.minion.grains);
    let mut differing = subject.salt_grains.clone();
    differing.retain(|name, value| our_grains.get(name) != Some(&*value));
    if differing.is_empty() {
        return;
    }

    let render_with = |replaced: Map| {
        let mut grains = our_grains.as_object().cloned().unwrap_or_default();
        grains.extend(replaced);
        render_output(subject, rendered, &grains.into())
    };

    // Most trees read none of these grains. Replace all of them at once first, to avoid a rendering
    // for each grain.
    let ours = render_with(Map::new());
    let with_all = render_with(differing.clone());
    if with_all == ours {
        return;
    }

    // Output that contains a random value or the time changes with every rendering. Render again
    // with the same grains to find such output, and ignore it.
    let again = render_with(Map::new());
    let mut places = Vec::from_iter(ours.keys().chain(with_all.keys()));
    places.retain(|at| ours.get(*at) != with_all.get(*at) && ours.get(*at) == again.get(*at));
    if places.is_empty() {
        return;
    }

    let mut causes = Vec::new();
    let mut unexplained = places.clone();
    for (name, value) in &differing {
        let theirs = render_with(Map::from_iter([(name.clone(), value.clone())]));
        let changed = places.iter().copied().find(|at| ours.get(*at) != theirs.get(*at));
        causes.extend(changed.map(|place| (name.clone(), place)));
        unexplained.retain(|at| ours.get(*at) == theirs.get(*at));
    }

    // Some output changes only with several grains, as in `{% if grains.a and grains.b %}`. Drop
    // each grain without which it still changes, and report the rest.
    if let Some(&place) = unexplained.first() {
        let mut needed = differing.clone();
        for name in differing.keys() {
            let mut others = needed.clone();
            others.shift_remove(name);
            if render_with(others.clone()).get(place) != ours.get(place) {
                needed = others;
            }
        }
        causes.extend(needed.keys().map(|name| (name.clone(), place)));
    }

    for (name, (tree, environment, file, line)) in causes {
        // A grain such as `saltversion` is meant to differ, so it gives only `Differs`. A missing
        // grain or an unexpected value gives `Mismatch`, which counts against the host.
        let (kind, grain) = match DIFFERING_GRAINS.iter().find(|grain| grain.name == name) {
            Some(grain) => (if grain.is_absent { Mismatch } else { Differs }, describe(grain)),
            None if is_documented(&name) => {
                (Differs, format!("the grain '{name}', which is {} in Saltern", our_grains[&name]))
            }
            None => (Mismatch, format!("the grain '{name}', which has another value in Salt")),
        };
        findings.enter(environment);
        let location = SourceLocation::new(file.clone(), *line);
        findings.add(kind, tree, &location, format!("the output depends on {grain}"));
    }
}

/// Renders the pillar, the top file, the SLS of `rendered` and their templates with these `grains`.
/// An error counts as output.
fn render_output(subject: &Subject<'_>, rendered: &Rendered, grains: &Value) -> Output {
    let keep_key_order = false;
    let mut minion = Minion {
        grains: from_json(grains, keep_key_order),
        pillar: data::map_of::<&str>([]),
        options: rendered.minion.options.clone(),
    };
    let mut output = Output::new();

    if let Ok((pillar, _)) = subject.render_pillar(&minion.grains) {
        let text = to_json(&data::without_marks(&pillar)).to_string();
        output.insert((PILLAR_TREE, BASE.into(), TOP_FILE.into(), 1), text);
        minion.pillar = pillar;
    }

    let renderer = subject.renderer(&minion);
    let selected =
        top::select(&renderer, &top::path(&renderer), subject.site.environment).unwrap_or_default();
    let names: Vec<&str> = selected.iter().map(|selection| selection.sls.as_str()).collect();
    output.insert((STATE_TREE, BASE.into(), TOP_FILE.into(), 1), names.join(","));

    for (environment, sls) in &rendered.sls {
        let Ok(Some((path, source))) = renderer.tree().read_sls(environment, sls) else { continue };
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
            for template in FileTemplate::for_state(&*subject.files, &state).unwrap_or_default() {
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

    output
}
