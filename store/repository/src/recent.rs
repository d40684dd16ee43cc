//! A cache by object id with a bound on its weight. What was not used for longest goes first.

use parking_lot::Mutex;
use saltern_wire::files::ObjectId;
use std::collections::BTreeMap;

/// Values by object id. It can be shared between threads.
pub struct Recent<V> {
    weight_max: u64,
    inner: Mutex<Inner<V>>,
}

struct Inner<V> {
    /// Id, value and weight, by the number of the last use.
    by_use: BTreeMap<u64, (ObjectId, V, u64)>,
    uses: BTreeMap<ObjectId, u64>,
    weight: u64,
}

impl<V: Clone> Recent<V> {
    /// Makes an empty cache whose values may weigh `weight_max` together.
    pub fn new(weight_max: u64) -> Self {
        Self { weight_max, inner: Mutex::new(Inner { by_use: BTreeMap::new(), uses: BTreeMap::new(), weight: 0 }) }
    }

    /// Returns the value of `id`, and marks it as used.
    pub fn get(&self, id: ObjectId) -> Option<V> {
        let mut inner = self.inner.lock();
        let (value, weight) = inner.take(id)?;
        inner.put(id, value.clone(), weight);
        Some(value)
    }

    /// Gives the value that is kept now: one that was there before stays.
    pub fn insert(&self, id: ObjectId, value: V, weight: u64) -> V {
        let mut inner = self.inner.lock();
        let (value, weight) = inner.take(id).unwrap_or((value, weight));
        while inner.weight + weight > self.weight_max
            && let Some(oldest) = inner.by_use.values().next().map(|(id, ..)| *id)
        {
            inner.take(oldest);
        }
        inner.put(id, value.clone(), weight);
        value
    }

    /// Drops the value of `id`.
    pub fn remove(&self, id: ObjectId) {
        self.inner.lock().take(id);
    }
}

impl<V> Inner<V> {
    fn take(&mut self, id: ObjectId) -> Option<(V, u64)> {
        let (_, value, weight) = self.by_use.remove(&self.uses.remove(&id)?)?;
        self.weight -= weight;
        Some((value, weight))
    }

    fn put(&mut self, id: ObjectId, value: V, weight: u64) {
        let number = self.by_use.last_key_value().map_or(0, |(last, _)| last + 1);
        self.by_use.insert(number, (id, value, weight));
        self.uses.insert(id, number);
        self.weight += weight;
    }
}
