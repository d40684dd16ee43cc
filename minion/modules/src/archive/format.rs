//! Lists and unpacks archives by running GNU `tar` or Info-ZIP's `unzip`.

use crate::host::Permissions;
use crate::{Access, Args, ArgumentError, FunctionError, Host, HostMut, Program};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Component, Path, PathBuf};

/// The format of an archive. Compression is not part of it, because `tar` detects that itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ArchiveFormat {
    Tar,
    Zip,
}

/// A file, directory or link in an archive.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ArchiveMember {
    pub(super) path: PathBuf,
    pub(super) kind: MemberKind,
}

/// The file type of an archive member. Links in a zip file count as files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum MemberKind {
    Directory,
    File,
    Link,
}

impl ArchiveFormat {
    /// Returns the format given by the `archive_format` argument, or else by one of the last two
    /// extensions of `file_name`.
    ///
    /// Fails if `archive_format` is neither `tar` nor `zip`, or if it is absent and the extension
    /// is unknown.
    pub(super) fn detect(args: &Args, file_name: &str) -> Result<Self, ArgumentError> {
        let name = file_name.to_lowercase();
        let mut extensions = args
            .choice("archive_format", &["tar", "zip"])?
            .into_iter()
            .chain(name.rsplit('.').take(2));
        let format = extensions.find_map(|extension| match extension {
            "tar" | "tgz" | "tbz" | "tbz2" | "txz" | "tlz" | "tzst" => Some(Self::Tar),
            "zip" => Some(Self::Zip),
            _ => None,
        });
        format.ok_or_else(|| {
            ArgumentError(format!(
                "cannot detect the archive format from the file name {file_name:?}; set \
                 archive_format to tar or zip"
            ))
        })
    }

    /// Returns the listing that `tar` or `unzip` prints for `archive`. The names are those that the
    /// members get when they are unpacked with the `options` argument.
    ///
    /// Fails if the options are malformed or the program cannot read the archive.
    pub(super) fn list(
        self,
        host: &Host,
        args: &Args,
        archive: &Path,
    ) -> Result<String, FunctionError> {
        let program = match self {
            Self::Tar => {
                // A value that is not an option is a command that decompresses the archive.
                let list_options = match args.non_empty_text("list_options")? {
                    Some(line) if !line.starts_with('-') => {
                        vec![format!("--use-compress-program={line}")]
                    }
                    _ => args.shell_words("list_options")?,
                };

                tar(args, archive)?.args(list_options).args([
                    "-tvP",
                    "--numeric-owner",
                    "--quoting-style=c",
                    "--show-transformed-names",
                ])
            }
            Self::Zip => unzip().arg("-Z1").path_arg("", archive, Access::Open),
        };

        host.query(&program)?.checked()
    }

    /// Parses a listing from [`Self::list`] into the members of the archive.
    ///
    /// Fails if any member has an absolute path or a `..` component, since it could be unpacked
    /// outside the target directory.
    pub(super) fn parse_members(self, list: &str) -> Result<Vec<ArchiveMember>, FunctionError> {
        let mut members = Vec::new();
        for line in list.lines() {
            // In tar's listing, the first character is the type: `V` is a volume label, `d` a
            // directory and `l` a symbolic link.
            let (path, kind) = match self {
                Self::Zip => (
                    line.into(),
                    if line.ends_with('/') { MemberKind::Directory } else { MemberKind::File },
                ),
                Self::Tar if line.starts_with('V') => continue,
                Self::Tar if line.starts_with('d') => {
                    (parse_quoted_path(line), MemberKind::Directory)
                }
                Self::Tar => (
                    parse_quoted_path(line),
                    if line.starts_with('l') { MemberKind::Link } else { MemberKind::File },
                ),
            };

            if path.has_root() || path.components().any(|part| part == Component::ParentDir) {
                return Err(FunctionError::Failed(format!(
                    "Refusing to use the archive: its member {} would be extracted outside the \
                     target directory. Check where the archive came from",
                    path.display()
                )));
            }

            // Remove `.` components, and skip the entry for the target directory itself.
            let path: PathBuf =
                path.components().filter(|part| *part != Component::CurDir).collect();
            if path.file_name().is_some() {
                members.push(ArchiveMember { path, kind });
            }
        }

        Ok(members)
    }

    /// Unpacks `archive` into the existing directory `dir`, overwriting files that are already
    /// there.
    ///
    /// `members` is the archive's listing. It is used to check that no other user has redirected
    /// the directories that will be written to with a symbolic link.
    ///
    /// Fails if an argument is malformed, there is such a link, or the program exits with an error.
    pub(super) fn unpack(
        self,
        host: &HostMut,
        args: &Args,
        archive: &Path,
        members: &[ArchiveMember],
        dir: &Path,
    ) -> Result<(), FunctionError> {
        let program = match self {
            Self::Tar => tar(args, archive)?.arg("-x"),
            Self::Zip => {
                // Pass the password in the environment, where other users cannot read it. Always
                // pass a password, so that unzip never prompts for one.
                let password = args.non_empty_text("password")?.unwrap_or_else(|| "none".into());
                let password =
                    if password.contains(char::is_whitespace) || password.starts_with('"') {
                        format!("-P \"{}\"", password.replace('\\', r"\\").replace('"', "\\\""))
                    } else {
                        format!("-P {password}")
                    };

                // `-o` overwrites without asking, `-d .` unpacks into the working directory, and
                // `-x` precedes the excluded names.
                let excluded = super::comma_separated(args, "excludes")?;
                let unzip = unzip()
                    .env("UNZIP", password)
                    .arg("-o")
                    .args(args.shell_words("options")?)
                    .args(["-d", "."]);
                unzip
                    .path_arg("", archive, Access::Open)
                    .args((!excluded.is_empty()).then_some("-x"))
                    .args(excluded)
            }
        };

        let program = program
            .uses(parents(members.iter().map(|member| member.path.as_path())), Access::ByName);
        let program = program
            .runas(args.text("runas")?)
            .cwd(Some(host.followed_path(dir).display().to_string()));
        host.run(&program)?.checked().map(drop)
    }
}

