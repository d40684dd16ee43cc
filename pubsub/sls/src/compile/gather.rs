//! Renders SLS files and their includes, and collects their state declarations into one [`High`].

use super::high::{Declaration, High, StateBody, is_misplaced_requisite};
use super::ignored;
use crate::data::{Value, ValueKind, get, items, list_of, map_of, pairs, python_str};
use crate::error::Error;
use crate::jinja::{Document, Renderer, missing_sls};
use crate::top::SlsSelection;
use crate::tree::resolve_include;
use crate::warnings::Warnings;
use std::collections::{BTreeSet, HashSet};

/// The `order` given to the first state that does not set its own. Later states count up from here.
const FIRST_ORDER: i64 = 10_000;

impl High {
    /// Renders the selected SLS files and everything that they include, and returns their
    /// declarations.
    ///
    /// Fails with all errors found if a file is missing or does not render, or if a declaration is
    /// malformed or repeats an ID.
    pub fn gather(renderer: &Renderer, selections: &[SlsSelection]) -> Result<Self, Vec<Error>> {
        let mut collector = HighCollector::new(renderer);
        for selection in selections {
            collector.include(selection, &[]);
        }
        collector.finish()
    }

    /// Returns the declarations of an already rendered `document` that is not a file of the tree,
    /// and of everything that it includes from `environment`.
    ///
    /// `sls` is the path of the file on the host from which the document comes, if there is one. As
    /// in Salt, only the states of a file run in the order of their declaration.
    ///
    /// Fails with all errors found if an include is missing or does not render, or if a declaration
    /// is malformed or repeats an ID.
    pub fn from_document(
        renderer: &Renderer,
        environment: &str,
        sls: Option<&str>,
        document: &Document,
    ) -> Result<Self, Vec<Error>> {
        let mut collector = HighCollector::new(renderer);
        collector.numbers_states &= sls.is_some();
        let sls = sls.unwrap_or_default().into();
        let result = collector.add_document(
            document,
            &Declaration { sls, environment: environment.into(), ..Declaration::default() },
        );
        collector.errors.extend(result.err());
        collector.finish()
    }

    /// Returns the environment and name of every SLS that `selections` names or that these include,
    /// even files without states. Also returns the errors from rendering and parsing them.
    pub fn reachable_sls(
        renderer: &Renderer,
        selections: &[SlsSelection],
    ) -> (BTreeSet<(String, String)>, Vec<Error>) {
        let mut collector = HighCollector::new(renderer);
        for selection in selections {
            collector.include(selection, &[]);
        }
        (collector.seen.into_iter().collect(), collector.errors)
    }
}

/// A collector of declarations and errors, which visits SLS files and follows their includes.
struct HighCollector<'a> {
    renderer: &'a Renderer,
    high: High,
    /// The SLS files visited so far, by environment and name.
    seen: HashSet<(String, String)>,
    /// The `order` for the next state that does not set its own.
    next_order: i64,
    /// Whether states without an `order` get one (`state_auto_order`).
    numbers_states: bool,
    errors: Vec<Error>,
}

impl<'a> HighCollector<'a> {
    fn new(renderer: &'a Renderer) -> Self {
        let mut high = High::default();
        high.guard = renderer.guard().clone();
        high.warnings = renderer.warnings().clone();
        high.salt_version = renderer.salt_version();
        high.surroundings.pillar = renderer.pillar().clone();
        Self {
            renderer,
            high,
            seen: HashSet::new(),
            next_order: FIRST_ORDER,
            numbers_states: renderer.option("state_auto_order") != Value::from(false),
            errors: Vec::new(),
        }
    }

    /// Records which state modules react to `watch`, and returns the collected declarations, or all
    /// errors if there were any.
    fn finish(mut self) -> Result<High, Vec<Error>> {
        let modules: HashSet<&String> = self
            .high
            .declarations
            .values()
            .flat_map(|declaration| declaration.bodies.keys())
            .collect();
        self.high.watch_modules = modules
            .into_iter()
            .filter(|module| self.renderer.reacts_to_watch(module))
            .cloned()
            .collect();
        self.high.rendered_sls = self.seen.into_iter().collect();
        if self.errors.is_empty() { Ok(self.high) } else { Err(self.errors) }
    }

