//! The assessment pass that renders and compiles the state tree as each minion would, and validates
//! every state.

use super::findings::{Findings, PILLAR_TREE, STATE_TREE};
use super::{AssessmentInput, FileTemplate, orchestration, template};
use crate::definitions::obstacles;
use saltern_sls::compile::{High, State};
use saltern_sls::data::{Value, map_of, pairs, python_str};
use saltern_sls::top::{self, SlsSelection};
use saltern_sls::{BASE, Document, Error, Minion, Renderer, SourceLocation, Tree};
use saltern_wire::id::MASTER_ID;
use saltern_wire::master_options::top_file_path;
use saltern_wire::migration::FindingKind::{self, Differs, Refused, Unknown};
use saltern_wire::{Map, salt_states};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

/// A minion with its rendered pillar, and the SLS that were rendered for it.
pub(super) struct RenderedMinion {
    pub minion: Minion,
    /// The environment and the name of each SLS.
    pub sls: BTreeSet<(String, String)>,
    /// The grains that the minion has in Salt, as far as they are known.
    pub salt_grains: Map,
    /// Whether the top file assigns any SLS to the minion, even one without states.
    pub is_in_top_file: bool,
}

/// The way in which an SLS is used, which decides whether it may have `salt.*` states.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Usage {
    /// A minion's highstate includes the SLS.
    Highstate,
    /// No highstate includes the SLS, so it may be an orchestration.
    Unassigned,
}

/// Compiles the highstate of every minion, then renders each SLS that no highstate includes.
/// Problems are added to `findings`.
///
/// Returns each minion with its pillar and the SLS that were rendered for it. Fails if a tree
/// cannot be read.
pub(super) fn render_trees(
    input: &AssessmentInput<'_>,
    findings: &mut Findings,
) -> io::Result<Vec<RenderedMinion>> {
    let mut minions = Vec::new();
    for (minion, salt_grains) in input.minions.iter().zip(input.salt_grains) {
        minions.push(assess_highstate(input, minion, salt_grains, findings)?);
    }

    // Report it if there is a top file, but it assigns no SLS to any of the minions.
    findings.enter(BASE);
    let state_top =
        input.minions.first().and_then(|first| first.options.get_attr("state_top").ok());
    let top_file = top_file_path(state_top.as_ref().and_then(Value::as_str));
    if !minions.iter().any(|rendered| rendered.is_in_top_file)
        && input.files.read(BASE, top_file)?.is_some()
    {
        let message = "no highstate was checked, because the top file matches none of the \
                       assessed minions; pass the grains of real minions with --grains";
        findings.add(Unknown, STATE_TREE, &SourceLocation::new(top_file.into(), 1), message);
    }

    let mut remaining_sls = sls_names(input, &input.files)?;
    let top_sls = top_file.trim_end_matches(".sls").replace('/', ".");
    remaining_sls.retain(|(_, sls)| *sls != top_sls);
    remaining_sls.retain(|sls| !minions.iter().any(|rendered| rendered.sls.contains(sls)));

    // Render the remaining SLS one by one, for the first minion.
    let Some(first) = minions.first_mut() else { return Ok(minions) };
    for (environment, sls) in remaining_sls {
        findings.enter(&environment);
        if is_orchestration(input, &environment, &sls)? {
            let renderer = renderer_of_masters(input, &first.minion);
            assess_unassigned_sls(input, &renderer, &environment, &sls, findings)?;
            continue;
        }

        let renderer = Renderer::new(input.files.clone(), input.host.clone(), &first.minion);
        if is_test_data(input, &renderer, &environment, &sls) {
            continue;
        }

        assess_unassigned_sls(input, &renderer, &environment, &sls, findings)?;
        first.sls.insert((environment, sls));
    }

    Ok(minions)
}

/// Returns whether the text of `sls` has a `salt.*` state. Fails if the file cannot be read.
fn is_orchestration(input: &AssessmentInput<'_>, environment: &str, sls: &str) -> io::Result<bool> {
    let stem = sls.replace('.', "/");
    for path in [format!("{stem}.sls"), format!("{stem}/init.sls")] {
        if let Some(source) = template::read(&*input.files, environment, &path)? {
            return Ok(orchestration::has_salt_states(&source));
        }
    }
    Ok(false)
}

