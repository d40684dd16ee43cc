//! Lists and maps that a template can change, as Python's can.
//!
//! minijinja's own are fixed, but two thirds of all Salt trees call `append` or `update`. A change
//! must be seen through every name of the same thing, so both are objects that are shared and never
//! copied unless Python would copy them.

use indexmap::IndexMap;
use minijinja::value::{
    DynObject, Enumerator, Kwargs, Object, ObjectRepr, Rest, Tuple, Value, ValueKind, from_args,
};
use minijinja::{Error, ErrorKind, State};
use parking_lot::RwLock;
use std::cmp::Ordering;
use std::sync::Arc;

/// Creates the error for a mistake at which Python would raise an exception.
pub(crate) fn error(message: impl Into<String>) -> Error {
    crate::Error::new(crate::ErrorKind::Other, message).into_jinja()
}

/// A map that can change.
#[derive(Debug, Default)]
pub struct Map {
    entries: RwLock<IndexMap<Value, Value>>,
    /// Python's difference between an `OrderedDict` and a `dict`. The filter `yaml` sorts the keys
    /// of the second only.
    ordered: bool,
}

/// A list that can change.
#[derive(Debug, Default)]
pub struct List {
    items: RwLock<Vec<Value>>,
    /// The type that Python prints around the keys, values or items of a map.
    pub(super) view: Option<&'static str>,
}

impl Map {
    /// A map as a value. `ordered` is true for what came through the YAML renderer: pillar and SLS.
    pub fn value(entries: IndexMap<Value, Value>, ordered: bool) -> Value {
        Value::from_object(Self { entries: RwLock::new(entries), ordered })
    }

    /// Whether the filter `yaml` keeps the order of the keys.
    pub fn is_ordered(&self) -> bool {
        self.ordered
    }

    /// The entries of this moment. A copy: while a lock is held, nothing else may look at the map,
    /// not even a comparison.
    pub fn entries(&self) -> IndexMap<Value, Value> {
        self.entries.read().clone()
    }

    /// The value of a key, without the methods that `get_value` also finds.
    pub fn get(&self, key: &Value) -> Option<Value> {
        self.entries.read().get(key).cloned()
    }

    fn change<T>(&self, work: impl FnOnce(&mut IndexMap<Value, Value>) -> T) -> T {
        work(&mut self.entries.write())
    }

    /// Sets a key to a value that does not hold this map.
    pub fn insert(&self, key: Value, value: Value) {
        self.change(|own| own.insert(key, value));
    }
}

impl List {
    /// A list as a value.
    pub fn value(items: Vec<Value>) -> Value {
        Value::from_object(Self { items: RwLock::new(items), view: None })
    }

    fn view(name: &'static str, items: impl Iterator<Item = Value>) -> Value {
        Value::from_object(Self { items: RwLock::new(items.collect()), view: Some(name) })
    }

    /// The items of this moment, a copy for the reason given at [`Map::entries`].
    pub fn items(&self) -> Vec<Value> {
        self.items.read().clone()
    }

    fn change<T>(&self, work: impl FnOnce(&mut Vec<Value>) -> T) -> T {
        work(&mut self.items.write())
    }
}

/// A Python tuple.
pub(crate) fn tuple(items: impl IntoIterator<Item = Value>) -> Value {
    Value::from(Tuple::from(items.into_iter().collect::<Vec<_>>()))
}

/// The value of a key; `None` also for what is no map.
pub(crate) fn get(map: &Value, key: impl Into<Value>) -> Option<Value> {
    map.as_object().filter(|_| map.kind() == ValueKind::Map)?.get_value(&key.into())
}

/// The entries that the arguments of `dict` or `update` bring: maps, and lists of pairs.
pub(crate) fn entries_of(sources: &[Value]) -> Result<IndexMap<Value, Value>, Error> {
    let mut entries = Vec::new();
    for source in sources {
        if source.kind() == ValueKind::Map {
            entries.extend(pairs(source));
            continue;
        }
        for pair in iterate(source)? {
            entries.push((pair.get_item_by_index(0)?, pair.get_item_by_index(1)?));
        }
    }
    Ok(entries.into_iter().map(|(key, value)| (key, changeable(&value))).collect())
}

