//! Mutable lists and maps for templates, which behave like Python's.
//!
//! minijinja's own lists and maps are immutable, but two thirds of all Salt trees call `append` or
//! `update`. A change must be visible through every variable that refers to the same object. These
//! objects are therefore shared, and are copied only where Python would copy them.

use super::objects::has_own_behaviour;
use super::sequences::{Generator, Range};
use indexmap::IndexMap;
use minijinja::value::{
    Enumerator, Kwargs, Object, ObjectRepr, Rest, Tuple, Value, ValueKind, from_args,
};
use minijinja::{Error, ErrorKind, State};
use parking_lot::{Mutex, RwLock};
use std::cell::Cell;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::atomic::{self, AtomicUsize};
use std::sync::{Arc, OnceLock, Weak};

/// The name of the internal filter through which methods such as `list.extend` iterate over their
/// argument. The renderer registers it, because the characters of a foreign string must stay marked
/// as foreign (see [`crate::guard`]), and this module does not know the marks.
pub(crate) const TAKE_ITEMS: &str = "__take_items";

/// The maximum number of values that one search of nested data visits. The search uses no fuel, and
/// shared lists can nest an exponential number of values.
pub(crate) const SEARCHED_VALUES_MAX: usize = 200_000;

thread_local! {
    /// The number of changes that this thread has made to any value.
    static CHANGES: Cell<usize> = const { Cell::new(0) };
    /// The number of iterations that this thread has begun in loops that use the variable `loop`.
    static ITERATIONS: Cell<usize> = const { Cell::new(0) };
}

/// Records a change of a list, a map, a namespace or a cycler.
pub(crate) fn note_change() {
    CHANGES.set(CHANGES.get().wrapping_add(1));
}

/// Records that a variable `loop` has advanced.
pub(crate) fn note_iteration() {
    ITERATIONS.set(ITERATIONS.get().wrapping_add(1));
}

/// Creates the template error for a mistake at which Python would raise an exception.
pub(crate) fn template_error(message: impl Into<String>) -> Error {
    crate::Error::new(crate::ErrorKind::Other, message).into_jinja()
}

/// The source of the entries that templates find in a map although it does not store them.
#[derive(Debug)]
pub(crate) struct Fallback {
    /// A function that returns the value of a missing key, or `None` if the key stays missing. It
    /// fails if templates must not read the key.
    pub value_of: fn(&str) -> Option<Result<Value, Error>>,
    /// A function that returns the known entries to a template that goes through the whole map.
    pub list: fn() -> Vec<(Value, Value)>,
    /// A function that is told which key is read. It gets `None` if all values are read.
    pub on_read: fn(Option<&str>),
}

/// A shared, mutable map that behaves like a Python `dict`.
#[derive(Debug, Default)]
pub struct Map {
    entries: RwLock<IndexMap<Value, Value>>,
    /// Whether the map acts as Python's `OrderedDict` instead of a `dict`. The `yaml` filter sorts
    /// only the keys of a `dict`.
    ordered: bool,
    /// The source of further entries. Only `opts` and its copies have one.
    fallback: Option<&'static Fallback>,
    /// The keys that have been used, if the map is being watched.
    used: OnceLock<Box<Mutex<KeysUsed>>>,
    version: Version,
}

/// The keys of a [`Map`] that have been used since it began to be watched.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KeysUsed {
    /// Only these keys were looked up, whether or not the map has them.
    Only(BTreeSet<String>),
    /// The map was used as a whole, for example in a loop.
    All,
}

/// A shared, mutable list that behaves like a Python `list`.
#[derive(Debug, Default)]
pub struct List {
    items: RwLock<Vec<Value>>,
    /// The name of the Python view type, such as `dict_keys`, if the list came from a map's
    /// `keys()`, `values()` or `items()`. Python prints this name around the items.
    pub(super) view: Option<&'static str>,
    /// The map that this list is a view of, if any. As in Python, a view shows later changes of its
    /// map. The reference is weak because a map may hold a view of its own keys.
    viewed: Weak<Map>,
    /// The number of changes to this list. A view instead stores the version that its map had when
    /// `items` was last filled.
    version: Version,
}

/// The number of times that a list or map has been changed.
#[derive(Debug, Default)]
struct Version(AtomicUsize);

