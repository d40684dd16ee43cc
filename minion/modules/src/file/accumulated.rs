//! `file.accumulated`: text that states collect for a file. It lives in the run's memory, so a look
//! may add to it.

use crate::{Args, Found, FunctionError, Host, Looked, python};
use saltern_wire::{Map, Value};
use std::cell::RefCell;

#[derive(Default)]
struct Accumulators(RefCell<Vec<Accumulator>>);

#[derive(Clone, Default)]
struct Accumulator {
    file: String,
    name: String,
    /// IDs of the states that it is meant for.
    dependents: Vec<Value>,
    items: Vec<Value>,
}

pub(super) fn look(host: &Host, args: &Args) -> Looked {
    let name = args.required_text("name")?;
    let file = args.required_text("filename")?;
    let Some(dependents) =
        args.plumbing("__dependents__").and_then(Value::as_array).filter(|ids| !ids.is_empty())
    else {
        return Err(FunctionError::Failed(format!(
            "Orphaned accumulator {name}: give it a require_in for the state of {file}"
        )));
    };

    let kept = host.kept::<Accumulators>();
    let mut all = kept.0.borrow_mut();
    let at = all.iter().position(|it| it.file == file && it.name == name).unwrap_or_else(|| {
        all.push(Accumulator { file: file.clone(), name: name.clone(), ..Accumulator::default() });
        all.len() - 1
    });
    all[at].dependents.extend_from_slice(dependents);

    let mut comment = String::new();
    for item in args.list("text") {
        if !all[at].items.contains(item) {
            all[at].items.push(item.clone());
            comment = format!("Accumulator {name} for file {file} was charged by text");
        }
    }

    Found::as_wanted(comment)
}

fn of(host: &Host, file: &str) -> Vec<Accumulator> {
    host.kept::<Accumulators>().0.borrow().iter().filter(|it| it.file == file).cloned().collect()
}

/// The variable `accumulator` for the template of a file, if anything was collected for it.
pub(super) fn variable(host: &Host, file: &str) -> Option<(String, Value)> {
    let all: Map = of(host, file).into_iter().map(|it| (it.name, it.items.into())).collect();
    (!all.is_empty()).then(|| ("accumulator".into(), all.into()))
}

/// The lines that were collected for the state `id`, or else all for its file.
pub(super) fn lines(host: &Host, file: &str, id: Option<&Value>) -> Vec<String> {
    let (own, others): (Vec<_>, _) =
        of(host, file).into_iter().partition(|it| id.is_some_and(|id| it.dependents.contains(id)));
    if own.is_empty() { others } else { own }
        .iter()
        .flat_map(|it| &it.items)
        .map(python::text)
        .collect()
}
