//! The assessment pass that reads every file as text. It finds custom Python modules, and problems
//! in template branches that no rendering reached.

use super::findings::{Findings, PILLAR_TREE, STATE_TREE};
use super::scan::{self, JinjaTag};
use super::{AssessmentInput, grains, orchestration, template};
use crate::definitions::obstacles;
use saltern_bridge::{CustomModules, needs_daemons};
use saltern_modules::grains::DifferingGrain;
use saltern_sls::top::TOP_FILE;
use saltern_sls::{BASE, Host, Renderer, SourceLocation, pillar};
use saltern_wire::migration::FindingKind::{Bridge, Differs, Exposed, Refused, Unknown, Unreached};
use saltern_wire::reaction::{REMOVE_SIGNATURE_CHECK, SIGNATURE_FUNCTION};
use std::io;

/// The directories of custom Python modules that change which states run, or how. Saltern does not
/// load them.
const UNSUPPORTED_MODULE_DIRS: [&str; 3] = ["_executors", "_matchers", "_proxy"];

/// The directories of custom Python modules for Salt's daemons and commands. Saltern does not load
/// them either, but states run without them.
const UNUSED_MODULE_DIRS: [&str; 4] = ["_auth", "_engines", "_output", "_wheel"];

/// The directories of custom Python modules that only masters load.
const MASTER_MODULE_DIRS: [&str; 2] = ["_returners", "_runners"];

/// Scans all files of the state tree and the pillar tree as text, and adds the results to
/// `findings`. Also reports pillar that a minion could obtain by forging a grain.
///
/// `unchecked_grains` are the grains that differ from Salt's in a way that no rendering can
/// compare.
///
/// Fails if a tree cannot be read.
pub(super) fn scan_trees(
    input: &AssessmentInput<'_>,
    unchecked_grains: &[&DifferingGrain],
    findings: &mut Findings,
) -> io::Result<()> {
    // Report targets in the pillar's top file that a minion can match by forging its grains.
    findings.enter(BASE);
    for minion in input.minions {
        // Errors are ignored here, because the rendering pass has already reported them.
        let exposed = input.pillar_passes.iter().flat_map(|pass| {
            let renderer = Renderer::new(pass.tree.clone(), input.pillar_host.clone(), minion);
            pillar::find_exposures(&renderer).unwrap_or_default()
        });

        for exposure in exposed {
            findings.add(
                Exposed,
                PILLAR_TREE,
                &exposure.location,
                format!(
                    "'{}' decides who gets {}, but a minion can forge its grains; target by minion \
                     id or label instead",
                    exposure.target, exposure.sls
                ),
            );
        }
    }

    // Scan every file, except documentation and hidden top-level entries.
    let trees =
        [(STATE_TREE, &input.files, &input.host), (PILLAR_TREE, &input.pillar, &input.pillar_host)];
    for (tree_prefix, tree, host) in trees {
        // The scan looks up functions too, so first take those that the renderings looked up.
        let mut missing_functions = host.missing_functions();
        missing_functions.retain(|name| !name.starts_with("__filter__."));

        let mut files = Vec::new();
        for environment in input.environments(tree) {
            let mut paths = tree.list(&environment)?;
            paths.retain(|path| !path.ends_with('/') && !path.starts_with('.'));
            files.extend(paths.into_iter().map(|path| (environment.clone(), path)));
        }

        for (environment, file) in files {
            findings.enter(&environment);
            if file.starts_with('_') && file.ends_with(".py") {
                report_python_file(tree_prefix, &SourceLocation::new(file, 1), findings);
            } else if !file.ends_with(".md") && !file.ends_with(".rst") {
                let source = template::read(&**tree, &environment, &file)?.unwrap_or_default();
                for tag in scan::tags(&source) {
                    let location = SourceLocation::new(file.clone(), tag.line);
                    for function in missing_functions.iter().filter(|name| tag.tests_for(name)) {
                        report_function_test(tree_prefix, &location, function, findings);
                    }
                    for grain in
                        unchecked_grains.iter().filter(|grain| tag.reads("grains", grain.name))
                    {
                        let message = format!("the template reads {}", grains::describe(grain));
                        findings.add(Unknown, tree_prefix, &location, message);
                    }
                }
                scan_file(input, tree_prefix, &file, &source, findings);
            }
        }

        // A template has computed the names that remain, so their location is unknown.
        findings.enter(BASE);
        for function in missing_functions {
            if !findings.mention_anywhere(&format!("'{function}'")) {
                let location = SourceLocation::new(TOP_FILE.into(), 1);
                report_function_test(tree_prefix, &location, &function, findings);
            }
        }
    }

    for error in obstacles::of_modules(input.custom_python) {
        findings.add_error(Refused, STATE_TREE, &error);
    }

    // Report custom functions that have the name of a built-in function.
    for (function, location) in input
        .custom_python
        .functions
        .iter()
        .filter(|(function, _)| input.host.has_function(function))
    {
        findings.add(
            Differs,
            STATE_TREE,
            location,
            format!(
                "built-in states and functions keep using the built-in {function}, not this custom \
                 version"
            ),
        );
    }

    Ok(())
}

