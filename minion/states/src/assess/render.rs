//! Renders and compiles the tree as its minions would, and judges each state.

use super::findings::{FILES, Findings, PILLAR};
use super::{FileTemplate, Subject};
use saltern_sls::compile::{High, State};
use saltern_sls::data::{Value, map_of, pairs};
use saltern_sls::top::{self, TOP, Wanted};
use saltern_sls::{BASE, Document, Error, Minion, Place, Renderer, Tree, pillar};
use saltern_wire::migration::FindingKind::{self, Differs, Refused, Unknown};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

/// Arguments that work in another way than under Salt.
const DIFFERENT: [(&str, &str); 2] = [
    ("parallel", "parallel: states run one after the other"),
    ("aggregate", "aggregate: only neighbouring pkg.installed are joined"),
];

/// A minion with its pillar, and the SLS that were rendered for it.
pub(super) struct Rendered {
    pub minion: Minion,
    pub sls: BTreeSet<String>,
}

pub(super) fn all(subject: &Subject<'_>, findings: &mut Findings) -> io::Result<Vec<Rendered>> {
    let mut all = Vec::new();
    for minion in subject.minions {
        all.push(highstate(subject, minion, findings)?);
    }

    if all.iter().all(|rendered| rendered.sls.is_empty())
        && subject.files.read(BASE, TOP)?.is_some()
    {
        let message = "no highstate was compiled: name minions that get states with --grains";
        findings.add(Unknown, FILES, &Place { file: TOP.into(), line: 1 }, message);
    }

    let mut others = sls_names(&subject.files)?;

    // Formulas keep the pillars and top files of their own tests among their states.
    others.retain(|sls| {
        !sls.contains(".pillar.") && !sls.starts_with("pillar.") && !sls.ends_with(".top")
    });
    others.retain(|sls| !all.iter().any(|rendered| rendered.sls.contains(sls)));

    let Some(first) = all.first_mut() else { return Ok(all) };
    for sls in others {
        let renderer = Renderer::new(subject.files.clone(), subject.host.clone(), &first.minion);
        // Alone it may lack the pillar and the requisites that it gets where it is used, so it is
        // not put into order.
        match High::gather(
            &renderer,
            &[Wanted { environment: BASE.into(), sls: sls.clone(), ..Wanted::default() }],
        ) {
            Ok(high) => {
                let mut own =
                    high.states().filter(|state| state.sls == sls && !state.function.is_empty());
                own.try_for_each(|state| judge(subject, &renderer, &state, findings))?;
            }
            Err(errors) => {
                errors.iter().for_each(|error| findings.error(Unknown, FILES, error));
                alone(subject, &renderer, &sls, findings)?;
            }
        }

        first.sls.insert(sls);
    }

    Ok(all)
}

/// Judges the states of one SLS, whatever is wrong with those that it includes. Its own errors have
/// been reported.
fn alone(
    subject: &Subject<'_>,
    renderer: &Renderer,
    sls: &str,
    findings: &mut Findings,
) -> io::Result<()> {
    match renderer.sls(BASE, sls, &Value::UNDEFINED) {
        Ok(Some(document)) => without_includes(subject, renderer, document, None, findings)?,
        Err(error) if error.needs_bridge() => {
            findings.unseen.extend(subject.files.sls(BASE, sls)?.map(|(path, _)| path))
        }
        Ok(None) | Err(_) => {}
    }
    Ok(())
}

/// Judges the states of a document. `place` is for one that knows no lines.
pub(super) fn without_includes(
    subject: &Subject<'_>,
    renderer: &Renderer,
    mut document: Document,
    place: Option<&Place>,
    findings: &mut Findings,
) -> io::Result<()> {
    let placed = |own: &Place| place.unwrap_or(own).clone();
    document.data =
        map_of(pairs(&document.data).into_iter().filter(|(id, _)| id.as_str() != Some("include")));

    match High::of(renderer, BASE, &document) {
        Ok(high) => {
            for mut state in high.states().filter(|state| !state.function.is_empty()) {
                state.place = placed(&state.place);
                judge(subject, renderer, &state, findings)?;
            }
        }
        Err(errors) => {
            for error in errors {
                findings.error(Unknown, FILES, &Error { place: placed(&error.place), ..error });
            }
        }
    }

    Ok(())
}