/// A reference to a list or map together with its [`Version`] at one moment, for finding out later
/// whether it has changed.
#[derive(Debug, Clone)]
pub(crate) enum Checkpoint {
    List(Weak<List>, usize),
    Map(Weak<Map>, usize),
    /// All values of this thread. This stands in for data that cannot be watched by itself.
    Everything(usize),
    /// The next iteration of any `for` loop in this thread, which changes that loop's variable
    /// `loop`. `Everything` ignores iterations, because it would otherwise fire in every loop.
    Loops(usize),
}

impl Version {
    fn get(&self) -> usize {
        self.0.load(atomic::Ordering::Relaxed)
    }

    fn set(&self, version: usize) {
        self.0.store(version, atomic::Ordering::Relaxed);
    }

    fn advance(&self) {
        self.0.fetch_add(1, atomic::Ordering::Relaxed);
        note_change();
    }
}

impl Checkpoint {
    /// Records the version of `value`. Returns `None` if it is not a mutable list or map.
    pub(crate) fn of(value: &Value) -> Option<Self> {
        let of_map = |map: Arc<Map>| Self::Map(Arc::downgrade(&map), map.version.get());
        match value.downcast_object::<List>() {
            Some(list) if list.is_view() => list.viewed.upgrade().map(of_map),
            Some(list) => Some(Self::List(Arc::downgrade(&list), list.version.get())),
            None => value.downcast_object().map(of_map),
        }
    }

    /// Returns a checkpoint for which a change of any value counts.
    pub(crate) fn of_everything() -> Self {
        Self::Everything(CHANGES.get())
    }

    /// Returns a checkpoint for which the next iteration of any loop counts.
    pub(crate) fn of_loops() -> Self {
        Self::Loops(ITERATIONS.get())
    }

    /// Returns whether the list or map has changed since. Changes within its items do not count.
    pub(super) fn has_changed(&self) -> bool {
        match self {
            Self::List(list, then) => list.upgrade().is_some_and(|now| now.version.get() != *then),
            Self::Map(map, then) => map.upgrade().is_some_and(|now| now.version.get() != *then),
            Self::Everything(then) => CHANGES.get() != *then,
            Self::Loops(then) => ITERATIONS.get() != *then,
        }
    }
}

impl Map {
    /// Creates a map and wraps it in a template value. Set `ordered` for pillar and SLS data, so
    /// that the `yaml` filter keeps the order of its keys instead of sorting them.
    pub fn value(entries: IndexMap<Value, Value>, ordered: bool) -> Value {
        Value::from_object(Self { entries: RwLock::new(entries), ordered, ..Self::default() })
    }

    /// Copies the map `source` into one in which templates also find the entries of `fallback`.
    pub(crate) fn with_fallback(source: &Value, fallback: &'static Fallback) -> Value {
        let entries = RwLock::new(pairs(source).into_iter().collect());
        Value::from_object(Self { entries, fallback: Some(fallback), ..Self::default() })
    }

    /// Creates a map of `entries` that were copied from `original`, and gives it the same fallback.
    pub(crate) fn copy_of(
        original: &Value,
        entries: IndexMap<Value, Value>,
        ordered: bool,
    ) -> Value {
        let fallback = original.downcast_object_ref::<Self>().and_then(|map| map.fallback);
        let entries = RwLock::new(entries);
        Value::from_object(Self { entries, ordered, fallback, ..Self::default() })
    }

    /// Returns the value that a template reads for `key`. Fails if the fallback does.
    pub(crate) fn read(&self, key: &Value) -> Option<Result<Value, Error>> {
        self.report_read(Some(key));
        self.get(key).map(Ok).or_else(|| (self.fallback?.value_of)(key.as_str()?))
    }

    /// Stores the fallback's value for `key` unless the map has one. Fails if the fallback does.
    fn store_fallback(&self, key: &Value) -> Result<(), Error> {
        if self.fallback.is_some()
            && let Some(value) = self.read(key).transpose()?
        {
            self.with_entries(|entries| entries.insert(key.clone(), value));
        }
        Ok(())
    }

    /// Returns this map, or a copy that also has the entries which its fallback lists.
    fn listed(self: &Arc<Self>) -> Arc<Self> {
        let Some(fallback) = self.fallback else { return Arc::clone(self) };

        let mut entries = self.entries();
        for (key, value) in (fallback.list)() {
            entries.entry(key).or_insert(value);
        }
        Arc::new(Self { entries: RwLock::new(entries), ordered: self.ordered, ..Self::default() })
    }

