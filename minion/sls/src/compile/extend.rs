//! How one declaration changes another: `extend`, and what is turned into it, the `_in` requisites
//! and `use`.

use super::high::{Body, Declaration, High, all};
use super::requisite::{REVERSIBLE, Reference, is_forward};
use crate::data::{Value, ValueKind, get, items, list_of, map_of, pairs, text};
use crate::error::{Error, Place};
use indexmap::IndexMap;

/// By the ID or name of the state that they extend.
type Extensions = IndexMap<String, Declaration>;

impl High {
    /// With `same_module`, an ID is only meant if it has the extension's module already.
    pub(super) fn extend(
        &mut self,
        target: &str,
        extension: &Declaration,
        same_module: bool,
    ) -> Result<(), Error> {
        let Some(module) = extension.bodies.keys().next() else { return Ok(()) };
        let found = match self.declarations.get_index_of(target) {
            Some(at) if !same_module => vec![at],
            Some(_) | None => self.find(module, target),
        };

        let [at] = found[..] else {
            let count = found.len();
            return Err(extension.place.refuse(format!(
                "'{module}: {target}' has to mean one state of this run, and means {count}; \
                 is an include missing?"
            )));
        };

        if self.excludes_sls(&extension.sls) {
            return Ok(());
        }

        for (module, body) in &extension.bodies {
            let new = || Body { place: body.place.clone(), items: Vec::new() };
            let own = self.declarations[at].bodies.entry(module.clone()).or_insert_with(new);
            body.items.iter().for_each(|item| own.extend(item));
        }

        Ok(())
    }

    /// The extensions that `_in` requisites and `use` stand for.
    pub(super) fn implied_extensions(&self) -> Result<Extensions, Vec<Error>> {
        let mut extensions = Extensions::new();
        let states = self.declarations.iter().flat_map(|(id, declaration)| {
            declaration.bodies.keys().map(move |module| (id, module))
        });
        all(states.map(|(id, module)| self.imply(id, module, &mut extensions)))?;
        Ok(extensions)
    }

    fn imply(&self, id: &str, module: &str, extensions: &mut Extensions) -> Result<(), Error> {
        let body = &self.declarations[id].bodies[module];
        let mut add = |target: &str, module: &str, items: Vec<Value>| {
            let extension = extensions.entry(target.into()).or_default();
            extension.place = body.place.clone();
            let extended = extension.bodies.entry(module.into()).or_default();
            extended.place = body.place.clone();
            items.iter().for_each(|item| extended.extend(item));
        };

        for (name, list) in body.arguments() {
            if let Some(requisite) =
                name.strip_suffix("_in").filter(|name| REVERSIBLE.contains(name))
            {
                let others = self.references(&list, &body.place)?;
                for other in
                    others.iter().filter(|_| !self.excludes_sls(&self.declarations[id].sls))
                {
                    add(
                        &other.target,
                        &other.module,
                        vec![map_of([(requisite, list_of([map_of([(module, id.into())])]))])],
                    );
                }
            } else if name == "use" || name == "use_in" {
                for other in self.references(&list, &body.place)? {
                    let found = self.find(&other.module, &other.target);
                    for (other_id, declaration) in
                        found.into_iter().filter_map(|at| self.declarations.get_index(at))
                    {
                        let other_body = &declaration.bodies[&other.module];
                        match name.as_str() {
                            "use" => add(id, module, other_body.lend(body)),
                            _ => add(other_id, &other.module, body.lend(other_body)),
                        }
                    }
                }
            }
        }

        Ok(())
    }

    /// The declarations of a module with this ID, or else with an argument of this value.
    fn find(&self, module: &str, target: &str) -> Vec<usize> {
        if let Some((at, _, declaration)) = self.declarations.get_full(target)
            && declaration.bodies.contains_key(module)
        {
            return vec![at];
        }

        let names = |body: &Body| body.arguments().any(|(_, value)| value.as_str() == Some(target));
        (0..self.declarations.len())
            .filter(|at| self.declarations[*at].bodies.get(module).is_some_and(names))
            .collect()
    }

    /// The states that a requisite from the other side lists, each with its module.
    fn references(&self, list: &Value, place: &Place) -> Result<Vec<Reference>, Error> {
        if list.kind() != ValueKind::Seq {
            return Ok(pairs(list)
                .iter()
                .map(|(module, target)| Reference { module: text(module), target: text(target) })
                .collect());
        }

        let select = |wanted: &dyn Fn(&str, &Declaration, &Body) -> bool| -> Vec<Reference> {
            let each = self.declarations.iter().flat_map(|(id, declaration)| {
                let bodies = declaration
                    .bodies
                    .iter()
                    .filter(move |(_, body)| wanted(id, declaration, body));
                bodies.map(|(module, _)| Reference { module: module.clone(), target: id.clone() })
            });
            each.collect()
        };

        let mut references = Vec::new();
        let mut earlier = Vec::new();
        for item in items(list) {
            let Some(reference) = Reference::parse(&item, place)? else { continue };
            match reference.module.as_str() {
                "sls" => earlier = select(&|_, declaration, _| declaration.sls == reference.target),
                "id" => {
                    let by_name =
                        select(&|_, _, body| body.argument("name").as_ref() == Some(&item));
                    let by_id = select(&|id, _, _| id == reference.target);
                    let Some(found) = by_id.into_iter().chain(by_name).next() else { continue };
                    earlier.push(found);
                }
                _ => earlier.push(reference),
            }

            // Salt repeats the earlier items with each further one, and its low state shows that.
            references.extend(earlier.iter().cloned());
        }

        Ok(references)
    }
}

impl Body {
    /// A function or argument replaces the one of its name, a requisite is added to it, anything
    /// new goes to the end.
    fn extend(&mut self, item: &Value) {
        let Some((name, value)) = pairs(item).into_iter().next() else {
            if item.as_str().is_some() {
                self.items.retain(|own| own.as_str().is_none());
                self.items.push(item.clone());
            }
            return;
        };

        let name = text(&name);
        let mut found = false;
        for own in &mut self.items {
            *own = match get(own, name.as_str()) {
                Some(old) if is_forward(&name) => {
                    map_of([(name.as_str(), list_of([items(&old), items(&value)].concat()))])
                }
                Some(_) => map_of(pairs(own).into_iter().chain(pairs(item))),
                None if name == "name" && get(own, "names").is_some() => item.clone(),
                None => continue,
            };
            found = true;
        }

        if !found {
            self.items.push(item.clone());
        }
    }

    /// The arguments that `use` gives to `user`: those that it lacks, but no names and requisites.
    fn lend(&self, user: &Self) -> Vec<Value> {
        let private = |name: &str| {
            REVERSIBLE
                .iter()
                .chain(&["name", "names", "use"])
                .any(|own| *own == name.trim_end_matches("_in"))
        };

        let lent =
            self.arguments().filter(|(name, _)| !private(name) && user.argument(name).is_none());
        lent.map(|argument| map_of([argument])).collect()
    }
}