/// The SLS of a tree that a name leads to, without the top file.
pub(super) fn sls_names(tree: &Arc<dyn Tree>) -> io::Result<BTreeSet<String>> {
    let paths = tree.list(BASE)?;
    let stems = paths
        .iter()
        .filter_map(|path| path.strip_suffix("/init.sls").or(path.strip_suffix(".sls")));
    Ok(stems
        .filter(|stem| *stem != "top" && !stem.contains('.'))
        .map(|stem| stem.replace('/', "."))
        .collect())
}

fn highstate(
    subject: &Subject<'_>,
    minion: &Minion,
    findings: &mut Findings,
) -> io::Result<Rendered> {
    let mut rendered = Rendered { minion: minion.clone(), sls: BTreeSet::new() };

    // What fails without the tree's own grains, or without its pillar, may work with them.
    let mut gravity: FindingKind = if subject.own.grains().is_some() { Unknown } else { Refused };
    match pillar::render(
        &Renderer::new(subject.pillar.clone(), subject.pillar_host.clone(), minion),
        None,
    ) {
        Ok(pillar) => rendered.minion.pillar = pillar,
        Err(error) => findings.error(std::mem::replace(&mut gravity, Unknown), PILLAR, &error),
    }

    let renderer = Renderer::new(subject.files.clone(), subject.host.clone(), &rendered.minion);
    let wanted = wanted(subject, &renderer, findings).unwrap_or_else(|error| {
        findings.error(gravity, FILES, &error);
        Vec::new()
    });

    match High::gather(&renderer, &wanted).and_then(High::compile) {
        Ok(low) => {
            low.states().try_for_each(|state| judge(subject, &renderer, state, findings))?;
            rendered.sls.extend(low.states().map(|state| state.sls.clone()));
        }
        Err(errors) => {
            errors.iter().for_each(|error| findings.error(gravity, FILES, error));
            for (_, sls) in High::reached(&renderer, &wanted).0 {
                alone(subject, &renderer, &sls, findings)?;
                rendered.sls.insert(sls);
            }
        }
    }

    Ok(rendered)
}

/// What the top file gives to a minion in the one environment that is here.
fn wanted(
    subject: &Subject<'_>,
    renderer: &Renderer,
    findings: &mut Findings,
) -> Result<Vec<Wanted>, Error> {
    let all = top::select(renderer, TOP, subject.environment)?;
    let (here, elsewhere): (Vec<_>, Vec<_>) =
        all.into_iter().partition(|one| one.environment == subject.environment.unwrap_or(BASE));
    for Wanted { environment, place, .. } in elsewhere {
        let message = format!(
            "the environment '{environment}': assess the directories of each one with --saltenv"
        );
        findings.add(Unknown, FILES, &place, message);
    }
    Ok(here)
}

fn judge(
    subject: &Subject<'_>,
    renderer: &Renderer,
    state: &State,
    findings: &mut Findings,
) -> io::Result<()> {
    let errors = (subject.judge)(state);
    let function = state.full_function();
    errors.iter().for_each(|error| findings.error(Refused, FILES, error));
    for (_, how) in DIFFERENT.iter().filter(|(argument, _)| state.flag(argument) == Some(true)) {
        findings.add(Differs, FILES, &state.place, *how);
    }

    if errors.is_empty() {
        findings
            .native
            .entry(function)
            .or_default()
            .insert((state.place.file.clone(), state.place.line));
        for template in FileTemplate::of(&*subject.files, state)? {
            // It may depend on what earlier states do.
            template.render(renderer).err().inspect(|error| findings.error(Unknown, FILES, error));
        }
    } else if errors.iter().all(Error::needs_bridge) {
        findings.foreign.entry(function).or_insert_with(|| state.place.clone());
    }

    Ok(())
}
