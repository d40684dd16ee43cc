//! Checks the reference pages of execution functions and states against the code.
//!
//! The prose of these pages is written by hand. The signature that begins a function's section, the
//! properties that end it, and the index pages are generated. The other tests check that the prose
//! describes exactly the parameters of the signature, and that the examples are valid calls.

use crate::page::{assert_up_to_date, docs_dir};
use clap::CommandFactory;
use saltern_cli::cli::Cli;
use saltern_modules::{Args, all_states, find_state};
use saltern_reference::{Kind, split_page};
use saltern_sls::data::{load, to_json};
use saltern_wire::catalog::{self, Accepts, Entry, Flag, Parameter, ParameterKind, Support};
use saltern_wire::cloud::driver;
use saltern_wire::function::Invocation;
use saltern_wire::stock::MinionKind;
use saltern_wire::{Map, Value};
use std::collections::BTreeMap;
use std::fmt::Write;

/// The width in columns at which a signature is wrapped. It fits the site's code blocks.
const SIGNATURE_COLUMNS: usize = 80;

/// The width in columns at which the text of a list item is wrapped.
const ITEM_COLUMNS: usize = 98;

/// The label of the generated part that ends a section.
const PROPERTIES: &str = "**Properties**";

/// A built-in function of either kind, as the code defines it.
struct Function {
    name: &'static str,
    parameters: &'static [Parameter],
    /// The sentences that are listed under [`PROPERTIES`].
    properties: Vec<String>,
}

/// Returns all built-in functions of `kind`, by module and sorted by name.
fn functions_by_module(kind: Kind) -> BTreeMap<&'static str, Vec<Function>> {
    let mut functions: Vec<Function> = match kind {
        Kind::Execution => catalog::all()
            .map(|entry| Function {
                name: entry.name,
                parameters: entry.parameters,
                properties: properties(entry),
            })
            .collect(),
        Kind::State => all_states()
            .map(|state| Function {
                name: state.name,
                parameters: state.parameters,
                properties: unsupported(state.parameters),
            })
            .collect(),
    };
    functions.sort_by_key(|function| function.name);

    let mut modules: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for function in functions {
        let (module, _) = function.name.split_once('.').expect("a name with a module");
        modules.entry(module).or_default().push(function);
    }
    modules
}

/// Describes those flags and declarations of an execution function that matter to an operator.
fn properties(entry: &Entry) -> Vec<String> {
    let mut sentences = Vec::new();
    if entry.has(Flag::StrictlyReadOnly) {
        sentences.push("It does not change the host.".to_owned());
    }
    if entry.has(Flag::AllowedInShadow) {
        sentences.push("A minion in shadow mode runs it.".to_owned());
    }

    for flag in entry.flags {
        sentences.push(match flag {
            Flag::AllowedInShadowWithTest => {
                "A minion in shadow mode runs it only with `test=True`.".to_owned()
            }
            Flag::NoShellWhenIndirect => {
                "In a template, a state or the mine, `python_shell` defaults to `False`.".to_owned()
            }
            Flag::Constant
            | Flag::Pure
            | Flag::StrictlyReadOnly
            | Flag::ReadOnly
            | Flag::Idempotent
            | Flag::AllowedInShadow
            | Flag::ForLimitedCallers
            | Flag::ForLimitedCallersIfNative
            | Flag::NeedsRevisions
            | Flag::SyncsGrains
            | Flag::ReturnsStates => continue,
        });
    }
    sentences.extend(unsupported(entry.parameters));
    sentences.extend(declarations(entry));
    sentences
}

/// Describes the `parameters` that a function has only because Salt's function has them.
fn unsupported(parameters: &[Parameter]) -> Vec<String> {
    let describe = |support: Support, label: &str, consequence: &str| {
        let marked = parameters.iter().filter(|parameter| parameter.support == support);
        let names: Vec<String> = marked.map(|parameter| format!("`{}`", parameter.name)).collect();
        let sentence = format!("{label}: {}.{consequence}", names.join(", "));
        (!names.is_empty()).then(|| wrap_item(&sentence))
    };

    let consequence = " Another value than the default needs the bridge, or is refused.";
    let refused = describe(Support::Refused, "Not built in", consequence);
    let ignored = describe(Support::Ignored, "Accepted without effect", "");
    refused.into_iter().chain(ignored).collect()
}

