//! Reads every file as text, for the Python of the tree and for branches that no rendering took.

use super::findings::{FILES, Findings, PILLAR};
use super::scan::{self, Tag};
use super::{Subject, template};
use saltern_bridge::{OwnPython, needs_daemons};
use saltern_sls::{BASE, Place, Renderer, pillar};
use saltern_wire::migration::FindingKind::{Bridge, Differs, Exposed, Refused, Unreached};
use std::io;

/// Directories of Python for Salt's daemons, which Saltern does not load.
const UNLOADED: [&str; 10] = [
    "_auth",
    "_beacons",
    "_engines",
    "_executors",
    "_matchers",
    "_output",
    "_proxy",
    "_returners",
    "_runners",
    "_wheel",
];

pub(super) fn all(subject: &Subject<'_>, findings: &mut Findings) -> io::Result<()> {
    for minion in subject.minions {
        // A top file that does not render has been reported.
        let exposed = pillar::exposed(&Renderer::new(
            subject.pillar.clone(),
            subject.pillar_host.clone(),
            minion,
        ));

        for exposure in exposed.unwrap_or_default() {
            findings.add(
                Exposed,
                PILLAR,
                &exposure.place,
                format!("'{}' decides who gets {}", exposure.target, exposure.sls),
            );
        }
    }

    for (name, tree) in [(FILES, &subject.files), (PILLAR, &subject.pillar)] {
        for file in tree
            .list(BASE)?
            .into_iter()
            .filter(|path| !path.ends_with('/') && !path.starts_with('.'))
        {
            if file.starts_with('_') && file.ends_with(".py") {
                python(name, &Place { file, line: 1 }, findings);
            } else if !file.ends_with(".md") && !file.ends_with(".rst") {
                let source = template::read(&**tree, BASE, &file)?.unwrap_or_default();
                text(subject, name, &file, &source, findings);
            }
        }
    }

    for (function, place) in
        subject.own.functions.iter().filter(|(function, _)| subject.host.has(function))
    {
        findings.add(
            Differs,
            FILES,
            place,
            format!("built-in states and functions go on using the built-in {function}"),
        );
    }

    Ok(())
}

fn python(tree: &str, place: &Place, findings: &mut Findings) {
    match place.file.split('/').next().unwrap_or_default() {
        "_grains" => findings.add(Bridge, tree, place, "grains in Python"),
        "_pillar" | "_tops" => findings.add(
            Bridge,
            tree,
            place,
            "a module for masters: copy it into their extension_modules",
        ),
        dir if OwnPython::DIRS.contains(&dir) => {
            findings.add(Bridge, tree, place, "a module in Python")
        }
        dir if UNLOADED.contains(&dir) => {
            findings.add(Refused, tree, place, format!("{dir} are not loaded"))
        }
        _ => {}
    }
}

fn text(subject: &Subject<'_>, tree: &str, file: &str, source: &str, findings: &mut Findings) {
    let at = |line| Place { file: file.into(), line };
    let mut foreign = Vec::new();
    let host = if tree == PILLAR { &subject.pillar_host } else { &subject.host };
    for tag in scan::tags(source) {
        for used in
            tag.uses().filter(|used| tree == PILLAR && pillar::HOST_FUNCTIONS.contains(&used.name))
        {
            let how = format!("masters run {} only with `pillar_host_access: true`", used.name);
            findings.add(Differs, tree, &at(used.line), how);
        }

        for used in tag.uses().filter(|used| !host.has(used.name)) {
            let place = at(used.line);
            let what = used.what();
            if needs_daemons(used.name) {
                let kind = if findings.withdraw(tree, &place, &what) { Refused } else { Unreached };
                findings.add(kind, tree, &place, format!("{what} needs Salt's own daemons"));
            }
            foreign.push((place, what));
        }

        if tree == PILLAR && decides_by_grain(&tag) && !findings.has(Exposed, tree, &at(tag.line)) {
            findings.add(Exposed, tree, &at(tag.line), "a grain decides what is rendered here");
        }
    }

    if file.ends_with(".sls") {
        let pipe = source
            .lines()
            .next()
            .and_then(|line| line.strip_prefix("#!"))
            .filter(|pipe| !is_built_in(pipe));
        foreign.extend(pipe.map(|pipe| (at(1), format!("the renderer '{pipe}'"))));
        let states = if tree == FILES && file != "top.sls" && pipe.is_none() {
            scan::state_functions(source)
        } else {
            Vec::new()
        };
        let states = states.iter().filter(|used| !(subject.has_state)(used.name));
        foreign.extend(
            states.map(|used| (at(used.line), format!("the state function '{}'", used.name))),
        );
    }

    for (place, what) in foreign {
        if !findings.names(tree, &place, &what) {
            findings.add(Unreached, tree, &place, what);
        }
    }
}

fn is_built_in(pipe: &str) -> bool {
    pipe.starts_with('/')
        || pipe
            .split(['|', '_'])
            .all(|step| ["jinja", "yaml", "json", "gpg"].contains(&step.trim()))
}

/// Whether a tag does more with a grain than print it. Masters set `id` and `labels` themselves.
fn decides_by_grain(tag: &Tag<'_>) -> bool {
    let words: Vec<&str> = tag
        .text
        .split(|c: char| !c.is_alphanumeric() && c != '_')
        .filter(|word| !matches!(*word, "" | "get"))
        .collect();
    let invented =
        |at: usize| words[at] == "grains" && !matches!(words.get(at + 1), Some(&("id" | "labels")));
    !tag.word().starts_with("grains") && (0..words.len()).any(invented)
}
