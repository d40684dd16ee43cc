//! Loads the repository's text files for the checks, and strips comments and string literals from
//! Rust code.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// A text file of the repository.
#[derive(Debug, Clone)]
pub struct File {
    /// The path relative to the repository's root, with forward slashes.
    pub path: String,
    /// The content of the file.
    pub text: String,
    /// Whether the file has an execute permission bit.
    pub executable: bool,
}

impl File {
    /// Creates an in-memory file, for testing that a check finds a violation.
    pub fn fake(path: &str, text: &str) -> Self {
        Self { path: path.into(), text: text.into(), executable: false }
    }

    /// Returns whether the file is Rust source code.
    pub fn is_rust(&self) -> bool {
        self.path.ends_with(".rs")
    }

    /// Returns the file's lines with their numbers, starting at 1.
    pub fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        self.text.lines().enumerate().map(|(at, line)| (at + 1, line))
    }
}

/// The hidden directories that belong to the repository. Any other hidden directory belongs to a
/// tool and is skipped.
const TRACKED_HIDDEN_DIRS: [&str; 4] = [".cargo", ".ci", ".config", ".github"];

/// The machine-specific file that `ops/setup` generates. Version control ignores it, and so do the
/// checks.
const GENERATED_CONFIG: &str = ".cargo/rocksdb.toml";

/// Returns every text file of the repository, sorted by path. Skips build output, the hidden
/// directories of tools, and files that are not UTF-8, such as binary test data.
pub fn repository() -> Vec<File> {
    let root =
        Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("jepsen/ lies in the repository");
    let mut files = Vec::new();
    collect(root, root, &mut files);
    files.sort_by(|a, b| a.path.cmp(&b.path));
    files
}

/// Returns the names of the repository's top-level directories, except hidden ones and `target`.
pub fn top_dirs() -> Vec<String> {
    let root =
        Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("jepsen/ lies in the repository");
    let entries = std::fs::read_dir(root)
        .expect("the root can be listed")
        .map(|entry| entry.expect("the root can be listed"));
    let dirs = entries
        .filter(|entry| entry.path().is_dir())
        .map(|entry| entry.file_name().to_string_lossy().into_owned());
    dirs.filter(|name| !name.starts_with('.') && name != "target").collect()
}

/// Appends the text files under `dir` to `files`, recursively, with paths relative to `root`.
fn collect(root: &Path, dir: &Path, files: &mut Vec<File>) {
    for entry in std::fs::read_dir(dir).expect("a directory can be listed") {
        let entry = entry.expect("a directory can be listed");
        let path = entry.path();
        let name = entry.file_name();

        let kind = entry.file_type().expect("a file has a type");
        let name = name.to_string_lossy();
        let is_build_output = dir == root && name == "target";
        let is_tracked =
            !is_build_output && (!name.starts_with('.') || TRACKED_HIDDEN_DIRS.contains(&&*name));
        if kind.is_dir() && is_tracked {
            collect(root, &path, files);
        } else if kind.is_file() && !path.ends_with(GENERATED_CONFIG) {
            // An image is listed without its content, so that links to it can be checked.
            let text = match std::fs::read_to_string(&path) {
                Ok(text) => text,
                Err(_) if name.ends_with(".png") => String::new(),
                Err(_) => continue,
            };
            let executable =
                entry.metadata().is_ok_and(|meta| meta.permissions().mode() & 0o111 != 0);
            let path = path
                .strip_prefix(root)
                .expect("it lies below the root")
                .to_string_lossy()
                .into_owned();
            files.push(File { path, text, executable });
        }
    }
}