/// What tells a list or map from an equal one.
pub(super) fn identity(value: &Value) -> Option<usize> {
    let map = value.downcast_object::<Map>().map(|map| Arc::as_ptr(&map).addr());
    map.or_else(|| value.downcast_object::<List>().map(|list| Arc::as_ptr(&list).addr()))
}

/// Refuses to put `value` into a container that it holds: nothing could print or compare the
/// result.
pub(crate) fn check_acyclic(container: &Value, value: &Value) -> Result<(), Error> {
    // A namespace is minijinja's own, and has no identity that we could read.
    let same = identity(container).map_or_else(
        || minijinja::tests::is_sameas(container, value),
        |own| identity(value) == Some(own),
    );

    match value.kind() {
        _ if same => Err(error("a list or map cannot contain itself")),
        ValueKind::Map => {
            pairs(value).iter().try_for_each(|(_, inner)| check_acyclic(container, inner))
        }
        ValueKind::Seq | ValueKind::Iterable => {
            value.try_iter()?.try_for_each(|inner| check_acyclic(container, &inner))
        }
        _ => Ok(()),
    }
}

/// The pairs of any map, in its order; none for what is no map.
pub fn pairs(map: &Value) -> Vec<(Value, Value)> {
    if let Some(map) = map.downcast_object_ref::<Map>() {
        let entries = map.entries.read();
        return entries.iter().map(|(key, value)| (key.clone(), value.clone())).collect();
    }

    let keys = map.try_iter().ok().filter(|_| map.kind() == ValueKind::Map).into_iter().flatten();
    keys.map(|key| (map.get_item(&key).unwrap_or_default(), key))
        .map(|(value, key)| (key, value))
        .collect()
}

/// The same value, with every fixed list and map in it replaced by one that can change. Those that
/// can stay themselves.
pub fn changeable(value: &Value) -> Value {
    let Some(object) = value.as_object() else { return value.clone() };
    if object.is::<Map>() || object.is::<List>() || value.is_tuple() || value.is_kwargs() {
        return value.clone();
    }

    match object.repr() {
        // These look like maps, and a copy would lose what they do.
        _ if ["::Macro", "::Module", "::Namespace", "::Loop", "::Salt"]
            .iter()
            .any(|name| object.type_name().ends_with(name)) =>
        {
            value.clone()
        }
        ObjectRepr::Map => Map::value(
            pairs(value).into_iter().map(|(key, value)| (key, changeable(&value))).collect(),
            false,
        ),
        // What `+` makes of two lists is an iterator in minijinja, and a list in Python.
        ObjectRepr::Seq | ObjectRepr::Iterable => List::value(
            value.try_iter().into_iter().flatten().map(|item| changeable(&item)).collect(),
        ),
        _ => value.clone(),
    }
}

/// A copy that shares no list and no map with the original.
pub fn deep_copy(value: &Value) -> Value {
    if let Some(map) = value.downcast_object_ref::<Map>() {
        // A clone hashes no key again.
        let mut entries = map.entries();
        entries.values_mut().for_each(|value| *value = deep_copy(value));
        return Map::value(entries, map.ordered);
    }

    if value.kind() == ValueKind::Map && value.as_object().is_some() {
        return Map::value(
            pairs(value).into_iter().map(|(key, value)| (key, deep_copy(&value))).collect(),
            false,
        );
    }

    if value.kind() == ValueKind::Seq && !value.is_tuple() {
        return List::value(
            value.try_iter().into_iter().flatten().map(|item| deep_copy(&item)).collect(),
        );
    }

    value.clone()
}