    /// Renders and collects each SLS that `selection` matches and that has not been visited yet.
    /// Errors are recorded in `self.errors`.
    ///
    /// `included_from` lists the SLS files whose includes led here, the nearest first.
    fn include(&mut self, selection: &SlsSelection, included_from: &[String]) {
        let SlsSelection { environment, location, .. } = selection;
        let names = match self.renderer.expand(environment, &selection.sls, location) {
            Ok(names) => names,
            Err(error) => {
                self.errors.push(error);
                return;
            }
        };

        for sls in names {
            if !self.seen.insert((environment.clone(), sls.clone())) {
                continue;
            }

            // Render the SLS without extra template variables, and collect its states. `None` means
            // that the file does not exist.
            let result = self.renderer.render_sls(environment, &sls, &Value::UNDEFINED).and_then(
                |document| {
                    let document =
                        document.ok_or_else(|| missing_sls(environment, &sls, location))?;
                    let environment = environment.clone();
                    let included_from = included_from.into();
                    self.add_document(
                        &document,
                        &Declaration { sls, environment, included_from, ..Declaration::default() },
                    )
                },
            );

            if let Err(mut error) = result {
                // Name the include or target that led to the error.
                if error.location != *location {
                    error.via.push(location.clone());
                }
                self.errors.push(error);
            }
        }
    }

    /// Collects the declarations of one rendered file, and then those of its includes.
    ///
    /// `origin` is a declaration without bodies. It supplies the SLS name, the environment and the
    /// chain of includes.
    fn add_document(&mut self, document: &Document, origin: &Declaration) -> Result<(), Error> {
        let first_index = self.high.declarations.len();
        for (id, body) in document.entries()? {
            let result = self.add_entry(document, origin, &id, &body);
            self.errors.extend(result.err());
        }

        let own_declarations = first_index..self.high.declarations.len();

        // Follow the includes. Each is either a name or a map `{environment: name}`.
        let location = document.locate(&["include"]);
        let included_from = [std::slice::from_ref(&origin.sls), &origin.included_from].concat();
        for item in document.list("include")? {
            let (environment, name) =
                pairs(&item).pop().unwrap_or((origin.environment.as_str().into(), item));
            let sls = resolve_include(&document.path, &python_str(&name)).ok_or_else(|| {
                location.error(format!(
                    "the relative include '{name}' goes beyond the top of the tree; use fewer \
                     leading dots"
                ))
            })?;

            let selection = SlsSelection {
                environment: python_str(&environment),
                sls,
                location: location.clone(),
                ..SlsSelection::default()
            };
            self.include(&selection, &included_from);
        }

        if !self.numbers_states {
            return Ok(());
        }

        // Number this file's states only now, so that the included states run first.
        let bodies = self.high.declarations[own_declarations]
            .values_mut()
            .flat_map(|declaration| declaration.bodies.values_mut());
        for body in bodies.filter(|body| !body.leading_arguments().any(|(name, _)| name == "order"))
        {
            body.items.push(map_of([("order", self.next_order.into())]));
            self.next_order += 1;
        }

        Ok(())
    }

    /// Collects one top-level entry of an SLS file, which is a state declaration, `exclude` or
    /// `extend`.
    ///
    /// Skips `include`, which the caller handles, and keys that begin with `__`.
    fn add_entry(
        &mut self,
        document: &Document,
        origin: &Declaration,
        id: &Value,
        body: &Value,
    ) -> Result<(), Error> {
        let location = document.locate(&[&python_str(id)]);
        let check = |body: &Value| {
            let checked = self.renderer.guard().check_declaration(body);
            checked.map_err(|refusal| Error::from(refusal).at(&location))
        };
        let origin = &Declaration { id: id.clone(), ..origin.clone() };
        let warnings = self.renderer.warnings();
        match id.as_str() {
            None => {
                return Err(
                    location.error(format!("the state ID {id} is not a string; put it in quotes"))
                );
            }
            Some("include") => {}
            Some(id) if id.starts_with("__") => {}
            Some("exclude") => self.high.exclusions.extend(document.list("exclude")?),
            Some("extend") if body.kind() != ValueKind::Map => {
                return Err(location.error("'extend' must be a mapping whose keys are state IDs"));
            }
            Some("extend") => {
                for (id, body) in pairs(body) {
                    check(&body)?;
                    self.high.extensions.push((
                        python_str(&id),
                        parse_declaration(
                            document,
                            origin,
                            &["extend", &python_str(&id)],
                            &body,
                            warnings,
                        )?,
                    ));
                }
            }
            Some(id) => {
                check(body)?;
                if let Some(other) = self.high.declarations.get(id) {
                    let alternative = if other.environment == origin.environment {
                        ""
                    } else {
                        ", or limit the run to one environment with saltenv or state_top_saltenv"
                    };
                    return Err(location.error(format!(
                        "the ID '{id}' is also declared at {}; rename one of them, because state \
                         IDs must be unique{alternative}",
                        other.location.qualified()
                    )));
                }
                self.high
                    .declarations
                    .insert(id.into(), parse_declaration(document, origin, &[id], body, warnings)?);
            }
        }

        Ok(())
    }
}

