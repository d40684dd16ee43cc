//! Renders SLS files and what they include into one [`High`].

use super::high::{Body, Declaration, High};
use crate::data::{Value, ValueKind, get, items, list_of, map_of, pairs, text};
use crate::error::Error;
use crate::jinja::{Document, Renderer, missing_sls};
use crate::top::Wanted;
use crate::tree::resolve_include;
use std::collections::{BTreeSet, HashSet};

/// The `order` of the first state that names none.
const FIRST_ORDER: i64 = 10_000;

impl High {
    /// The declarations of these SLS and of all that they include.
    pub fn gather(renderer: &Renderer, wanted: &[Wanted]) -> Result<Self, Vec<Error>> {
        let mut reader = Reader::new(renderer);
        wanted.iter().for_each(|wanted| reader.include(wanted, &[]));
        reader.finish()
    }

    /// The same for a document that is not part of the tree.
    pub fn of(
        renderer: &Renderer,
        environment: &str,
        document: &Document,
    ) -> Result<Self, Vec<Error>> {
        let mut reader = Reader::new(renderer);
        let read = reader.document(
            document,
            &Declaration { environment: environment.into(), ..Declaration::default() },
        );
        reader.errors.extend(read.err());
        reader.finish()
    }

    /// Environment and name of each SLS that [`High::gather`] comes to, also of those without
    /// states, and its errors.
    pub fn reached(
        renderer: &Renderer,
        wanted: &[Wanted],
    ) -> (BTreeSet<(String, String)>, Vec<Error>) {
        let mut reader = Reader::new(renderer);
        wanted.iter().for_each(|wanted| reader.include(wanted, &[]));
        (reader.seen.into_iter().collect(), reader.errors)
    }
}

struct Reader<'a> {
    renderer: &'a Renderer,
    high: High,
    /// By environment and name.
    seen: HashSet<(String, String)>,
    next_order: i64,
    errors: Vec<Error>,
}

impl<'a> Reader<'a> {
    fn new(renderer: &'a Renderer) -> Self {
        Self {
            renderer,
            high: High::default(),
            seen: HashSet::new(),
            next_order: FIRST_ORDER,
            errors: Vec::new(),
        }
    }

    fn finish(mut self) -> Result<High, Vec<Error>> {
        let modules: HashSet<&String> =
            self.high.declarations.values().flat_map(|it| it.bodies.keys()).collect();
        self.high.reacting =
            modules.into_iter().filter(|module| self.renderer.reacts(module)).cloned().collect();
        if self.errors.is_empty() { Ok(self.high) } else { Err(self.errors) }
    }

    fn include(&mut self, wanted: &Wanted, included_from: &[String]) {
        let Wanted { environment, place, .. } = wanted;
        let names = self
            .renderer
            .expand(environment, &wanted.sls, place)
            .map_err(|error| self.errors.push(error));

        for sls in names.unwrap_or_default() {
            if !self.seen.insert((environment.clone(), sls.clone())) {
                continue;
            }

            let read =
                self.renderer.sls(environment, &sls, &Value::UNDEFINED).and_then(|document| {
                    let document = document.ok_or_else(|| missing_sls(environment, &sls, place))?;
                    let environment = environment.clone();
                    let included_from = included_from.into();
                    self.document(
                        &document,
                        &Declaration { sls, environment, included_from, ..Declaration::default() },
                    )
                });

            if let Err(mut error) = read {
                error.via.extend((error.place != *place).then(|| place.clone()));
                self.errors.push(error);
            }
        }
    }