/// Reports that a template tests whether `function` exists. It is not built in, so the template may
/// take another branch than in Salt.
fn report_function_test(
    tree: &str,
    location: &SourceLocation,
    function: &str,
    findings: &mut Findings,
) {
    let test = format!("the test for the execution function '{function}'");
    if needs_daemons(function) {
        let message = format!("{test} is true only in Salt, whose own daemons the function needs");
        findings.add(Refused, tree, location, message);
    } else {
        findings.add(Bridge, tree, location, test);
    }
}

/// Adds a finding for the custom Python file at `location`, according to its top-level directory
/// such as `_grains` or `_modules`. `tree` is the path prefix that identifies the state tree or the
/// pillar tree.
fn report_python_file(tree: &str, location: &SourceLocation, findings: &mut Findings) {
    match location.file.split('/').next().unwrap_or_default() {
        "_grains" => {
            findings.add(Bridge, tree, location, "custom grains in Python need `salt_bridge: true`")
        }
        "_pillar" | "_tops" => findings.add(
            Bridge,
            tree,
            location,
            "this Python module runs on masters; copy it into their extension_modules directory",
        ),
        dir if CustomModules::DIRS.contains(&dir) => findings.add(
            Bridge,
            tree,
            location,
            "a custom module in Python needs `salt_bridge: true`",
        ),
        dir if UNSUPPORTED_MODULE_DIRS.contains(&dir) => findings.add(
            Refused,
            tree,
            location,
            format!("custom modules in {dir} are not supported and are not loaded"),
        ),
        dir if MASTER_MODULE_DIRS.contains(&dir) => findings.add(
            Differs,
            tree,
            location,
            format!(
                "custom modules in {dir} run only on the masters, which need salt_bridge and \
                 pillar_host_access for them"
            ),
        ),
        dir if UNUSED_MODULE_DIRS.contains(&dir) => findings.add(
            Differs,
            tree,
            location,
            format!("custom modules in {dir} are not loaded; states do not need them"),
        ),
        _ => {}
    }
}