/// Returns Rust `source` with comments and string and character literals replaced by spaces. Line
/// breaks are kept, so line numbers stay the same.
pub fn strip_comments_and_literals(source: &str) -> String {
    let chars: Vec<char> = source.chars().collect();
    let mut out = String::with_capacity(source.len());
    let mut at = 0;
    while at < chars.len() {
        // Measure the comment or literal that starts here. A length of 0 means ordinary code.
        let len = match chars[at] {
            '/' if chars.get(at + 1) == Some(&'/') => {
                length_until(&chars, at, |chars, at| chars[at] == '\n')
            }
            '/' if chars.get(at + 1) == Some(&'*') => block_comment_length(&chars, at),
            '"' => string_length(&chars, at),
            // An `r` may begin a raw string unless it continues an identifier. `br` begins a raw
            // byte string.
            'r' if at == 0 || !is_identifier_char(chars[at - 1]) || chars[at - 1] == 'b' => {
                raw_string_length(&chars, at).unwrap_or(0)
            }
            '\'' => char_literal_length(&chars, at).unwrap_or(0),
            _ => 0,
        };

        if len == 0 {
            out.push(chars[at]);
            at += 1;
        } else {
            out.extend(chars[at..at + len].iter().map(|c| if *c == '\n' { '\n' } else { ' ' }));
            at += len;
        }
    }

    out
}

/// Returns whether `c` can be part of an identifier.
pub fn is_identifier_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Returns whether `line` contains `word` on its own, and not only as part of a longer identifier.
pub fn contains_word(line: &str, word: &str) -> bool {
    line.match_indices(word).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        let after = line[at + word.len()..].chars().next();
        !before.is_some_and(is_identifier_char) && !after.is_some_and(is_identifier_char)
    })
}

/// Returns the number of characters from index `from` up to the first index that satisfies `end`,
/// or up to the end of `chars`.
fn length_until(chars: &[char], from: usize, end: impl Fn(&[char], usize) -> bool) -> usize {
    (from..chars.len()).find(|at| end(chars, *at)).unwrap_or(chars.len()) - from
}

/// Returns the length of the block comment that starts at `from`, including nested comments.
fn block_comment_length(chars: &[char], from: usize) -> usize {
    let mut depth = 0;
    let mut at = from;
    while at + 1 < chars.len() {
        match (chars[at], chars[at + 1]) {
            ('/', '*') => depth += 1,
            ('*', '/') => depth -= 1,
            _ => {
                at += 1;
                continue;
            }
        }

        at += 2;
        if depth == 0 {
            return at - from;
        }
    }

    chars.len() - from
}

/// Returns the length of the string literal that starts at `from`, including its quotes.
fn string_length(chars: &[char], from: usize) -> usize {
    let mut at = from + 1;
    while at < chars.len() && chars[at] != '"' {
        at += if chars[at] == '\\' { 2 } else { 1 };
    }
    (at + 1).min(chars.len()) - from
}

/// Returns the length of the raw string literal (`r"…"` or `r#"…"#`) whose `r` is at `from`, or
/// `None` if no raw string starts there.
fn raw_string_length(chars: &[char], from: usize) -> Option<usize> {
    let hashes = length_until(chars, from + 1, |chars, at| chars[at] != '#');
    if chars.get(from + 1 + hashes) != Some(&'"') {
        return None;
    }

    let body = from + 2 + hashes;
    let closed = |chars: &[char], at: usize| {
        chars[at] == '"'
            && chars.len() > at + hashes
            && chars[at + 1..=at + hashes].iter().all(|c| *c == '#')
    };
    Some((body + length_until(chars, body, closed) + 1 + hashes).min(chars.len()) - from)
}

/// Returns the length of the character literal (such as `'x'` or `'\n'`) that starts at `from`, or
/// `None` if the quote starts a lifetime.
fn char_literal_length(chars: &[char], from: usize) -> Option<usize> {
    match (chars.get(from + 1)?, chars.get(from + 2)) {
        ('\\', _) => Some(length_until(chars, from + 3, |chars, at| chars[at] == '\'') + 4)
            .filter(|len| from + len <= chars.len()),
        (_, Some('\'')) => Some(3),
        _ => None,
    }
}