impl ArchiveMember {
    /// Returns the member's path as a string, with a trailing slash for a directory.
    pub(super) fn name(&self) -> String {
        format!(
            "{}{}",
            self.path.display(),
            if self.kind == MemberKind::Directory { "/" } else { "" }
        )
    }
}

/// Gives the `members` that were unpacked into `dir` the default modes of new files and
/// directories.
///
/// Fails if a mode cannot be set.
pub(super) fn reset_modes<'a>(
    host: &HostMut,
    dir: &Path,
    members: impl IntoIterator<Item = &'a ArchiveMember>,
) -> Result<(), FunctionError> {
    for member in members {
        let mode = if member.kind == MemberKind::Directory { 0o777 } else { 0o666 } & !host.umask();
        host.set_permissions_below(dir, &dir.join(&member.path), None, Permissions::mode(mode))?;
    }
    Ok(())
}

/// Returns the top-level files and directories of an archive, sorted. A directory is included even
/// if the archive has entries only for its contents.
pub(super) fn top_level(members: &[ArchiveMember]) -> Vec<ArchiveMember> {
    let top = |member: &ArchiveMember| {
        let path: PathBuf = member.path.iter().take(1).collect();
        ArchiveMember {
            kind: if path == member.path { member.kind } else { MemberKind::Directory },
            path,
        }
    };
    members.iter().map(top).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Returns the parent directories of `members`, as relative paths.
///
/// Callers must check these directories for symlinks. An archive need not list them, and `tar` and
/// `unzip` write through a symlink that is in the place of such a directory.
pub(super) fn parents<'a>(members: impl Iterator<Item = &'a Path>) -> BTreeSet<&'a Path> {
    members
        .filter_map(Path::parent)
        .map(|parent| parent.strip_prefix("/").unwrap_or(parent))
        .collect()
}

/// Splits the `options` argument into arguments for `tar`, and removes the short options whose
/// letters are in `dropped`.
///
/// A first argument in the old style, such as `xzf`, gets a leading dash. `--extract` and `--get`
/// count as `-x`.
///
/// Fails if `options` cannot be split.
pub(super) fn tar_options(args: &Args, dropped: &str) -> Result<Vec<String>, ArgumentError> {
    let mut words = args.shell_words("options")?;
    for (index, word) in words.iter_mut().enumerate() {
        let letters = if matches!(word.as_str(), "--extract" | "--get") {
            Some("x")
        } else {
            word.strip_prefix('-')
        };
        let letters = if index == 0 { letters.or(Some(word.as_str())) } else { letters };
        if let Some(letters) = letters.filter(|letters| letters.chars().all(char::is_alphabetic)) {
            *word = format!("-{}", letters.replace(|letter| dropped.contains(letter), ""));
        }
    }

    words.retain(|word| word != "-");
    Ok(words)
}

/// Builds a `tar` command that reads `archive`, with the caller's `options` except `-x`, `-v` and
/// `-f`.
fn tar(args: &Args, archive: &Path) -> Result<Program, ArgumentError> {
    Ok(Program::new("tar")
        .arg("--force-local")
        .path_arg("--file=", archive, Access::Open)
        .args(tar_options(args, "xvf")?))
}

fn unzip() -> Program {
    Program::new("unzip").env("LC_CTYPE", "C.UTF-8")
}

/// Returns the first double-quoted string in `line` as a path, with its C escape sequences decoded.
/// This is how `tar --quoting-style=c` prints names.
pub(super) fn parse_quoted_path(line: &str) -> PathBuf {
    let mut rest = line.split_once('"').unwrap_or_default().1.as_bytes();
    let mut name = Vec::new();
    loop {
        let (byte, len) = match rest {
            [] | [b'"', ..] => return OsString::from_vec(name).into(),
            // Three octal digits.
            [b'\\', a @ b'0'..=b'3', b, c, ..] => ((a & 7) << 6 | (b & 7) << 3 | c & 7, 4),
            // `\a` to `\r` are the bytes 7 to 13. Any other escaped character is literal.
            [b'\\', escaped, ..] => {
                let control = (7..).zip(b"abtnvfr").find(|(_, letter)| *letter == escaped);
                (control.map_or(*escaped, |(code, _)| code), 2)
            }
            [byte, ..] => (*byte, 1),
        };

        name.push(byte);
        rest = &rest[len..];
    }
}