/// Returns a renderer with the id, the pillar and the functions that an orchestration has on a
/// master. `stand_in` takes the place of the `orchestration_minion`, whose grains it sees.
fn renderer_of_masters(input: &AssessmentInput<'_>, stand_in: &Minion) -> Renderer {
    let with_id = |map: &Value| {
        map_of(pairs(map).into_iter().chain([(Value::from("id"), Value::from(MASTER_ID))]))
    };
    let mut masters = Minion {
        grains: with_id(&stand_in.grains),
        pillar: map_of::<&str>([]),
        options: with_id(&stand_in.options),
    };

    // Without a pillar, the templates that need one are reported.
    if let Ok(pillar) = input.render_pillar(&masters) {
        masters.pillar = pillar;
    }
    Renderer::new(input.files.clone(), input.pillar_host.clone(), &masters)
}

/// Returns whether `sls` is a pillar file or a top file that a formula keeps among its states for
/// its own tests. A file with such a name counts as states if it declares a built-in one.
fn is_test_data(
    input: &AssessmentInput<'_>,
    renderer: &Renderer,
    environment: &str,
    sls: &str,
) -> bool {
    if !sls.contains(".pillar.") && !sls.starts_with("pillar.") && !sls.ends_with(".top") {
        return false;
    }

    let Ok(Some(document)) = renderer.render_sls(environment, sls, &Value::UNDEFINED) else {
        return true;
    };
    let Ok(high) = High::from_document(renderer, environment, None, &without_includes(document))
    else {
        return true;
    };
    !high.states().any(|state| (input.has_state)(&state.full_function()))
}

/// Validates the states that `sls` declares or extends. No highstate includes it.
fn assess_unassigned_sls(
    input: &AssessmentInput<'_>,
    renderer: &Renderer,
    environment: &str,
    sls: &str,
    findings: &mut Findings,
) -> io::Result<()> {
    let selection = SlsSelection {
        environment: environment.into(),
        sls: sls.into(),
        ..SlsSelection::default()
    };
    let high = match High::gather(renderer, &[selection]) {
        Ok(high) => high,
        Err(errors) => {
            for error in &errors {
                findings.add_error(Unknown, STATE_TREE, error);
            }
            let usage = Usage::Unassigned;
            return validate_single_sls(input, renderer, environment, sls, usage, findings);
        }
    };

    // On its own, an SLS may lack the requisites that it has in real use. Its states are therefore
    // only gathered, and not ordered.
    let own = high.states().filter(|state| state.sls == sls && !state.function.is_empty());
    assess_states(input, renderer, &Vec::from_iter(own), Usage::Unassigned, findings)?;

    // Only compiling applies `extend`.
    let extended = extended_ids(renderer, environment, sls)?;
    if !extended.is_empty()
        && let Ok(low) = high.compile()
    {
        let states = low.states().filter(|state| extended.contains(&state.id)).cloned();
        assess_states(input, renderer, &Vec::from_iter(states), Usage::Unassigned, findings)?;
    }
    Ok(())
}

/// Validates the `states` of one SLS, without the pillar that a real run may have.
fn assess_states(
    input: &AssessmentInput<'_>,
    renderer: &Renderer,
    states: &[State],
    usage: Usage,
    findings: &mut Findings,
) -> io::Result<()> {
    let is_salt_state = |state: &State| state.module == salt_states::MODULE;
    let is_orchestration = usage == Usage::Unassigned && states.iter().any(is_salt_state);
    for state in states {
        if is_orchestration {
            orchestration::report_delegation(state, findings);
        }

        if is_orchestration && is_salt_state(state) {
            orchestration::assess_salt_state(state, findings);
        } else {
            assess_state(input, renderer, state, Unknown, findings)?;
        }
    }
    Ok(())
}

/// Returns the IDs of the states that `sls` extends. Fails if the file cannot be read.
fn extended_ids(renderer: &Renderer, environment: &str, sls: &str) -> io::Result<Vec<String>> {
    let file = renderer.tree().read_sls(environment, sls)?;
    let Some((path, source)) = file.filter(|(_, source)| source.contains("extend")) else {
        return Ok(Vec::new());
    };

    let document = renderer.render_document(environment, sls, &path, &source, &Value::UNDEFINED);
    let extend = document.ok().and_then(|document| document.data.get_attr("extend").ok());
    Ok(extend.iter().flat_map(pairs).map(|(id, _)| python_str(&id)).collect())
}

