//! A cache by object id with a bound on its total weight. It evicts the least recently used value.

use lru::LruCache;
use saltern_system::lock::Mutex;
use saltern_wire::files::ObjectId;

/// A thread-safe LRU cache, keyed by git object id and bounded by the total weight of its values.
pub struct ObjectCache<V> {
    weight_max: u64,
    inner: Mutex<Inner<V>>,
}

struct Inner<V> {
    /// Each value with its weight.
    entries: LruCache<ObjectId, (V, u64)>,
    /// The sum of the weights in `entries`.
    weight: u64,
}

impl<V: Clone> ObjectCache<V> {
    /// Creates an empty cache whose values may have a total weight of `weight_max`.
    pub fn new(weight_max: u64) -> Self {
        let inner = Inner { entries: LruCache::unbounded(), weight: 0 };
        Self { weight_max, inner: Mutex::new(inner) }
    }

    /// Returns the value of `id`, and marks it as used.
    pub fn get(&self, id: ObjectId) -> Option<V> {
        self.inner.lock().entries.get(&id).map(|(value, _)| value.clone())
    }

    /// Caches `value` and returns it. If `id` is cached already, returns the cached value instead.
    ///
    /// A value that is heavier than the whole cache evicts all others, and is still cached.
    pub fn insert(&self, id: ObjectId, value: V, weight: u64) -> V {
        let mut inner = self.inner.lock();
        if let Some((cached, _)) = inner.entries.get(&id) {
            return cached.clone();
        }

        while inner.weight + weight > self.weight_max
            && let Some((_, (_, evicted_weight))) = inner.entries.pop_lru()
        {
            inner.weight -= evicted_weight;
        }

        inner.entries.put(id, (value.clone(), weight));
        inner.weight += weight;
        value
    }

    /// Drops the value of `id`.
    pub fn remove(&self, id: ObjectId) {
        let mut inner = self.inner.lock();
        if let Some((_, weight)) = inner.entries.pop(&id) {
            inner.weight -= weight;
        }
    }
}