    /// Reports a read of `key`, or with `None` of all values, if this map is `opts`.
    pub(crate) fn report_read(&self, key: Option<&Value>) {
        if let Some(fallback) = self.fallback {
            (fallback.on_read)(key.and_then(Value::as_str));
        }
    }

    /// Returns the value that a template reads for `key`. An error becomes an invalid value, which
    /// Jinja raises.
    fn get_or_fallback(&self, key: &Value) -> Option<Value> {
        self.read(key).map(|found| found.unwrap_or_else(Value::from))
    }

    /// Starts a new record of the keys that are used.
    pub(crate) fn watch(&self) {
        let used = self.used.get_or_init(|| Box::new(Mutex::new(KeysUsed::All)));
        *used.lock() = KeysUsed::Only(BTreeSet::new());
    }

    /// Returns the keys that were used since [`Self::watch`].
    pub(crate) fn keys_used(&self) -> KeysUsed {
        self.used.get().map_or(KeysUsed::All, |used| used.lock().clone())
    }

    /// Records the use of `key`, or of the whole map if it is `None`.
    fn note_use(&self, key: Option<&Value>) {
        let Some(used) = self.used.get() else { return };
        let name = key.filter(|key| key.kind() == ValueKind::String).and_then(Value::as_str);
        match (&mut *used.lock(), name) {
            (KeysUsed::Only(keys), Some(name)) => {
                if !keys.contains(name) {
                    keys.insert(name.into());
                }
            }
            (used, _) => *used = KeysUsed::All,
        }
    }

    /// Removes `key`, if the map has it.
    pub(crate) fn remove(&self, key: &Value) {
        self.with_entries(|own| own.shift_remove(key));
    }

    /// Returns whether the `yaml` filter keeps the order of this map's keys instead of sorting
    /// them.
    pub fn is_ordered(&self) -> bool {
        self.ordered
    }

    /// Returns a copy of the current entries.
    ///
    /// The copy lets the caller work without holding the map's lock. While the lock is held, any
    /// other access to the map, even a comparison, could deadlock.
    pub fn entries(&self) -> IndexMap<Value, Value> {
        self.report_read(None);
        self.note_use(None);
        self.entries.read().clone()
    }

    /// Returns the value of `key`. Unlike attribute access in a template, this never returns a
    /// method such as `items`.
    pub fn get(&self, key: &Value) -> Option<Value> {
        self.note_use(Some(key));
        self.entries.read().get(key).cloned()
    }

    /// Calls `operation` on the entries while holding the write lock.
    fn with_entries<T>(&self, operation: impl FnOnce(&mut IndexMap<Value, Value>) -> T) -> T {
        self.note_use(None);
        self.version.advance();
        operation(&mut self.entries.write())
    }

    /// Replaces all entries, including their keys.
    pub(crate) fn set_entries(&self, entries: IndexMap<Value, Value>) {
        self.version.advance();
        *self.entries.write() = entries;
    }

    /// Sets `key` to `value`. The caller must ensure that `value` does not contain this map.
    pub fn insert(&self, key: Value, value: Value) {
        self.with_entries(|own| own.insert(key, value));
    }
}

impl List {
    /// Creates a list and wraps it in a template value.
    pub fn value(items: Vec<Value>) -> Value {
        Value::from_object(Self { items: RwLock::new(items), ..Self::default() })
    }

    /// Creates a view of `map` that has the Python type `name`, such as `dict_keys`.
    fn view(name: &'static str, map: &Arc<Map>) -> Value {
        let view = Self { view: Some(name), viewed: Arc::downgrade(map), ..Self::default() };
        view.fill_from(map);
        Value::from_object(view)
    }

    /// Replaces the items of a view with those for the current entries of `map`.
    fn fill_from(&self, map: &Map) {
        self.version.set(map.version.get());
        let items = map.entries().into_iter().map(|(key, value)| self.view_item(key, value));
        *self.items.write() = items.collect();
    }

    /// Returns the item that a view has for an entry of its map.
    fn view_item(&self, key: Value, value: Value) -> Value {
        match self.view {
            Some("dict_keys") => key,
            Some("dict_values") => value,
            _ => tuple([key, value]),
        }
    }

