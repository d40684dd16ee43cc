//! Filters that draw random values. The numbers come from the [`Host`], unless the template gives a
//! seed.
//!
//! With a seed, `random_sample` and `random_shuffle` choose the same items as Salt does. A tree
//! relies on that to spread minions over servers, so any other order would change its files.

use super::{Arguments, Result, add_filter, digest};
use crate::data::{Value, ValueKind, iterate, list_of, python_str, template_error};
use crate::jinja::{Host, current_host};
use minijinja::Environment;
use sha2::{Digest, Sha512};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The number of words in the state of MT19937.
const STATE_WORDS: usize = 624;

/// A source of random numbers.
enum Generator {
    Host(Arc<dyn Host>),
    Seeded(MersenneTwister),
}

/// The generator MT19937 by Matsumoto and Nishimura, which Python's module `random` uses. Its
/// numbers are predictable.
struct MersenneTwister {
    state: Vec<u32>,
    /// The index of the word in `state` that is replaced next.
    next: usize,
}

impl Generator {
    /// Creates the generator for the argument `seed` at `position`. Fails if the seed is neither a
    /// string nor none.
    fn for_seed(arguments: &Arguments, position: usize) -> Result<Self> {
        let Some(seed) = arguments.get(position, "seed").filter(|seed| !seed.is_none()) else {
            return Ok(Self::Host(current_host()?));
        };
        let seed = seed.as_bytes().ok_or_else(|| {
            template_error("the seed of random_sample and random_shuffle must be a string")
        })?;

        // Salt gives Python the seed's digest in hexadecimal. Python appends the digest of that
        // text, and reads all bytes as one big-endian number.
        let mut bytes = hex::encode(Sha512::digest(seed)).into_bytes();
        let appended = Sha512::digest(&bytes);
        bytes.extend_from_slice(&appended);
        let to_word =
            |chunk: &[u8]| chunk.iter().fold(0, |word, byte| (word << 8) | u32::from(*byte));
        let key: Vec<u32> = bytes.rchunks(4).map(to_word).collect();
        Ok(Self::Seeded(MersenneTwister::new(&key)))
    }

    /// Returns a number from 0 to `bound - 1`. `bound` must be from 1 to `u32::MAX`.
    fn below(&mut self, bound: usize) -> usize {
        match self {
            Self::Host(host) => (host.random() % bound as u64) as usize,
            Self::Seeded(twister) => loop {
                let number = (twister.next_word() >> (bound as u32).leading_zeros()) as usize;
                if number < bound {
                    break number;
                }
            },
        }
    }

    /// Returns `size` different items of `items`, which must have at least that many.
    fn sample(&mut self, mut items: Vec<Value>, size: usize) -> Vec<Value> {
        // Python picks one of two algorithms by the memory that they need, and they use the numbers
        // differently.
        let mut table_size = 0;
        if size > 5 {
            table_size = 1;
            while table_size < size * 3 {
                table_size *= 4;
            }
        }
        let removes_chosen_items = items.len() <= 21 + table_size;

        let mut sample = Vec::new();
        let mut chosen = BTreeSet::new();
        while sample.len() < size {
            let index = self.below(items.len());
            if removes_chosen_items {
                sample.push(items.swap_remove(index));
            } else if chosen.insert(index) {
                sample.push(items[index].clone());
            }
        }
        sample
    }
}

impl MersenneTwister {
    /// Creates a generator as the reference implementation's `init_by_array` does. `key` must have
    /// from 1 to [`STATE_WORDS`] words.
    fn new(key: &[u32]) -> Self {
        let scramble = |word: u32, factor: u32| (word ^ (word >> 30)).wrapping_mul(factor);

        let mut state = vec![19_650_218_u32; STATE_WORDS];
        for at in 1..STATE_WORDS {
            state[at] = scramble(state[at - 1], 1_812_433_253).wrapping_add(at as u32);
        }

        // The first round mixes in the key, and the second round spreads it over the state.
        let mut at = 1;
        for step in 0..2 * STATE_WORDS - 1 {
            state[at] = if step < STATE_WORDS {
                let key_index = step % key.len();
                let added = key[key_index].wrapping_add(key_index as u32);
                (state[at] ^ scramble(state[at - 1], 1_664_525)).wrapping_add(added)
            } else {
                (state[at] ^ scramble(state[at - 1], 1_566_083_941)).wrapping_sub(at as u32)
            };

            at += 1;
            if at == STATE_WORDS {
                state[0] = state[STATE_WORDS - 1];
                at = 1;
            }
        }

        state[0] = 0x8000_0000;
        Self { state, next: 0 }
    }

    fn next_word(&mut self) -> u32 {
        let at = self.next;
        self.next = (at + 1) % STATE_WORDS;

        let joined = (self.state[at] & 0x8000_0000) | (self.state[self.next] & 0x7fff_ffff);
        let twisted = (joined >> 1) ^ ((joined & 1) * 0x9908_b0df);
        let mut word = self.state[(at + 397) % STATE_WORDS] ^ twisted;
        self.state[at] = word;

        word ^= word >> 11;
        word ^= (word << 7) & 0x9d2c_5680;
        word ^= (word << 15) & 0xefc6_0000;
        word ^ (word >> 18)
    }
}

/// Registers the filters for random samples, digests and MAC addresses.
pub(super) fn register(environment: &mut Environment<'_>) {
    add_filter(environment, &["random_shuffle"], |value, arguments| {
        let items = population(&value)?;
        let size = items.len();
        Ok(list_of(Generator::for_seed(arguments, 0)?.sample(items, size)))
    });

    add_filter(environment, &["random_sample"], |value, arguments| {
        let items = population(&value)?;
        let size = arguments.required(0, "size")?.as_usize().filter(|size| *size <= items.len());
        let size = size.ok_or_else(|| {
            template_error("the size of random_sample must be from 0 to the number of items")
        })?;
        Ok(list_of(Generator::for_seed(arguments, 1)?.sample(items, size)))
    });

    // `random_hash` hashes the decimal form of a number from 0 to the filtered value.
    add_filter(environment, &["random_hash", "rand_str"], |value, arguments| {
        let largest = u64::try_from(value)
            .map_err(|_| template_error("the filter random_hash needs a non-negative integer"))?;
        let number = u128::from(current_host()?.random()) % (u128::from(largest) + 1);
        let algorithm = arguments.truthy(0, "hash_type").map(|name| python_str(&name));
        digest(algorithm.as_deref().unwrap_or("md5"), number.to_string().as_bytes())
    });

    add_filter(environment, &["gen_mac"], |value, _| {
        let [first, second, third, ..] = current_host()?.random().to_le_bytes();
        Ok(format!("{}:{first:02X}:{second:02X}:{third:02X}", python_str(&value)).into())
    });
}

/// Returns the items to choose from. Fails unless `value` is a list or a string.
fn population(value: &Value) -> Result<Vec<Value>> {
    if value.kind() == ValueKind::Map {
        return Err(template_error(
            "random_sample and random_shuffle need a list; convert the dictionary with `list`",
        ));
    }
    iterate(value)
}