/// Parses the value `body` of one state ID into a declaration.
///
/// `keys` is the path to `body` in the document, which locates errors. `origin` supplies the SLS
/// name, the environment and the chain of includes.
fn parse_declaration(
    document: &Document,
    origin: &Declaration,
    keys: &[&str],
    body: &Value,
    warnings: &Warnings,
) -> Result<Declaration, Error> {
    let id = keys.join(": ");
    let mut declaration = Declaration { location: document.locate(keys), ..origin.clone() };

    // The string `module.function` is short for that function without arguments.
    let mut entries = match body.as_str() {
        Some(short) if short.contains('.') => vec![(body.clone(), list_of::<Value>([]))],
        None if body.kind() == ValueKind::Map => pairs(body),
        Some(_) | None => {
            return Err(declaration.location.error(format!(
                "invalid state '{id}': expected module.function, or a mapping from module.function \
                 to a list of arguments"
            )));
        }
    };

    // `__env__` overrides the environment. No key that begins with `__` is a state.
    if let Some(environment) = get(body, "__env__") {
        declaration.environment = python_str(&environment);
    }

    entries.retain(|(key, _)| !python_str(key).starts_with("__"));

    // One ID may declare two states of the same module. Salt refuses that if the later one is
    // written as `module.function:`. Otherwise, and always under `extend`, one of the two states
    // replaces the other.
    let is_in_extension = keys.len() > 1;
    let module_of = |key: &Value| python_str(key).split('.').next().map(str::to_owned);
    let may_replace = is_in_extension
        || entries.iter().enumerate().all(|(position, (key, _))| {
            !python_str(key).contains('.')
                || entries[..position].iter().all(|(other, _)| module_of(other) != module_of(key))
        });

    // Salt assigns `order` to states written as `module:` before those written as
    // `module.function:`.
    entries.sort_by_key(|(key, _)| python_str(key).contains('.'));

    for (key, arguments) in entries {
        let key = python_str(&key);
        let location = document.locate(&[keys, &[&key]].concat());
        if arguments.kind() != ValueKind::Seq {
            return Err(location.error(format!(
                "the arguments of {key} in '{id}' must be a list; put a dash before each, or \
                 write [] for none"
            )));
        }

        // In the form `module.function`, the function becomes the last item of the body.
        let mut parts = key.split('.');
        let module = parts.next().unwrap_or_default();
        let function = parts.next();
        if let Some(rest) = parts.next() {
            warnings.add(location.error(format!("'.{rest}' in {key} is ignored; remove it")));
        }

        if let Some(other) = declaration.bodies.get(module) {
            let mistake = format!("'{id}' has two states of the module {module}");
            if !may_replace {
                return Err(location.error(format!("{mistake}; give each its own ID")));
            }
            let message = format!("{mistake}, and this one is ignored; give each its own ID");
            warnings.add(other.location.error(message));
        }

        let items = items(&arguments).into_iter().chain(function.map(Value::from)).collect();
        let body = StateBody { location, items };
        if !is_misplaced_requisite(module) {
            ignored::warn(&id, &body, warnings);
        }
        declaration.bodies.insert(module.into(), body);
    }

    Ok(declaration)
}