    /// Returns the lock of the items, after a view has caught up with the changes of its map.
    fn current(&self) -> &RwLock<Vec<Value>> {
        if let Some(map) = self.viewed.upgrade()
            && map.version.get() != self.version.get()
        {
            self.fill_from(&map);
        }
        &self.items
    }

    /// Returns an iterator for a `for` loop. It reads each item only when it is needed, so the loop
    /// sees the changes that its body makes to the list, or to the values of a view's map.
    ///
    /// A loop over a view visits the keys that the map had at its start. Python would raise an
    /// error if the body added or removed a key.
    pub(crate) fn read(self: Arc<Self>) -> Box<dyn Iterator<Item = Value> + Send + Sync> {
        let Some(map) = self.viewed.upgrade() else {
            return Box::new((0_usize..).map_while(move |index| self.get_value(&index.into())));
        };

        Box::new(map.entries().into_iter().map(move |(key, first_value)| {
            let value = map.get(&key).unwrap_or(first_value);
            self.view_item(key, value)
        }))
    }

    /// Returns whether the list came from a map's `keys()`, `values()` or `items()`.
    pub(crate) fn is_view(&self) -> bool {
        self.view.is_some()
    }

    /// Returns a copy of the current items, so that the caller can use them without holding the
    /// list's lock.
    pub fn items(&self) -> Vec<Value> {
        self.current().read().clone()
    }

    /// Calls `operation` on the items while holding the write lock.
    fn with_items<T>(&self, operation: impl FnOnce(&mut Vec<Value>) -> T) -> T {
        let items = self.current();
        if !self.is_view() {
            self.version.advance();
        }
        operation(&mut items.write())
    }
}

/// Creates a Python tuple of `items`.
pub(crate) fn tuple(items: impl IntoIterator<Item = Value>) -> Value {
    Value::from(Tuple::from(items.into_iter().collect::<Vec<_>>()))
}

/// Returns whether `value` would be a `list` in Python.
pub(crate) fn is_list(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable)
        && !value.is_tuple()
        && value.downcast_object_ref::<Range>().is_none()
        && value.downcast_object_ref::<Generator>().is_none()
        && !value.downcast_object_ref::<List>().is_some_and(List::is_view)
}

/// Creates an integer, which has 128 bits only if it needs them.
pub(crate) fn integer(number: i128) -> Value {
    i64::try_from(number).map_or_else(|_| number.into(), Value::from)
}

/// Returns the value of an integer or a boolean, if it fits.
pub(crate) fn as_integer(value: &Value) -> Option<i128> {
    match value.kind() {
        ValueKind::Bool => Some(value.is_true().into()),
        _ => i128::try_from(value.clone()).ok().filter(|_| value.is_integer()),
    }
}

/// Returns the value of a number or a boolean.
pub(crate) fn as_float(value: &Value) -> Option<f64> {
    as_integer(value).map(|number| number as f64).or_else(|| f64::try_from(value.clone()).ok())
}

/// Returns the value of `key` in `map`. Returns `None` if the key is missing or `map` is not a map.
pub(crate) fn get(map: &Value, key: impl Into<Value>) -> Option<Value> {
    if let Some(own) = map.downcast_object_ref::<Map>() {
        return own.get(&key.into());
    }
    map.as_object().filter(|_| map.kind() == ValueKind::Map)?.get_value(&key.into())
}

/// Returns the items of a method's argument, through [`TAKE_ITEMS`].
fn argument_items(state: &mut State<'_, '_>, argument: &Value) -> Result<Vec<Value>, Error> {
    iterate(&state.apply_filter(TAKE_ITEMS, std::slice::from_ref(argument))?)
}

/// Collects the entries from the arguments of Python's `dict()` or `update()`. Each argument is a
/// map or a list of pairs. `take_items` reads such a list, and each pair.
pub(crate) fn entries_of(
    sources: &[Value],
    mut take_items: impl FnMut(&Value) -> Result<Vec<Value>, Error>,
) -> Result<IndexMap<Value, Value>, Error> {
    let mut entries = Vec::new();
    for source in sources {
        if source.kind() == ValueKind::Map {
            entries.extend(listed_pairs(source));
            continue;
        }
        for pair in take_items(source)? {
            let [key, value] = <[Value; 2]>::try_from(take_items(&pair)?).map_err(|_| {
                template_error("a dictionary can be built or updated only from pairs")
            })?;
            entries.push((key, value));
        }
    }
    Ok(entries.into_iter().map(|(key, value)| (key, to_mutable(&value))).collect())
}