impl Object for Map {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Map
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        self.get(key)
    }

    /// `map.items` is a method taken as a value, unless there is such a key. `'items' in map` does
    /// not come here.
    fn get_value_by_str(self: &Arc<Self>, key: &str) -> Option<Value> {
        self.get(&key.into()).or_else(|| {
            let name = *MAP_METHODS.iter().find(|name| **name == key)?;
            Some(Value::from_object(Method { map: self.clone(), name: name.into() }))
        })
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Values(self.change(|own| own.keys().cloned().collect()))
    }

    fn enumerator_len(self: &Arc<Self>) -> Option<usize> {
        Some(self.change(|own| own.len()))
    }

    fn call_method(
        self: &Arc<Self>,
        _: &mut State<'_, '_>,
        name: &str,
        args: &[Value],
    ) -> Result<Value, Error> {
        let this = Value::from_dyn_object(self.clone());
        let nothing = Value::from(());
        match name {
            "get" => {
                let (key, default): (Value, Option<Value>) = from_args(args)?;
                Ok(self
                    .get(&key)
                    .or_else(|| default.map(|value| changeable(&value)))
                    .unwrap_or(nothing))
            }
            "items" => Ok(List::view(
                "dict_items",
                self.entries().into_iter().map(|(key, value)| tuple([key, value])),
            )),
            "keys" => Ok(List::view("dict_keys", self.entries().into_keys())),
            "values" => Ok(List::view("dict_values", self.entries().into_values())),
            "copy" => Ok(Self::value(self.entries(), self.ordered)),
            "update" => {
                let new = entries_of(args)?;
                new.values().try_for_each(|value| check_acyclic(&this, value))?;
                self.change(|own| own.extend(new));
                Ok(nothing)
            }
            "pop" => {
                let (key, mut default): (Value, Rest<Value>) = from_args(args)?;
                self.change(|own| own.shift_remove(&key))
                    .or(default.pop())
                    .ok_or_else(|| error(format!("KeyError: {key:?}")))
            }
            "popitem" => {
                let (key, value) = self
                    .change(IndexMap::pop)
                    .ok_or_else(|| error("popitem(): dictionary is empty"))?;
                Ok(tuple([key, value]))
            }
            "setdefault" => {
                let (key, default): (Value, Option<Value>) = from_args(args)?;
                let default = default.map_or(nothing, |value| changeable(&value));
                check_acyclic(&this, &default)?;
                Ok(self.change(|own| own.entry(key).or_insert(default).clone()))
            }
            "clear" => {
                self.change(IndexMap::clear);
                Ok(nothing)
            }
            _ => Err(ErrorKind::UnknownMethod.into()),
        }
    }
}

const MAP_METHODS: [&str; 10] =
    ["get", "items", "keys", "values", "copy", "update", "pop", "popitem", "setdefault", "clear"];

/// A method of a map, taken as a value.
#[derive(Debug)]
struct Method {
    map: Arc<Map>,
    name: String,
}

impl Object for Method {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn call(self: &Arc<Self>, state: &mut State<'_, '_>, args: &[Value]) -> Result<Value, Error> {
        self.map.call_method(state, &self.name, args)
    }
}

/// Python counts from the end for a negative place, and takes what is beyond an end as that end.
fn place(index: i64, length: usize) -> usize {
    let length = length as i64;
    (if index < 0 { index + length } else { index }).clamp(0, length) as usize
}