/// Describes the calls of an execution function that its row declares for limited callers.
fn declarations(entry: &Entry) -> Vec<String> {
    const LIMITED: &str = "[limited caller](../permissions.md#limited-callers)";

    if !entry.is_open(MinionKind::Native) {
        return vec![format!("A {LIMITED} may not call it.")];
    }

    let native = |parameter: &Parameter| parameter.accepts(MinionKind::Native);
    let obeyed = || entry.parameters.iter().filter(|parameter| parameter.is_obeyed());
    let (undeclared, declared): (Vec<&Parameter>, Vec<&Parameter>) =
        obeyed().partition(|parameter| native(parameter) == Accepts::Nothing);
    let mut sentences = vec![if declared.is_empty() {
        format!("A {LIMITED} may call it.")
    } else {
        format!("A {LIMITED} may pass {}.", accepted_values(&declared, MinionKind::Native))
    }];
    if !undeclared.is_empty() {
        sentences.push(format!(
            "Such a caller may pass {}.",
            accepted_values(&undeclared, MinionKind::Native)
        ));
    }

    let differs =
        |parameter: &&Parameter| parameter.accepts(MinionKind::Stock) != native(parameter);
    let different: Vec<&Parameter> = obeyed().filter(differs).collect();
    if !entry.is_open(MinionKind::Stock) {
        sentences.push("On a stock minion, a limited caller may not call it.".to_owned());
    } else if !different.is_empty() {
        let values = accepted_values(&different, MinionKind::Stock);
        sentences.push(format!("On a stock minion, a limited caller may pass {values}."));
    }
    sentences.iter().map(|sentence| wrap_item(sentence)).collect()
}

/// Groups `parameters` by what they accept on a minion of `kind`, as in "a word for `a`, `b`".
fn accepted_values(parameters: &[&Parameter], kind: MinionKind) -> String {
    let mut groups: Vec<(Accepts, Vec<String>)> = Vec::new();
    for parameter in parameters {
        let accepts = parameter.accepts(kind);
        let name = format!("`{}`", parameter.name);
        match groups.iter_mut().find(|(other, _)| *other == accepts) {
            Some((_, names)) => names.push(name),
            None => groups.push((accepts, vec![name])),
        }
    }

    let groups =
        groups.iter().map(|(accepts, names)| format!("{accepts} for {}", names.join(", ")));
    groups.collect::<Vec<_>>().join("; ")
}

/// Wraps the text of a list item at [`ITEM_COLUMNS`], and indents its further lines.
fn wrap_item(text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut().filter(|line| line.len() + word.len() < ITEM_COLUMNS) {
            Some(line) => *line = format!("{line} {word}"),
            None => lines.push(word.to_owned()),
        }
    }
    lines.join("\n  ")
}

/// Returns the directory of the pages of `kind`, relative to `ops/docs`.
fn directory(kind: Kind) -> &'static str {
    match kind {
        Kind::Execution => "reference/functions",
        Kind::State => "reference/states",
    }
}

/// Formats a function's signature as in Python, wrapped between parameters.
fn signature(function: &Function) -> String {
    let mut text = format!("{}(", function.name);
    for (position, parameter) in function.parameters.iter().enumerate() {
        let parameter = parameter.to_string();
        if position > 0 {
            let line = text.lines().last().unwrap_or_default();
            let fits = line.len() + parameter.len() + ", ,".len() <= SIGNATURE_COLUMNS;
            text += if fits { ", " } else { ",\n    " };
        }
        text += &parameter;
    }
    text + ")"
}

/// Returns the hand-written part of a section, without the signature and the properties.
fn prose(section: &str) -> &str {
    let after_signature = section.strip_prefix("```python").and_then(|rest| rest.split_once("```"));
    let text = after_signature.map_or(section, |(_, rest)| rest);
    text.split(PROPERTIES).next().unwrap_or_default().trim()
}

/// Returns the part of a section below a bold label, such as `Arguments`, up to the next label.
fn labelled_part<'a>(section: &'a str, label: &str) -> Option<&'a str> {
    let (_, rest) = section.split_once(&format!("\n**{label}**\n"))?;
    let next_label = ["Returns", "Example", "Differences from Salt", "Properties"]
        .iter()
        .filter_map(|next| rest.find(&format!("\n**{next}**\n")))
        .min();
    Some(rest[..next_label.unwrap_or(rest.len())].trim())
}

/// Returns the contents of the code blocks in `text` that have this `language`.
fn code_blocks<'a>(text: &'a str, language: &str) -> Vec<&'a str> {
    let opening = format!("```{language}\n");
    text.split(&opening).skip(1).filter_map(|rest| rest.split("```").next()).collect()
}