/// Returns `document` without its `include` list.
pub(super) fn without_includes(mut document: Document) -> Document {
    document.data =
        map_of(pairs(&document.data).into_iter().filter(|(id, _)| id.as_str() != Some("include")));
    document
}

/// Validates the states of one SLS, regardless of errors in the SLS that it includes.
///
/// The caller has already reported this SLS's rendering errors. If only stock Salt can render it,
/// it is recorded as not yet validated.
fn validate_single_sls(
    input: &AssessmentInput<'_>,
    renderer: &Renderer,
    environment: &str,
    sls: &str,
    usage: Usage,
    findings: &mut Findings,
) -> io::Result<()> {
    match renderer.render_sls(environment, sls, &Value::UNDEFINED) {
        Ok(Some(document)) => {
            validate_document(input, renderer, environment, document, None, usage, findings)?
        }
        Err(error) if error.needs_bridge() => findings.unvalidated_files.extend(
            input.files.read_sls(environment, sls)?.map(|(path, _)| (environment.into(), path)),
        ),
        Ok(None) | Err(_) => {}
    }
    Ok(())
}

/// Validates the states of a rendered SLS document, ignoring its `include` list.
///
/// If `location` is given, all findings are reported there. This is for documents without line
/// numbers, such as those that stock Salt rendered.
pub(super) fn validate_document(
    input: &AssessmentInput<'_>,
    renderer: &Renderer,
    environment: &str,
    document: Document,
    location: Option<&SourceLocation>,
    usage: Usage,
    findings: &mut Findings,
) -> io::Result<()> {
    let reported_location = |original: &SourceLocation| location.unwrap_or(original).clone();
    match High::from_document(renderer, environment, None, &without_includes(document)) {
        Ok(high) => {
            let mut states =
                Vec::from_iter(high.states().filter(|state| !state.function.is_empty()));
            for state in &mut states {
                state.location = reported_location(&state.location);
            }
            assess_states(input, renderer, &states, usage, findings)?;
        }
        Err(errors) => {
            for error in errors {
                findings.add_error(
                    Unknown,
                    STATE_TREE,
                    &Error { location: reported_location(&error.location), ..error },
                );
            }
        }
    }

    Ok(())
}

/// Returns the environment and the dotted name of every assessed SLS in `tree`. Leaves out the top
/// files, and files that no name can refer to because their path contains a dot.
pub(super) fn sls_names(
    input: &AssessmentInput<'_>,
    tree: &Arc<dyn Tree>,
) -> io::Result<BTreeSet<(String, String)>> {
    let mut names = BTreeSet::new();
    for environment in input.environments(tree) {
        let paths = tree.list(&environment)?;
        let stems = paths
            .iter()
            .filter_map(|path| path.strip_suffix("/init.sls").or(path.strip_suffix(".sls")))
            .filter(|stem| *stem != "top" && !stem.contains('.'));
        names.extend(stems.map(|stem| (environment.clone(), stem.replace('/', "."))));
    }
    Ok(names)
}

/// Returns the environment of the SLS that declares `state`.
fn environment_of(state: &State) -> &str {
    state.chunk.get("__env__").and_then(Value::as_str).unwrap_or(BASE)
}

