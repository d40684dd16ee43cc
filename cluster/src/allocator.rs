//! Configures the C library's allocator, which RocksDB uses. The master's Rust code uses mimalloc
//! instead (ADR 10).

use std::ffi::c_int;
use std::io;
use std::thread;
use std::time::Duration;

/// The parameter of `mallopt(3)` for the size from which a block gets a mapping of its own.
const M_MMAP_THRESHOLD: c_int = -3;

/// The size from which a freed block goes back to the kernel, in bytes. It is glibc's initial
/// value, and is below the step in which a write buffer grows.
const LARGE_BLOCK_BYTES: c_int = 128 * 1024;

/// How often the master makes glibc return its free pages to the kernel.
const TRIM_INTERVAL: Duration = Duration::from_secs(10);

/// Makes glibc return each large block to the kernel when it is freed. Call it before any other
/// thread exists.
///
/// By default, glibc does so only for blocks that are larger than any that it has freed before.
/// Each thread then keeps the memory of all the write buffers and large values that it has ever
/// held at once.
#[expect(unsafe_code, reason = "rustix does not wrap mallopt")]
pub fn release_large_blocks() {
    unsafe extern "C" {
        /// Declared in `malloc.h`.
        fn mallopt(parameter: c_int, value: c_int) -> c_int;
    }

    // SAFETY: The call takes no pointers, and only changes a threshold under the allocator's lock.
    // It cannot fail with this value.
    unsafe { mallopt(M_MMAP_THRESHOLD, LARGE_BLOCK_BYTES) };
}

/// Starts the thread `saltern-trim`, which makes glibc return its free pages to the kernel every
/// ten seconds.
///
/// By itself, glibc returns only the free end of a heap, and it keeps up to eight heaps per core.
/// Every heap would thus stay at the largest size that it has ever had.
///
/// Fails if the thread cannot be started.
#[expect(clippy::disallowed_methods, reason = "the thread belongs to no runtime")]
pub fn release_free_pages_regularly() -> io::Result<()> {
    let trimmer = thread::Builder::new().name("saltern-trim".into()).spawn(|| {
        // This thread locks each heap in turn, so Raft's threads may have to wait for it.
        saltern_store::raise_priority();
        loop {
            thread::sleep(TRIM_INTERVAL);
            release_free_pages();
        }
    });
    trimmer.map(drop)
}

/// Returns the free pages of all of glibc's heaps to the kernel.
#[expect(unsafe_code, reason = "rustix does not wrap malloc_trim")]
fn release_free_pages() {
    unsafe extern "C" {
        /// Declared in `malloc.h`.
        fn malloc_trim(kept_bytes: usize) -> c_int;
    }

    // SAFETY: The call takes no pointers, and holds the lock of each heap while it works on it. Its
    // result only says whether any page was free.
    unsafe { malloc_trim(0) };
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;
    use std::hint::black_box;
    use std::os::unix::fs::FileExt;

    /// Returns whether `address` is in a writable mapping of this process.
    fn is_writable(address: usize) -> bool {
        let maps = std::fs::read_to_string("/proc/self/maps").unwrap();
        maps.lines().filter_map(|line| line.split_once(" rw")).any(|(range, _)| {
            let (start, end) = range.split_once('-').unwrap();
            let [start, end] = [start, end].map(|hex| usize::from_str_radix(hex, 16).unwrap());
            (start..end).contains(&address)
        })
    }

    /// The vectors stand in for RocksDB's buffers. Only the master's executable installs mimalloc,
    /// so in a test they come from glibc.
    #[test]
    fn a_large_block_goes_back_to_the_kernel_after_a_larger_one_was_freed() {
        release_large_blocks();
        drop(black_box(vec![1_u8; 16 << 20]));

        let block = black_box(vec![1_u8; 4 << 20]);
        let middle = block.as_ptr().addr() + block.len() / 2;
        assert!(is_writable(middle));
        drop(block);
        assert!(!is_writable(middle));
    }

    /// The kernel fills a page with zeros when it is used again, so the ones show which pages the
    /// process has kept.
    #[test]
    fn a_free_block_between_used_ones_goes_back_to_the_kernel() {
        let memory = File::open("/proc/self/mem").unwrap();
        let byte_at = |address: usize| {
            let mut byte = [0];
            memory.read_exact_at(&mut byte, address as u64).unwrap();
            byte[0]
        };

        let mut blocks = black_box(vec![vec![1_u8; 64 << 10]; 8]);
        blocks.sort_by_key(Vec::as_ptr);
        let freed = blocks.remove(4);
        let middle = freed.as_ptr().addr() + freed.len() / 2;
        drop(freed);
        assert_eq!(byte_at(middle), 1);

        release_free_pages();
        assert_eq!(byte_at(middle), 0);
        black_box(blocks);
    }
}