/// Checks or rewrites the generated parts of all pages of `kind`, and their index.
fn assert_pages_are_up_to_date(kind: Kind, index_introduction: &str) {
    let mut index = format!("{index_introduction}\n| Module | Functions |\n|---|---|\n");

    for (module, functions) in functions_by_module(kind) {
        let path = format!("{}/{module}.md", directory(kind));
        let committed = std::fs::read_to_string(docs_dir().join(&path)).expect(&path);
        let (introduction, sections) = split_page(&committed);
        let mut sections: BTreeMap<_, _> =
            sections.map(|section| (section.name, section.text)).collect();

        let mut page = format!("{introduction}\n");
        let mut links = Vec::new();
        for function in &functions {
            let name = function.name;
            let section = sections.remove(name);
            let prose = prose(section.unwrap_or_else(|| panic!("{path} lacks `## {name}`")));
            let signature = signature(function);
            let _ = write!(page, "\n## {name}\n\n```python\n{signature}\n```\n\n{prose}\n");

            if !function.properties.is_empty() {
                let _ = write!(page, "\n{PROPERTIES}\n\n- {}\n", function.properties.join("\n- "));
            }

            let short_name = &name[module.len() + 1..];
            let anchor = crate::markdown::anchor(name);
            links.push(format!("[`{short_name}`]({module}.md{anchor})"));
        }

        assert!(sections.is_empty(), "{path} describes unknown functions: {:?}", sections.keys());
        assert_up_to_date(&path, &page);
        let _ = writeln!(index, "| [`{module}`]({module}.md) | {} |", links.join(", "));
    }

    assert_up_to_date(&format!("{}/index.md", directory(kind)), &index);
}

/// Returns the names that the items of an argument list begin with, such as `a` and `b` for
/// ``- `a`, `b`: Text``.
fn documented_arguments(list: &str) -> Vec<String> {
    let mut names = Vec::new();
    for item in format!("\n{list}").split("\n- ").skip(1) {
        let (head, _) = item.split_once("`:").unwrap_or_default();
        names.extend(head.split('`').skip(1).step_by(2).map(str::to_owned));
    }
    names
}

/// Returns what is missing from, or wrong in, the documentation of `function`.
fn check_section(kind: Kind, function: &Function, section: &str) -> Result<(), String> {
    let mut declared: Vec<String> = function
        .parameters
        .iter()
        .filter(|parameter| parameter.is_obeyed())
        .map(|parameter| match parameter.form {
            ParameterKind::Optional(_) => parameter.name.to_owned(),
            ParameterKind::Required | ParameterKind::Rest | ParameterKind::Keywords => {
                parameter.to_string()
            }
        })
        .collect();
    let mut documented = documented_arguments(labelled_part(section, "Arguments").unwrap_or(""));
    declared.sort();
    documented.sort();
    if declared != documented {
        return Err(format!("it has the parameters {declared:?}, but describes {documented:?}"));
    }

    if prose(section).starts_with("**") {
        return Err("it has no summary".into());
    }
    if labelled_part(section, "Returns").is_none_or(str::is_empty) {
        return Err("it does not say what it returns".into());
    }

    let example = labelled_part(section, "Example").unwrap_or_default();
    let called = match kind {
        Kind::Execution => check_commands(&code_blocks(example, "sh").concat())?,
        Kind::State => check_states(&code_blocks(example, "yaml"))?,
    };

    // Only the masters call these functions, so their examples show a command that leads to them.
    let is_for_masters = [driver::INSPECT, driver::CHANGE].contains(&function.name);
    if !is_for_masters && !called.iter().any(|name| name == function.name) {
        return Err("no example calls it".into());
    }
    Ok(())
}

/// Binds the arguments of each `saltern run` in `script`, and returns the functions that it calls.
fn check_commands(script: &str) -> Result<Vec<String>, String> {
    let mut called = Vec::new();
    for line in script.lines().filter(|line| line.starts_with("saltern run ")) {
        let in_line = |error: String| format!("{line}: {error}");

        let words = shlex::split(line).ok_or_else(|| in_line("a quote is not closed".into()))?;
        let matches = Cli::command().try_get_matches_from(words);
        let matches = matches.map_err(|error| in_line(error.to_string()))?;
        let run = matches.subcommand_matches("run").expect("the line begins with it");
        let function: &String = run.get_one("function").expect("it is required");
        let arguments: Vec<String> =
            run.get_many("arguments").unwrap_or_default().cloned().collect();

        let parameters = catalog::parameters_of(function)
            .ok_or_else(|| in_line("the function is not built in".into()))?;
        let call = Invocation::from_words(function, &arguments)
            .map_err(|error| in_line(error.to_string()))?;
        Args::bind(parameters, &call.arguments, &call.keywords)
            .map_err(|error| in_line(error.to_string()))?;
        called.push(call.function);
    }
    Ok(called)
}