/// Returns the address of a mutable list or map, like Python's `id()`. Returns `None` for any other
/// value.
pub(crate) fn identity(value: &Value) -> Option<usize> {
    let map = value.downcast_object::<Map>().map(|map| Arc::as_ptr(&map).addr());
    map.or_else(|| value.downcast_object::<List>().map(|list| Arc::as_ptr(&list).addr()))
}

/// Fails if putting `value` into `container` would create a cycle, because a cyclic value could be
/// neither printed nor compared.
pub(crate) fn check_acyclic(container: &Value, value: &Value) -> Result<(), Error> {
    // A view also shows the values that its map gets later.
    if let Some(view) = value.downcast_object_ref::<List>()
        && view.view != Some("dict_keys")
        && let Some(map) = view.viewed.upgrade()
    {
        return check_acyclic(container, &Value::from_dyn_object(map));
    }

    // A container without an address is one of minijinja's namespaces, so minijinja has to compare
    // it.
    let same = identity(container).map_or_else(
        || minijinja::tests::is_sameas(container, value),
        |address| identity(value) == Some(address),
    );

    match value.kind() {
        _ if same => Err(template_error(
            "a list or map cannot contain itself; in the template, insert a copy instead",
        )),
        ValueKind::Map => {
            pairs(value).iter().try_for_each(|(_, inner)| check_acyclic(container, inner))
        }
        ValueKind::Seq | ValueKind::Iterable => {
            value.try_iter()?.try_for_each(|inner| check_acyclic(container, &inner))
        }
        _ => Ok(()),
    }
}

/// Fails, as Python does, if `key` is or contains a list or map. Such a key could lead back to its
/// own map, which is locked while the key is hashed.
fn check_key(key: &Value) -> Result<(), Error> {
    if key.kind() == ValueKind::Map || identity(key).is_some() {
        return Err(template_error("a list or map cannot be the key of a dictionary"));
    }
    if key.kind() == ValueKind::Seq {
        return key.try_iter()?.try_for_each(|item| check_key(&item));
    }
    Ok(())
}

/// Returns the key-value pairs of a map in its order. Returns an empty list if `map` is not a map.
pub fn pairs(map: &Value) -> Vec<(Value, Value)> {
    if let Some(map) = map.downcast_object_ref::<Map>() {
        map.report_read(None);
        map.note_use(None);
        let entries = map.entries.read();
        return entries.iter().map(|(key, value)| (key.clone(), value.clone())).collect();
    }

    let keys = map.try_iter().ok().filter(|_| map.kind() == ValueKind::Map).into_iter().flatten();
    keys.map(|key| {
        let value = map.get_item(&key).unwrap_or_default();
        (key, value)
    })
    .collect()
}

/// Returns whether `value` is `opts` or a copy of it.
pub(crate) fn has_fallback(value: &Value) -> bool {
    value.downcast_object_ref::<Map>().is_some_and(|map| map.fallback.is_some())
}

/// Returns `value` for a template that goes through all of it. `opts` becomes a copy with the known
/// defaults, and causes a warning. Any other value is unchanged.
pub(crate) fn listed(value: &Value) -> Value {
    match value.downcast_object::<Map>() {
        Some(map) => Value::from_dyn_object(map.listed()),
        None => value.clone(),
    }
}

/// Returns the pairs of [`listed`]. Code that only carries or inspects a map uses [`pairs`].
pub(crate) fn listed_pairs(map: &Value) -> Vec<(Value, Value)> {
    pairs(&listed(map))
}

/// Returns the objects at any depth of `value`, including itself, without recording a read.
///
/// Each value within a list or map uses one unit of `budget`. Returns `None` if that is not enough.
pub(crate) fn objects_in(value: &Value, budget: &mut usize) -> Option<Vec<Value>> {
    let mut objects = Vec::from_iter(value.as_object().map(|_| value.clone()));
    let mut searched = 0;
    while let Some(object) = objects.get(searched) {
        let children: Vec<Value> = if let Some(map) = object.downcast_object_ref::<Map>() {
            map.entries.read().values().cloned().collect()
        } else if object.is_kwargs() {
            pairs(object).into_iter().map(|(_, child)| child).collect()
        } else if object.kind() == ValueKind::Seq && object.downcast_object_ref::<Range>().is_none()
        {
            iterate(object).unwrap_or_default()
        } else {
            Vec::new()
        };

        let rest = budget.checked_sub(children.len());
        *budget = rest.unwrap_or(0);
        if rest.is_none() {
            break;
        }
        objects.extend(children.into_iter().filter(|child| child.as_object().is_some()));
        searched += 1;
    }
    (searched == objects.len()).then_some(objects)
}

