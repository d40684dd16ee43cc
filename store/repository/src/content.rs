//! Decides which files of a tree have their content checked before they are published.
//!
//! The caller parses the SLS files, because this crate has no renderer.

use saltern_wire::target::Glob;
use std::ops::RangeInclusive;

/// The size in bytes of the largest SLS file whose syntax is checked.
pub const SLS_BYTES_MAX: u64 = 128 * 1024;

/// The first bytes of a Git LFS pointer file, and the range of its size in bytes.
const LFS_POINTER: (&[u8], RangeInclusive<u64>) =
    (b"version https://git-lfs.github.com/spec/", 120..=200);

/// The check that the content of a file needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContentCheck {
    /// The file need not be read.
    Unneeded,
    /// The file is an SLS file, but larger than [`SLS_BYTES_MAX`].
    TooLarge,
    /// The file may be a Git LFS pointer.
    Pointer,
    /// The file may be such a pointer, and its syntax is checked too.
    Syntax,
}

impl ContentCheck {
    /// Returns the check for the file at `path`, which has `size` bytes. `unchecked` has the globs
    /// of `sls_check_ignore`.
    pub fn of(path: &str, size: u64, unchecked: &[String]) -> Self {
        let is_exempt = || unchecked.iter().any(|glob| Glob::new(glob).matches(path));
        if path.ends_with(".sls") && !is_exempt() {
            if size > SLS_BYTES_MAX { Self::TooLarge } else { Self::Syntax }
        } else if LFS_POINTER.1.contains(&size) {
            Self::Pointer
        } else {
            Self::Unneeded
        }
    }
}

/// Returns a message if `content`, of the file at `path`, is a Git LFS pointer.
pub fn pointer_error(path: &str, content: &[u8]) -> Option<String> {
    content.starts_with(LFS_POINTER.0).then(|| {
        format!(
            "{path} is a Git LFS pointer instead of the file's content; run `git lfs pull`, then \
             `saltern files push`"
        )
    })
}