    /// `origin` is a declaration without bodies that says where the document comes from.
    fn document(&mut self, document: &Document, origin: &Declaration) -> Result<(), Error> {
        let first = self.high.declarations.len();
        for (id, body) in document.entries()? {
            let declared = self.entry(document, origin, &id, &body);
            self.errors.extend(declared.err());
        }

        let own = first..self.high.declarations.len();
        let place = document.place(&["include"]);
        let included_from = [std::slice::from_ref(&origin.sls), &origin.included_from].concat();
        for item in document.list("include")? {
            let (environment, name) =
                pairs(&item).pop().unwrap_or((origin.environment.as_str().into(), item));
            let sls = resolve_include(&document.path, &text(&name)).ok_or_else(|| {
                place.refuse(format!(
                    "the relative include '{name}' goes beyond the top of the tree"
                ))
            })?;

            let wanted = Wanted {
                environment: text(&environment),
                sls,
                place: place.clone(),
                ..Wanted::default()
            };
            self.include(&wanted, &included_from);
        }

        // Only now, so that what was included comes first.
        let bodies = self.high.declarations[own]
            .values_mut()
            .flat_map(|declaration| declaration.bodies.values_mut());
        for body in bodies.filter(|body| body.argument("order").is_none()) {
            body.items.push(map_of([("order", self.next_order.into())]));
            self.next_order += 1;
        }

        Ok(())
    }

    fn entry(
        &mut self,
        document: &Document,
        origin: &Declaration,
        id: &Value,
        body: &Value,
    ) -> Result<(), Error> {
        let place = document.place(&[&text(id)]);
        match id.as_str() {
            None => return Err(place.refuse(format!("the ID {id} is not text: put it in quotes"))),
            Some("include") => {}
            Some(id) if id.starts_with("__") => {}
            Some("exclude") => self.high.exclusions.extend(document.list("exclude")?),
            Some("extend") if body.kind() != ValueKind::Map => {
                return Err(place.refuse("'extend' has to be a map of IDs"));
            }
            Some("extend") => {
                for (id, body) in pairs(body) {
                    self.high.extensions.push((
                        text(&id),
                        declare(document, origin, &["extend", &text(&id)], &body)?,
                    ));
                }
            }
            Some(id) => {
                if let Some(other) = self.high.declarations.get(id) {
                    return Err(place.refuse(format!(
                        "the ID '{id}' is also declared at {}; IDs have to be unique",
                        other.place
                    )));
                }
                self.high.declarations.insert(id.into(), declare(document, origin, &[id], body)?);
            }
        }

        Ok(())
    }
}

/// The declaration `body`, which stands under `keys`.
fn declare(
    document: &Document,
    origin: &Declaration,
    keys: &[&str],
    body: &Value,
) -> Result<Declaration, Error> {
    let id = keys.join(": ");
    let mut declaration = Declaration { place: document.place(keys), ..origin.clone() };
    let mut entries = match body.as_str() {
        Some(short) if short.contains('.') => vec![(body.clone(), list_of::<Value>([]))],
        None if body.kind() == ValueKind::Map => pairs(body),
        Some(_) | None => {
            return Err(declaration
                .place
                .refuse(format!("'{id}' is neither module.function nor a map of them")));
        }
    };

    if let Some(environment) = get(body, "__env__") {
        declaration.environment = text(&environment);
    }

    entries.retain(|(key, _)| !text(key).starts_with("__"));

    // Salt numbers `module:` before `module.function:`.
    entries.sort_by_key(|(key, _)| text(key).contains('.'));

    for (key, arguments) in entries {
        let key = text(&key);
        let place = document.place(&[keys, &[&key]].concat());
        if arguments.kind() != ValueKind::Seq {
            return Err(place.refuse(format!(
                "the arguments of {key} in '{id}' have to be a list; write [] for none"
            )));
        }

        let (module, function) = key
            .split_once('.')
            .map_or((&*key, None), |(module, function)| (module, Some(function)));
        if declaration.bodies.contains_key(module) {
            return Err(place.refuse(format!(
                "'{id}' has two states of the module {module}; give each its own ID"
            )));
        }

        let items = items(&arguments).into_iter().chain(function.map(Value::from)).collect();
        declaration.bodies.insert(module.into(), Body { place, items });
    }

    Ok(declaration)
}