/// Returns `value` with minijinja's immutable lists and maps replaced by mutable ones, recursively.
/// Lists and maps that are already mutable are shared, not copied.
pub fn to_mutable(value: &Value) -> Value {
    let Some(object) = value.as_object() else { return value.clone() };
    if object.is::<Map>() || object.is::<List>() || value.is_tuple() || value.is_kwargs() {
        return value.clone();
    }

    match object.repr() {
        _ if has_own_behaviour(value) => value.clone(),
        ObjectRepr::Map => Map::value(
            pairs(value).into_iter().map(|(key, value)| (key, to_mutable(&value))).collect(),
            false,
        ),
        // The sum of two lists is an iterable in minijinja, but a list in Python.
        ObjectRepr::Seq | ObjectRepr::Iterable => List::value(
            value.try_iter().into_iter().flatten().map(|item| to_mutable(&item)).collect(),
        ),
        _ => value.clone(),
    }
}

/// Returns a copy of `value` that shares no list or map with the original.
pub fn deep_copy(value: &Value) -> Value {
    if let Some(map) = value.downcast_object_ref::<Map>() {
        // Cloning the entries and replacing their values avoids hashing the keys again.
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
        self.get_or_fallback(key)
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        self.note_use(None);
        Enumerator::Values(self.entries.read().keys().cloned().collect())
    }

    fn enumerator_len(self: &Arc<Self>) -> Option<usize> {
        self.note_use(None);
        Some(self.entries.read().len())
    }

    /// Implements the methods of Python's `dict`.
    ///
    /// A method that adds values first checks that the map would not contain itself. `to_mutable`
    /// converts lists and maps into types that a template can change in place.
    fn call_method(
        self: &Arc<Self>,
        state: &mut State<'_, '_>,
        name: &str,
        args: &[Value],
    ) -> Result<Value, Error> {
        let this = Value::from_dyn_object(self.clone());
        let none = Value::from(());
        if matches!(name, "pop" | "popitem" | "setdefault") {
            self.report_read(args.first());
        }
        if matches!(name, "pop" | "setdefault" | "move_to_end") {
            args.first().map_or(Ok(()), check_key)?;
        }

        match name {
            "get" => {
                let (key, default): (Value, Rest<Value>) = from_args(args)?;
                let found = self.read(&key).transpose()?;
                Ok(found.or_else(|| default.first().map(to_mutable)).unwrap_or(none))
            }
            "items" => Ok(List::view("dict_items", &self.listed())),
            "keys" => Ok(List::view("dict_keys", &self.listed())),
            "values" => Ok(List::view("dict_values", &self.listed())),
            "copy" => Ok(Self::copy_of(&this, self.entries(), self.ordered)),
            "fromkeys" => {
                let (keys, value): (Value, Option<Value>) = from_args(args)?;
                let value = value.map_or(none, |value| to_mutable(&value));
                let entries =
                    argument_items(state, &keys)?.into_iter().map(|key| (key, value.clone()));
                Ok(Self::value(entries.collect(), self.ordered))
            }
            "update" => {
                let new_entries = entries_of(args, |value| argument_items(state, value))?;
                new_entries.keys().try_for_each(check_key)?;
                new_entries.values().try_for_each(|value| check_acyclic(&this, value))?;
                self.with_entries(|entries| entries.extend(new_entries));
                Ok(none)
            }
            "pop" => {
                let (key, mut default): (Value, Rest<Value>) = from_args(args)?;
                self.store_fallback(&key)?;
                self.with_entries(|entries| entries.shift_remove(&key))
                    .or(default.pop())
                    .ok_or_else(|| template_error(format!("KeyError: {key:?}")))
            }
            "move_to_end" => {
                let (key,): (Value,) = from_args(args.get(..1).unwrap_or_default())?;
                let is_last = is_last(&args[1..])?;
                let moved = self.with_entries(|entries| {
                    let target = if is_last { entries.len().checked_sub(1)? } else { 0 };
                    entries.move_index(entries.get_index_of(&key)?, target);
                    Some(none)
                });
                moved.ok_or_else(|| template_error(format!("KeyError: {key:?}")))
            }
            "popitem" => {
                let is_last = is_last(args)?;
                let (key, value) = self
                    .with_entries(|entries| {
                        if is_last { entries.pop() } else { entries.shift_remove_index(0) }
                    })
                    .ok_or_else(|| template_error("popitem(): dictionary is empty"))?;
                Ok(tuple([key, value]))
            }
            "setdefault" => {
                let (key, default): (Value, Option<Value>) = from_args(args)?;
                let default = default.map_or(none, |value| to_mutable(&value));
                check_acyclic(&this, &default)?;
                self.store_fallback(&key)?;
                Ok(self.with_entries(|entries| entries.entry(key).or_insert(default).clone()))
            }
            "clear" => {
                self.with_entries(IndexMap::clear);
                Ok(none)
            }
            _ => Err(ErrorKind::UnknownMethod.into()),
        }
    }
}