/// Binds the arguments of each state in the SLS `documents`, and returns the functions they call.
fn check_states(documents: &[&str]) -> Result<Vec<String>, String> {
    let mut called = Vec::new();
    for document in documents {
        let data = to_json(&load(document, true).map_err(|error| error.to_string())?);
        for (id, declaration) in data.as_object().ok_or("the example is not a mapping")? {
            // A declaration without arguments may be only the function's name.
            let calls = match declaration.as_str() {
                Some(name) => Map::from_iter([(name.to_owned(), Value::Null)]),
                None => declaration.as_object().ok_or(format!("{id} declares no state"))?.clone(),
            };

            for (name, list) in calls {
                let function = find_state(&name).ok_or(format!("{id}: {name} is not built in"))?;

                // A declaration is a list of one-entry mappings. `name` defaults to the ID.
                let mut chunk = Map::from_iter([("name".to_owned(), id.as_str().into())]);
                for argument in list.as_array().into_iter().flatten() {
                    let entry = argument.as_object().ok_or(format!("{id}: {argument}"))?;
                    chunk.extend(entry.clone());
                }
                chunk.remove("names");

                let arguments = saltern_states::arguments_for(function, chunk);
                function.bind(&arguments).map_err(|error| format!("{id}: {error}"))?;
                called.push(name);
            }
        }
    }
    Ok(called)
}

#[test]
fn the_pages_of_execution_functions_are_up_to_date() {
    assert_pages_are_up_to_date(Kind::Execution, include_str!("functions_index.md.in"));
}

#[test]
fn the_pages_of_states_are_up_to_date() {
    assert_pages_are_up_to_date(Kind::State, include_str!("states_index.md.in"));
}

#[test]
fn the_masters_list_of_state_functions_is_up_to_date() {
    let mut names: Vec<&str> = all_states().map(|state| state.name).collect();
    names.sort_unstable();

    let path = "../../cluster/render/src/worker/preview/state_functions.txt";
    assert_up_to_date(path, &format!("{}\n", names.join("\n")));
}

/// Reads the text that the minion embeds, so that a page that `sys.doc` lacks fails, too.
#[test]
fn every_function_documents_its_arguments_and_result_and_has_a_valid_example() {
    let mut complaints = Vec::new();
    for kind in [Kind::Execution, Kind::State] {
        for function in functions_by_module(kind).values().flatten() {
            let section = kind.sections().find(|section| section.name == function.name);
            let result = match section {
                Some(section) => check_section(kind, function, section.text),
                None => Err("pubsub/reference/src/pages.rs embeds no page for it".into()),
            };
            if let Err(error) = result {
                complaints.push(format!("{}: {}: {error}", directory(kind), function.name));
            }
        }
    }

    assert!(complaints.is_empty(), "{}", complaints.join("\n"));
}

#[test]
fn an_incomplete_section_or_a_wrong_example_is_reported() {
    let section = "Reads.\n\n**Arguments**\n\n- `path`: A path.\n\n**Returns**\n\nText.\n\n\
                   **Example**\n\n```sh\nsaltern run web-1 file.read /etc/hosts\n```";
    let function = Function {
        name: "file.read",
        parameters: &const { [catalog::text("path")] },
        properties: Vec::new(),
    };
    let check = |section: &str| check_section(Kind::Execution, &function, section);
    assert_eq!(check(section), Ok(()));

    for (correct, wrong) in [
        ("Reads.", ""),
        ("`path`", "`file`"),
        ("Text.", ""),
        (" /etc/hosts", ""),
        ("/etc/hosts", "/etc/hosts colour=red"),
        ("file.read /etc/hosts", "test.ping"),
    ] {
        assert!(check(&section.replace(correct, wrong)).is_err(), "{correct} → {wrong}");
    }

    let state = "/etc/motd:\n  file.symlink:\n    - target: /run/motd\n";
    assert_eq!(check_states(&[state]), Ok(vec!["file.symlink".to_owned()]));
    assert!(check_states(&[&state.replace("target", "goal")]).is_err());
}
