//! Configures the C library's allocator, which RocksDB uses. The master's Rust code uses mimalloc
//! instead (ADR 10).

use std::ffi::c_int;

/// The parameter of `mallopt(3)` for the size from which a block gets a mapping of its own.
const M_MMAP_THRESHOLD: c_int = -3;

/// The size from which a freed block goes back to the kernel, in bytes. It is glibc's initial
/// value, and is below the step in which a write buffer grows.
const LARGE_BLOCK_BYTES: c_int = 128 * 1024;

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

#[cfg(test)]
mod tests {
    use super::*;
    use std::hint::black_box;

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
}
