//! Implements `extend`, by which one state declaration changes another. The `_in` requisites and
//! `use` are translated into such extensions.

use super::high::{Declaration, High, StateBody, collect_errors};
use super::requisite::{REVERSIBLE_REQUISITES, StateReference, is_forward_requisite, not_a_list};
use crate::data::{Value, ValueKind, get, items, list_of, map_of, pairs, python_str};
use crate::error::{Error, SourceLocation};
use indexmap::IndexMap;

/// Extensions of state declarations, keyed by the ID or name of the state that each one extends.
type Extensions = IndexMap<String, Declaration>;

impl High {
    /// Merges `extension` into the declaration that `target`, an ID or a name, refers to. Does
    /// nothing if the extension comes from an excluded SLS.
    ///
    /// If `same_module` is set, `target` matches an ID only if that ID already has a state of the
    /// extension's module.
    ///
    /// Fails unless `target` refers to exactly one declaration.
    pub(super) fn extend(
        &mut self,
        target: &str,
        extension: &Declaration,
        same_module: bool,
    ) -> Result<(), Error> {
        let Some(module) = extension.bodies.keys().next() else { return Ok(()) };
        let candidates = match self.declarations.get_index_of(target) {
            Some(index) if !same_module => vec![index],
            Some(_) | None => self.find_declarations(module, target),
        };

        let [index] = candidates[..] else {
            let count = candidates.len();

            // An extension that a requisite implies belongs to no SLS.
            let Declaration { environment, sls, .. } = extension;
            let place =
                if sls.is_empty() { String::new() } else { format!(" in '{environment}:{sls}'") };
            return Err(extension.location.invalid_reference(format!(
                "Cannot extend ID '{target}'{place}: expected exactly one matching state of \
                 '{module}', found {count}; check the ID, and that its SLS is included"
            )));
        };

        if self.excludes_sls(&extension.sls) {
            return Ok(());
        }

        // Merge the items of each module, adding the module if the declaration lacks it.
        for (module, body) in &extension.bodies {
            // Requisites such as `pkg: x` and `file: x` end up in one extension of `x`. Salt finds
            // the declaration by the first module alone, and drops a module that it lacks.
            if same_module && !self.declarations[index].bodies.contains_key(module) {
                self.warnings.add(body.location.error(format!(
                    "the requisite '{module}: {target}' is ignored, because '{target}' refers to a \
                     state of another module; use the module and the ID of the state that you mean"
                )));
                continue;
            }

            let empty_body = || StateBody { location: body.location.clone(), items: Vec::new() };
            let extended =
                self.declarations[index].bodies.entry(module.clone()).or_insert_with(empty_body);
            for item in &body.items {
                extended.merge_item(item);
            }
        }

        Ok(())
    }

    /// Translates the `_in` requisites and `use` arguments of all states into the equivalent
    /// extensions.
    pub(super) fn implied_extensions(&self) -> Result<Extensions, Vec<Error>> {
        let mut extensions = Extensions::new();
        let states = self.declarations.iter().flat_map(|(id, declaration)| {
            declaration.bodies.keys().map(move |module| (id, module))
        });
        collect_errors(
            states.map(|(id, module)| self.add_implied_extensions(id, module, &mut extensions)),
        )?;
        Ok(extensions)
    }

    /// Adds to `extensions` the equivalents of the `_in` requisites, `use` and `use_in` of the
    /// state that `id` declares for `module`.
    fn add_implied_extensions(
        &self,
        id: &str,
        module: &str,
        extensions: &mut Extensions,
    ) -> Result<(), Error> {
        let body = &self.declarations[id].bodies[module];

        // Records that the state of `module` under the ID or name `target` gets the additional
        // arguments `items`.
        let mut add_extension = |target: &str, module: &str, items: Vec<Value>| {
            let extension = extensions.entry(target.into()).or_default();
            extension.location = body.location.clone();
            let extended = extension.bodies.entry(module.into()).or_default();
            extended.location = body.location.clone();
            for item in &items {
                extended.merge_item(item);
            }
        };

        for (name, list) in body.leading_arguments() {
            if self.disabled_requisites.contains(&name) {
                continue;
            }

            if let Some(requisite) =
                name.strip_suffix("_in").filter(|name| REVERSIBLE_REQUISITES.contains(name))
            {
                // `a: require_in: [b]` is the same as extending `b` with `require: [a]`.
                let others = self.resolve_references(&name, &list, &body.location)?;
                if self.excludes_sls(&self.declarations[id].sls) {
                    continue;
                }
                for other in &others {
                    let this_state = map_of([(module, id.into())]);
                    let argument = map_of([(requisite, list_of([this_state]))]);
                    add_extension(&other.target, &other.module, vec![argument]);
                }
            } else if name == "use" || name == "use_in" {
                // `use` copies the other state's arguments to this state, and `use_in` copies them
                // in the opposite direction.
                for other in self.resolve_references(&name, &list, &body.location)? {
                    let indices = self.find_declarations(&other.module, &other.target);
                    if indices.is_empty() {
                        self.warnings.add(other.ignored(&name, &body.location));
                    }
                    for (other_id, declaration) in
                        indices.into_iter().filter_map(|index| self.declarations.get_index(index))
                    {
                        let other_body = &declaration.bodies[&other.module];
                        match name.as_str() {
                            "use" => {
                                add_extension(id, module, other_body.arguments_inherited_by(body))
                            }
                            _ => add_extension(
                                other_id,
                                &other.module,
                                body.arguments_inherited_by(other_body),
                            ),
                        }
                    }
                }
            }
        }

        Ok(())
    }

