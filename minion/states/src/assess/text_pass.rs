//! The assessment passes that read files as text. They find what a rendering does not show: tests
//! for functions, custom Python modules, and problems in branches that no host has reached.

use super::findings::{Findings, PILLAR_TREE, STATE_TREE};
use super::python::{Place, PythonPass};
use super::salt_functions::FunctionKind;
use super::scan::{self, JinjaTag};
use super::subject::Subject;
use super::unused::OtherFindings;
use super::{grains, orchestration, template};
use saltern_bridge::{CustomModules, needs_daemons};
use saltern_modules::find_state;
use saltern_sls::{BASE, Host, SourceLocation, pillar};
use saltern_wire::migration::Finding;
use saltern_wire::migration::FindingKind::{Bridge, Differs, Exposed, Refused, Unknown};
use saltern_wire::reaction::{REMOVE_SIGNATURE_CHECK, SIGNATURE_FUNCTION};
use std::io;
use std::sync::Arc;

/// The directories of custom Python modules that change which states run, or how. Saltern does not
/// load them.
const UNSUPPORTED_MODULE_DIRS: [&str; 3] = ["_executors", "_matchers", "_proxy"];

/// The directories of custom Python modules for Salt's daemons and commands. Saltern does not load
/// them either, but states run without them.
const UNUSED_MODULE_DIRS: [&str; 4] = ["_auth", "_engines", "_output", "_wheel"];

/// The directories of custom Python modules that only masters load.
const MASTER_MODULE_DIRS: [&str; 2] = ["_returners", "_runners"];

/// Reports the targets by pillar with which the states of one host read the mine.
fn report_pillar_targets(subject: &Subject<'_>, findings: &mut Findings) {
    findings.extend(subject.host.observed().pillar_targets.iter().map(|target| Finding {
        kind: Differs,
        file: "pillar_target_keys".into(),
        line: 0,
        message: format!(
            "mine.get with the target {target:?} fails until this setting lists its pillar keys; \
             see how-to/mine.md"
        ),
    }));
}

/// Scans the files that the renderings for one host have read. Reports tests for functions that
/// only Salt has, and reads of grains whose values cannot be compared.
pub(super) fn scan_files_of_host(subject: &Subject<'_>, findings: &mut Findings) {
    report_pillar_targets(subject, findings);

    let unchecked_grains = grains::unchecked_grains(subject);
    for (prefix, trees, host) in [
        (STATE_TREE, std::slice::from_ref(&subject.files), &subject.host),
        (PILLAR_TREE, &subject.pillar_trees[..], &subject.pillar_host),
    ] {
        let mut missing = host.observed().missing_functions;
        missing.retain(|name| subject.releases_with(FunctionKind::Execution, name).is_some());

        // A custom module that has declined to load would do so in Salt too.
        let custom = subject.engine.custom_python();
        missing.retain(|name| !custom.functions.contains_key(name));

        for tree in trees {
            for (environment, file) in tree.files_read() {
                let Ok(Some(source)) = template::read(&**tree, &environment, &file) else {
                    continue;
                };
                findings.enter(&environment);
                for tag in scan::tags(&source) {
                    let location = SourceLocation::new(file.clone(), tag.line);
                    for function in missing.iter().filter(|name| tag.tests_for(name)) {
                        report_function_test(prefix, &location, function, findings);
                    }

                    for grain in unchecked_grains.iter().filter(|one| tag.reads("grains", one.name))
                    {
                        let reads = format!("the template reads {}", grains::describe(grain));
                        if grain.is_absent {
                            let message = format!("{reads}; pass its value with --grains");
                            findings.add(Unknown, prefix, &location, message);
                        } else {
                            findings.add(Differs, prefix, &location, reads);
                        }
                    }
                }
            }
        }

        // A function that no finding mentions yet had its name computed by a template. Its location
        // is unknown, so report it at the top file.
        findings.enter(BASE);
        for function in missing {
            if !findings.mention(&format!("'{function}'")) {
                let location = SourceLocation::new(subject.site.top_file().into(), 0);
                report_function_test(prefix, &location, &function, findings);
            }
        }
    }
}

/// Scans all files of both trees, except documentation and hidden top-level entries.
///
/// Fails if a tree cannot be listed.
pub(super) fn scan_trees(subject: &Subject<'_>, found: &mut OtherFindings) -> io::Result<()> {
    let site = subject.site;
    for (prefix, tree) in [(STATE_TREE, &site.files), (PILLAR_TREE, &site.pillar)] {
        for environment in site.environments(tree) {
            found.enter(&environment);
            for file in tree.list(&environment)? {
                let is_skipped = file.starts_with('.')
                    || ["/", ".md", ".rst"].iter().any(|end| file.ends_with(end))
                    || (prefix == STATE_TREE && site.layout.has_other_use(&file));
                if file.starts_with('_') && file.ends_with(".py") {
                    if prefix == STATE_TREE {
                        check_python_file(subject, &environment, &file, found);
                    }
                    let location = SourceLocation::new(file, 0);
                    report_python_file(prefix, &location, &mut found.installation);
                } else if !is_skipped
                    && let Ok(Some(source)) = template::read(&**tree, &environment, &file)
                {
                    scan_file(subject, prefix, &file, &source, found);
                }
            }
        }
    }
    Ok(())
}