impl Object for List {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Seq
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        self.items.read().get(key.as_usize()?).cloned()
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Values(self.items())
    }

    fn custom_cmp(self: &Arc<Self>, other: &DynObject) -> Option<Ordering> {
        other.downcast_ref::<List>().map(|other| self.items().cmp(&other.items()))
    }

    fn call_method(
        self: &Arc<Self>,
        _: &mut State<'_, '_>,
        name: &str,
        args: &[Value],
    ) -> Result<Value, Error> {
        let this = Value::from_dyn_object(self.clone());
        let nothing = Value::from(());
        match name {
            "append" => {
                let (item,): (Value,) = from_args(args)?;
                check_acyclic(&this, &item)?;
                let item = changeable(&item);
                self.change(|own| own.push(item));
                Ok(nothing)
            }
            "extend" => {
                let (more,): (Value,) = from_args(args)?;
                let more: Vec<Value> = iterate(&more)?.iter().map(changeable).collect();
                more.iter().try_for_each(|item| check_acyclic(&this, item))?;
                self.change(|own| own.extend(more));
                Ok(nothing)
            }
            "insert" => {
                let (index, item): (i64, Value) = from_args(args)?;
                check_acyclic(&this, &item)?;
                let item = changeable(&item);
                self.change(|own| own.insert(place(index, own.len()), item));
                Ok(nothing)
            }
            "pop" => {
                let (index,): (Option<i64>,) = from_args(args)?;
                let taken = self.change(|own| {
                    let at = place(index.unwrap_or(-1), own.len());
                    (at < own.len()).then(|| own.remove(at))
                });
                taken.ok_or_else(|| error("pop from an empty list, or beyond its end"))
            }
            "remove" => {
                let (item,): (Value,) = from_args(args)?;
                let at = self.items().iter().position(|own| *own == item);
                let at = at.ok_or_else(|| error("list.remove(x): x not in list"))?;
                self.change(|own| own.remove(at));
                Ok(nothing)
            }
            "index" => {
                let (item,): (Value,) = from_args(args)?;
                let at = self.items().iter().position(|own| *own == item);
                at.map(Value::from).ok_or_else(|| error(format!("{item:?} is not in list")))
            }
            "count" => {
                let (item,): (Value,) = from_args(args)?;
                Ok(self.items().iter().filter(|own| **own == item).count().into())
            }
            "sort" => {
                let (options,): (Kwargs,) = from_args(args)?;
                let reverse = options.get::<Option<bool>>("reverse")?.unwrap_or(false);
                options.assert_all_used()?;
                let mut items = self.items();
                sort(&mut items, |item| item.clone(), reverse)?;
                self.change(|own| *own = items);
                Ok(nothing)
            }
            "reverse" => {
                self.change(|own| own.reverse());
                Ok(nothing)
            }
            "copy" => Ok(Self::value(self.items())),
            "clear" => {
                self.change(Vec::clear);
                Ok(nothing)
            }
            _ => Err(ErrorKind::UnknownMethod.into()),
        }
    }
}

/// The items of anything that Python iterates over. Nothing, numbers and undefined are errors.
pub(crate) fn iterate(value: &Value) -> Result<Vec<Value>, Error> {
    match value.kind() {
        ValueKind::String => {
            Ok(value.as_str().unwrap_or_default().chars().map(Value::from).collect())
        }
        ValueKind::None | ValueKind::Undefined | ValueKind::Number | ValueKind::Bool => {
            Err(error(format!("'{}' object is not iterable", value.kind())))
        }
        _ => Ok(value.try_iter()?.collect()),
    }
}

/// Sorts as Python does: equal items stay in their order, and things that cannot be compared are an
/// error.
pub(crate) fn sort(
    items: &mut [Value],
    key: impl Fn(&Value) -> Value,
    reverse: bool,
) -> Result<(), Error> {
    let mut wrong = None;
    items.sort_by(|a, b| {
        let (a, b) = if reverse { (key(b), key(a)) } else { (key(a), key(b)) };
        compare(&a, &b).unwrap_or_else(|error| {
            wrong = Some(error);
            // Sorting panics unless the order is total.
            a.cmp(&b)
        })
    });
    wrong.map_or(Ok(()), Err)
}

fn compare(a: &Value, b: &Value) -> Result<Ordering, Error> {
    let class = |value: &Value| match value.kind() {
        ValueKind::Bool | ValueKind::Number => 0,
        ValueKind::String => 1,
        ValueKind::Seq if value.is_tuple() => 2,
        ValueKind::Seq => 3,
        _ => 4,
    };

    match (class(a), class(b)) {
        (0, 0) | (1, 1) => Ok(a.cmp(b)),
        (2, 2) | (3, 3) => {
            let a = iterate(a)?;
            let b = iterate(b)?;
            match a.iter().zip(&b).find(|(a, b)| a != b) {
                Some((a, b)) => compare(a, b),
                None => Ok(a.len().cmp(&b.len())),
            }
        }
        _ => Err(error(format!(
            "'<' not supported between instances of '{}' and '{}'",
            a.kind(),
            b.kind()
        ))),
    }
}