    /// Returns the indices of the declarations that have a state of `module` and the ID `target`.
    /// If there is none, returns those whose state of `module` has an argument with the value
    /// `target`.
    fn find_declarations(&self, module: &str, target: &str) -> Vec<usize> {
        if let Some((index, _, declaration)) = self.declarations.get_full(target)
            && declaration.bodies.contains_key(module)
        {
            return vec![index];
        }

        let mentions_target =
            |body: &StateBody| body.arguments().any(|(_, value)| value.as_str() == Some(target));
        (0..self.declarations.len())
            .filter(|index| {
                self.declarations[*index].bodies.get(module).is_some_and(mentions_target)
            })
            .collect()
    }

    /// Resolves the value of `requisite`, which is `use` or an `_in` form, to the states that it
    /// lists, each with its module.
    ///
    /// An `sls:` item expands to all states of that SLS. A bare ID or name resolves to the first
    /// state that has it.
    fn resolve_references(
        &self,
        requisite: &str,
        list: &Value,
        location: &SourceLocation,
    ) -> Result<Vec<StateReference>, Error> {
        // The value may be a single map `{module: target}` instead of a list.
        if list.kind() == ValueKind::Map && !requisite.starts_with("use") {
            return Ok(pairs(list)
                .iter()
                .map(|(module, target)| StateReference {
                    module: python_str(module),
                    target: python_str(target),
                })
                .collect());
        }

        if list.kind() != ValueKind::Seq {
            self.warnings.add(not_a_list(requisite, location));
            return Ok(Vec::new());
        }

        // Collects a reference to every declared state that satisfies a predicate.
        let select =
            |predicate: &dyn Fn(&str, &Declaration, &StateBody) -> bool| -> Vec<StateReference> {
                let states = self.declarations.iter().flat_map(|(id, declaration)| {
                    let bodies = declaration
                        .bodies
                        .iter()
                        .filter(move |(_, body)| predicate(id, declaration, body));
                    bodies.map(|(module, _)| StateReference {
                        module: module.clone(),
                        target: id.clone(),
                    })
                });
                states.collect()
            };

        let mut references = Vec::new();
        let mut accumulated = Vec::new();
        for item in items(list) {
            let Some(reference) =
                StateReference::parse(requisite, &item, location, &self.warnings)?
            else {
                continue;
            };
            match reference.module.as_str() {
                "sls" => {
                    accumulated = select(&|_, declaration, _| declaration.sls == reference.target);
                    if accumulated.is_empty() {
                        self.warnings.add(reference.ignored(requisite, location));
                    }
                }

                // The item names no module. A state with that ID takes precedence over one with
                // that name.
                "id" => {
                    let by_name =
                        select(&|_, _, body| body.argument("name").as_ref() == Some(&item));
                    let by_id = select(&|id, _, _| id == reference.target);
                    let Some(first_match) = by_id.into_iter().chain(by_name).next() else {
                        self.warnings.add(reference.ignored(requisite, location));
                        continue;
                    };
                    accumulated.push(first_match);
                }
                _ => accumulated.push(reference),
            }

            // For each item, Salt appends all earlier items again. The duplicates are visible in
            // its low state, so they are reproduced here.
            references.extend(accumulated.iter().cloned());
        }

        Ok(references)
    }
}

impl StateBody {
    /// Merges one item of an extension into this state.
    ///
    /// A function replaces the state's function. An argument replaces the argument of the same
    /// name, except that requisite lists are concatenated, and `name` also replaces `names`. A new
    /// argument is appended.
    fn merge_item(&mut self, item: &Value) {
        // An item that is a string, not a map, names the function.
        let Some((name, value)) = pairs(item).into_iter().next() else {
            if item.as_str().is_some() {
                self.items.retain(|existing| existing.as_str().is_none());
                self.items.push(item.clone());
            }
            return;
        };

        let name = python_str(&name);
        let mut merged = false;
        for existing in &mut self.items {
            *existing = match get(existing, name.as_str()) {
                Some(old) if is_forward_requisite(&name) => {
                    map_of([(name.as_str(), list_of([items(&old), items(&value)].concat()))])
                }
                Some(_) => map_of(pairs(existing).into_iter().chain(pairs(item))),
                None if name == "name" && get(existing, "names").is_some() => item.clone(),
                None => continue,
            };
            merged = true;
        }

        if !merged {
            self.items.push(item.clone());
        }
    }

    /// Returns the arguments that `user` inherits from this state through `use`. These are the
    /// arguments that `user` does not set itself, except for names and requisites.
    fn arguments_inherited_by(&self, user: &Self) -> Vec<Value> {
        let is_never_inherited = |name: &str| {
            REVERSIBLE_REQUISITES
                .iter()
                .chain(&["name", "names", "use"])
                .any(|reserved| *reserved == name.trim_end_matches("_in"))
        };

        let inherited = self
            .arguments()
            .filter(|(name, _)| !is_never_inherited(name) && user.argument(name).is_none());
        inherited.map(|argument| map_of([argument])).collect()
    }
}