/// Reports what the custom module `file` needs of Salt, whether or not a host uses it.
fn check_python_file(
    subject: &Subject<'_>,
    environment: &str,
    file: &str,
    found: &mut OtherFindings,
) {
    let (findings, place) = match file.split('/').next().unwrap_or_default() {
        "_runners" => (&mut found.installation, Place::Runner),
        "_returners" => (&mut found.installation, Place::Master),
        dir if CustomModules::DIRS.contains(&dir) => (&mut found.unused, Place::Minion),
        _ => return,
    };
    if let Ok(Some(source)) = template::read(&*subject.site.files, environment, file) {
        PythonPass::new(subject, findings, place).check_source(
            STATE_TREE,
            environment,
            file,
            &source,
        );
    }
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

/// Adds a finding for the custom Python file at `location`, if the bridge of a minion does not load
/// it. `tree` is the path prefix that identifies the state tree or the pillar tree.
fn report_python_file(tree: &str, location: &SourceLocation, findings: &mut Findings) {
    match location.file.split('/').next().unwrap_or_default() {
        "_pillar" | "_tops" => findings.add(
            Differs,
            tree,
            location,
            "this Python module runs on masters; copy it into their extension_modules directory",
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
                "custom modules in {dir} run only on the masters, which need \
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

/// Scans the text of one file for functions, filters, renderers and states that are not built in.
/// In pillar files, also reports logic that depends on grains.
///
/// `tree` is the path prefix that identifies the state tree or the pillar tree.
fn scan_file(
    subject: &Subject<'_>,
    tree: &str,
    file: &str,
    source: &str,
    found: &mut OtherFindings,
) {
    let at = |line| SourceLocation::new(file.into(), line);
    let mut not_built_in = Vec::new();
    let is_orchestration =
        tree == STATE_TREE && file.ends_with(".sls") && orchestration::has_salt_states(source);
    let is_on_masters = tree == PILLAR_TREE || is_orchestration;
    let host: Arc<dyn Host> =
        if is_on_masters { subject.pillar_functions() } else { subject.host.clone() };
    let findings = if is_orchestration { &mut found.orchestrations } else { &mut found.unused };

    // Check the functions and filters in every Jinja tag.
    for tag in scan::tags(source) {
        if is_orchestration {
            orchestration::scan_runner_calls(&tag, file, findings);
        }

        for used in tag.uses() {
            let location = at(used.line);
            if host.has_function(used.name) {
                // Only `--salt-config` tells whether the masters will have `pillar_host_access`,
                // and only the rendering of the pillar checks that.
                let is_unchecked = is_orchestration || (is_on_masters && !subject.site.is_whole);
                if is_unchecked && pillar::HOST_FUNCTIONS.contains(&used.name) {
                    let message =
                        format!("masters run {} only with `pillar_host_access: true`", used.name);
                    found.installation.add(Differs, tree, &location, message);
                }
            } else if used.name == SIGNATURE_FUNCTION && source.contains("headers") {
                // A file that reads the headers of a request is the reaction to a webhook.
                findings.add(Refused, tree, &location, REMOVE_SIGNATURE_CHECK);
            } else {
                not_built_in.push((location, used.description()));
            }
        }

        if tree == PILLAR_TREE
            && subject.site.has_masters
            && decides_by_grain(&tag)
            && !found.installation.has(tree, &at(tag.line))
        {
            let message = "a grain decides what is rendered here";
            found.installation.add(Exposed, tree, &at(tag.line), message);
        }
    }

    // Check the renderers in the shebang line and, if they are built in, the state functions.
    if file.ends_with(".sls") {
        let renderers = source
            .lines()
            .next()
            .and_then(|line| line.strip_prefix("#!"))
            .filter(|renderers| !are_renderers_built_in(renderers));
        let of_salt = renderers.filter(|pipe| !subject.renders_without_salt(pipe, is_on_masters));
        not_built_in
            .extend(of_salt.map(|renderers| (at(1), format!("the renderer '{renderers}'"))));
        let states = if tree == STATE_TREE && file != "top.sls" && renderers.is_none() {
            scan::state_functions(source)
        } else {
            Vec::new()
        };
        let custom = subject.engine.custom_python();
        let exists = |name: &str| {
            find_state(name).is_some()
                || orchestration::is_salt_state(name)
                || custom.may_provide_state(name)
        };
        let states = states.iter().filter(|used| !exists(used.name));
        not_built_in.extend(
            states.map(|used| (at(used.line), format!("the state function '{}'", used.name))),
        );
    }

    // Whatever the rendering pass has not reported is in a branch that no minion reached.
    for (location, description) in not_built_in {
        if !findings.has(tree, &location) {
            findings.add(Bridge, tree, &location, description);
        }
    }
}

/// Returns whether every renderer in an SLS shebang such as `jinja|yaml` is built in. A shebang
/// that starts with `/` names an interpreter instead of renderers, and is accepted.
fn are_renderers_built_in(shebang: &str) -> bool {
    shebang.starts_with('/')
        || saltern_sls::renderer_names(shebang)
            .flat_map(|name| name.split('_'))
            .all(|renderer| ["jinja", "yaml", "json", "gpg"].contains(&renderer))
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