/// The names of the methods of Python's `dict` that templates can call.
pub(crate) const MAP_METHODS: [&str; 12] = [
    "get",
    "items",
    "keys",
    "values",
    "copy",
    "update",
    "pop",
    "popitem",
    "setdefault",
    "clear",
    "fromkeys",
    "move_to_end",
];

/// Returns the argument `last` of a method of an ordered map, which is true by default.
fn is_last(args: &[Value]) -> Result<bool, Error> {
    let (given, named): (Option<Value>, Kwargs) = from_args(args)?;
    Ok(given.or(named.get::<Option<Value>>("last")?).is_none_or(|last| last.is_true()))
}

/// Converts a Python list index to a position from 0 to `length`. A negative index counts from the
/// end, and an index beyond either end is clamped.
fn clamp_index(index: i64, length: usize) -> usize {
    let length = length as i64;
    (if index < 0 { index + length } else { index }).clamp(0, length) as usize
}

impl Object for List {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Seq
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        self.current().read().get(key.as_usize()?).cloned()
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Values(self.items())
    }

    fn enumerator_len(self: &Arc<Self>) -> Option<usize> {
        // The length of a view needs no copy of its map's entries.
        match self.viewed.upgrade() {
            Some(map) => map.enumerator_len(),
            None => Some(self.items.read().len()),
        }
    }

    /// Implements the methods of Python's `list`.
    ///
    /// A method that adds items first checks that the list would not contain itself, and makes
    /// the items mutable. The lock is never held while items are compared.
    fn call_method(
        self: &Arc<Self>,
        state: &mut State<'_, '_>,
        name: &str,
        args: &[Value],
    ) -> Result<Value, Error> {
        let this = Value::from_dyn_object(self.clone());
        let none = Value::from(());
        match name {
            "append" => {
                let (item,): (Value,) = from_args(args)?;
                check_acyclic(&this, &item)?;
                let item = to_mutable(&item);
                self.with_items(|current| current.push(item));
                Ok(none)
            }
            "extend" => {
                let (more,): (Value,) = from_args(args)?;
                let more: Vec<Value> =
                    argument_items(state, &more)?.iter().map(to_mutable).collect();
                more.iter().try_for_each(|item| check_acyclic(&this, item))?;
                self.with_items(|current| current.extend(more));
                Ok(none)
            }
            "insert" => {
                let (index, item): (i64, Value) = from_args(args)?;
                check_acyclic(&this, &item)?;
                let item = to_mutable(&item);
                self.with_items(|current| current.insert(clamp_index(index, current.len()), item));
                Ok(none)
            }
            "pop" => {
                let (index,): (Option<i64>,) = from_args(args)?;
                let popped = self.with_items(|current| {
                    let index = index.unwrap_or(-1);
                    let start = if index < 0 { current.len() as i64 } else { 0 };
                    let position = usize::try_from(start + index).ok()?;
                    (position < current.len()).then(|| current.remove(position))
                });
                popped.ok_or_else(|| {
                    template_error(
                        "cannot pop from the list: it is empty, or the index is out of range",
                    )
                })
            }
            "remove" => {
                let (item,): (Value,) = from_args(args)?;
                let position = self.items().iter().position(|current| *current == item);
                let position =
                    position.ok_or_else(|| template_error("list.remove(x): x not in list"))?;
                self.with_items(|current| current.remove(position));
                Ok(none)
            }
            "index" => {
                let (item, start, end): (Value, Option<i64>, Option<i64>) = from_args(args)?;

                // A negative bound counts from the end.
                let items = self.items();
                let bound = |given: i64| if given < 0 { given + items.len() as i64 } else { given };
                let range = start.map_or(0, bound)..end.map_or(i64::MAX, bound);
                (0_i64..)
                    .zip(items.iter())
                    .find(|(position, current)| range.contains(position) && **current == item)
                    .map(|(position, _)| Value::from(position))
                    .ok_or_else(|| template_error(format!("{item:?} is not in list")))
            }
            "count" => {
                let (item,): (Value,) = from_args(args)?;
                Ok(self.items().iter().filter(|current| **current == item).count().into())
            }
            "isdisjoint" if self.is_view() => {
                let (others,): (Value,) = from_args(args)?;
                let items = self.items();
                Ok(iterate(&others)?.iter().all(|other| !items.contains(other)).into())
            }
            "sort" => {
                let (options,): (Kwargs,) = from_args(args)?;
                let reverse =
                    options.get::<Option<Value>>("reverse")?.unwrap_or_default().is_true();
                if options.get::<Option<Value>>("key")?.is_some() {
                    return Err(template_error(
                        "sort(key=…) is not supported; use the filter sort",
                    ));
                }
                options.assert_all_used()?;
                let mut items = self.items();
                sort(&mut items, |item| item.clone(), reverse)?;
                self.with_items(|current| *current = items);
                Ok(none)
            }
            "reverse" => {
                self.with_items(|current| current.reverse());
                Ok(none)
            }
            "copy" => Ok(Self::value(self.items())),
            "clear" => {
                self.with_items(Vec::clear);
                Ok(none)
            }
            _ => Err(ErrorKind::UnknownMethod.into()),
        }
    }
}