/// Renders the pillar of `minion`, compiles its highstate and validates each state. Problems are
/// added to `findings`.
///
/// Returns the minion with its pillar and the SLS that its highstate reached.
fn assess_highstate(
    input: &AssessmentInput<'_>,
    minion: &Minion,
    salt_grains: &Map,
    findings: &mut Findings,
) -> io::Result<RenderedMinion> {
    findings.enter(BASE);
    let mut rendered = RenderedMinion {
        minion: minion.clone(),
        sls: BTreeSet::new(),
        salt_grains: salt_grains.clone(),
        is_in_top_file: false,
    };

    // An error normally means that a real run would be refused. But if custom Python grains or the
    // pillar are missing here, a real run may work, so the error counts as unknown.
    let mut severity: FindingKind =
        if input.custom_python.grains().is_some() { Unknown } else { Refused };
    match input.render_pillar(minion) {
        Ok(pillar) => rendered.minion.pillar = pillar,
        Err(error) => {
            findings.add_error(severity, PILLAR_TREE, &error);
            severity = Unknown;
        }
    }

    // The merged pillar does not say which file has set a key.
    let definitions = saltern_sls::pillar::controls(&rendered.minion.pillar).definitions;
    for error in obstacles::of_pillar(definitions, &SourceLocation::new("top.sls".into(), 1)) {
        findings.add_error(Refused, PILLAR_TREE, &error);
    }

    // Select the minion's SLS from the top file, then compile and validate them.
    let renderer = Renderer::new(input.files.clone(), input.host.clone(), &rendered.minion);
    let selected_sls = select_from_top(input, &renderer, findings).unwrap_or_else(|error| {
        findings.add_error(severity, STATE_TREE, &error);
        Vec::new()
    });
    rendered.is_in_top_file = !selected_sls.is_empty();

    match High::gather(&renderer, &selected_sls).and_then(High::compile) {
        Ok(low) => {
            for state in low.states() {
                let environment = input.assessed_as(environment_of(state));
                findings.enter(&environment);
                assess_state(input, &renderer, state, severity, findings)?;
                rendered.sls.insert((environment, state.sls.clone()));
            }
        }
        Err(errors) => {
            for error in &errors {
                findings.add_error(severity, STATE_TREE, error);
            }

            // The highstate does not compile, so validate each of its SLS separately.
            for (environment, sls) in High::reachable_sls(&renderer, &selected_sls).0 {
                let environment = input.assessed_as(&environment);
                findings.enter(&environment);
                let usage = Usage::Highstate;
                validate_single_sls(input, &renderer, &environment, &sls, usage, findings)?;
                rendered.sls.insert((environment, sls));
            }
        }
    }

    Ok(rendered)
}

/// Returns the SLS that the top file assigns to the renderer's minion in the assessed environment.
/// SLS in other environments are reported as unknown.
fn select_from_top(
    input: &AssessmentInput<'_>,
    renderer: &Renderer,
    findings: &mut Findings,
) -> Result<Vec<SlsSelection>, Error> {
    let all = top::select(renderer, &top::path(renderer), input.environment)?;
    if input.installation.is_some() {
        return Ok(all);
    }

    let (here, elsewhere): (Vec<_>, Vec<_>) =
        all.into_iter().partition(|entry| entry.environment == input.environment.unwrap_or(BASE));
    for SlsSelection { environment, location, .. } in elsewhere {
        let message = format!(
            "the environment '{environment}' was not checked; pass --salt-config to assess all \
             environments, or --saltenv with this one's directories"
        );
        findings.add(Unknown, STATE_TREE, &location, message);
    }
    Ok(here)
}

/// Validates one state and records the results in `findings`. If the state is valid and built in,
/// its file templates are rendered too. A state whose only problem is that it needs stock Salt (the
/// bridge) is recorded in `bridged_states`.
///
/// `severity` is the kind of finding for a missing file or pillar key, which may depend on a pillar
/// that the assessment does not have.
fn assess_state(
    input: &AssessmentInput<'_>,
    renderer: &Renderer,
    state: &State,
    severity: FindingKind,
    findings: &mut Findings,
) -> io::Result<()> {
    let errors = (input.validate_state)(state, renderer.minion());
    let function = state.full_function();
    for error in &errors {
        findings.add_error(Refused, STATE_TREE, error);
    }
    if state.flag("aggregate") == Some(true) {
        let message = "aggregate combines only consecutive pkg.installed states";
        findings.add(Differs, STATE_TREE, &state.location, message);
    }

    let templates = FileTemplate::for_state(&*input.files, state)?;
    let generates_content = errors.is_empty() && templates.is_empty();
    for error in (input.find_missing_inputs)(state, renderer.minion(), generates_content)? {
        findings.add_error(severity, STATE_TREE, &error);
    }

    if errors.is_empty() {
        let place = (findings.path(STATE_TREE, &state.location), state.location.line);
        findings.built_in_states.entry(function).or_default().insert(place);
        for template in templates {
            // An error counts as unknown, because the template may depend on earlier states.
            if let Err(error) = template.render(renderer) {
                findings.add_error(Unknown, STATE_TREE, &error);
            }
        }
    } else if errors.iter().all(Error::needs_bridge) {
        findings.bridged_states.entry(function).or_insert_with(|| state.location.clone());
    }

    Ok(())
}