/// Scans the text of one file for functions, filters, renderers and states that are not built in,
/// and adds them to `findings`. In pillar files, also reports logic that depends on grains.
///
/// `tree` is the path prefix that identifies the state tree or the pillar tree.
fn scan_file(
    input: &AssessmentInput<'_>,
    tree: &str,
    file: &str,
    source: &str,
    findings: &mut Findings,
) {
    let at = |line| SourceLocation::new(file.into(), line);
    let mut not_built_in = Vec::new();
    let is_orchestration =
        tree == STATE_TREE && file.ends_with(".sls") && orchestration::has_salt_states(source);
    let is_on_masters = tree == PILLAR_TREE || is_orchestration;
    let host = if is_on_masters { &input.pillar_host } else { &input.host };

    // Check the functions and filters in every Jinja tag.
    for tag in scan::tags(source) {
        if is_orchestration {
            orchestration::scan_runner_calls(&tag, file, findings);

            // An SLS that only includes this one has been rendered with a minion's functions.
            for used in tag.uses().filter(|used| host.has_function(used.name)) {
                findings.remove_bridge_finding(tree, &at(used.line), &used.description());
            }
        }

        for used in
            tag.uses().filter(|used| is_on_masters && pillar::HOST_FUNCTIONS.contains(&used.name))
        {
            let message = format!("masters run {} only with `pillar_host_access: true`", used.name);
            findings.add(Differs, tree, &at(used.line), message);
        }

        for used in tag.uses().filter(|used| !host.has_function(used.name)) {
            let location = at(used.line);
            let description = used.description();

            // A file that reads the headers of a request is the reaction to a webhook.
            if used.name == SIGNATURE_FUNCTION && source.contains("headers") {
                findings.remove_bridge_finding(tree, &location, &description);
                findings.add(Refused, tree, &location, REMOVE_SIGNATURE_CHECK);
                continue;
            }

            // Stock Salt cannot run a function that needs Salt's daemons. It counts as refused if a
            // rendering reached it, and as unreached otherwise.
            if needs_daemons(used.name) {
                let kind = if findings.remove_bridge_finding(tree, &location, &description) {
                    Refused
                } else {
                    Unreached
                };
                findings.add(
                    kind,
                    tree,
                    &location,
                    format!("{description} is not supported, because it needs Salt's own daemons"),
                );
            }
            not_built_in.push((location, description));
        }

        if tree == PILLAR_TREE
            && decides_by_grain(&tag)
            && !findings.has(Exposed, tree, &at(tag.line))
        {
            findings.add(
                Exposed,
                tree,
                &at(tag.line),
                "a grain decides what is rendered here, but a minion can forge its grains; use the \
                 minion id or a label for confidential data",
            );
        }
    }

    // Check the renderers in the shebang line and, if they are built in, the state functions.
    if file.ends_with(".sls") {
        let renderers = source
            .lines()
            .next()
            .and_then(|line| line.strip_prefix("#!"))
            .filter(|renderers| !are_renderers_built_in(renderers));
        not_built_in
            .extend(renderers.map(|renderers| (at(1), format!("the renderer '{renderers}'"))));
        let states = if tree == STATE_TREE && file != "top.sls" && renderers.is_none() {
            scan::state_functions(source)
        } else {
            Vec::new()
        };
        let is_built_in =
            |name: &str| (input.has_state)(name) || orchestration::is_salt_state(name);
        let states = states.iter().filter(|used| !is_built_in(used.name));
        not_built_in.extend(
            states.map(|used| (at(used.line), format!("the state function '{}'", used.name))),
        );
    }

    // Whatever the rendering pass has not reported is in a branch that no minion reached.
    for (location, description) in not_built_in {
        if !findings.mentions(tree, &location, &description) {
            findings.add(Unreached, tree, &location, description);
        }
    }
}

/// Returns whether every renderer in an SLS shebang such as `jinja|yaml` is built in. A shebang
/// that starts with `/` names an interpreter instead of renderers, and is accepted.
fn are_renderers_built_in(shebang: &str) -> bool {
    shebang.starts_with('/')
        || shebang
            .split(['|', '_'])
            .all(|renderer| ["jinja", "yaml", "json", "gpg"].contains(&renderer.trim()))
}

/// Returns whether a Jinja tag uses a grain for more than printing it. The grains `id` and `labels`
/// do not count, because the masters set them and a minion cannot forge them.
fn decides_by_grain(tag: &JinjaTag<'_>) -> bool {
    let mut words = tag.words();
    words.retain(|word| *word != "get");
    let is_forgeable_grain = |index: usize| {
        words[index] == "grains" && !matches!(words.get(index + 1), Some(&("id" | "labels")))
    };
    !tag.first_word().starts_with("grains") && (0..words.len()).any(is_forgeable_grain)
}