/// Returns the items that Python yields when it iterates over `value`. Fails for none, booleans,
/// numbers and undefined values.
pub(crate) fn iterate(value: &Value) -> Result<Vec<Value>, Error> {
    match value.kind() {
        ValueKind::String => {
            Ok(value.as_str().unwrap_or_default().chars().map(Value::from).collect())
        }
        ValueKind::None | ValueKind::Undefined | ValueKind::Number | ValueKind::Bool => {
            Err(template_error(format!("'{}' object is not iterable", value.kind())))
        }
        _ => Ok(value.try_iter()?.collect()),
    }
}

/// Sorts `items` by `key` as Python does, keeping equal items in their order. Fails if two keys
/// cannot be compared.
pub(crate) fn sort(
    items: &mut [Value],
    key: impl Fn(&Value) -> Value,
    reverse: bool,
) -> Result<(), Error> {
    let mut compare_error = None;
    items.sort_by(|a, b| {
        let (a, b) = if reverse { (key(b), key(a)) } else { (key(a), key(b)) };
        compare(&a, &b).unwrap_or_else(|error| {
            compare_error = Some(error);
            // `sort_by` may panic unless the order is total, so fall back to minijinja's order.
            a.cmp(&b)
        })
    });
    compare_error.map_or(Ok(()), Err)
}

/// Compares two values as Python's `<` does. Fails unless both are numbers, both strings, both
/// tuples or both lists.
pub(crate) fn compare(a: &Value, b: &Value) -> Result<Ordering, Error> {
    // Only values of the same class are comparable: numbers, strings, tuples and lists.
    let class = |value: &Value| match value.kind() {
        ValueKind::Bool | ValueKind::Number => 0,
        ValueKind::String => 1,
        ValueKind::Seq if value.is_tuple() => 2,
        ValueKind::Seq | ValueKind::Iterable => 3,
        _ => 4,
    };

    match (class(a), class(b)) {
        (0, 0) => {
            let number = |value: &Value| as_integer(value).map_or_else(|| value.clone(), integer);
            Ok(number(a).cmp(&number(b)))
        }
        (1, 1) => Ok(a.cmp(b)),
        (2, 2) | (3, 3) => {
            let a = iterate(a)?;
            let b = iterate(b)?;
            match a.iter().zip(&b).find(|(a, b)| a != b) {
                Some((a, b)) => compare(a, b),
                None => Ok(a.len().cmp(&b.len())),
            }
        }
        _ => Err(template_error(format!(
            "'<' not supported between instances of '{}' and '{}'",
            a.kind(),
            b.kind()
        ))),
    }
}
