//! Listing and unpacking, by GNU `tar` and Info-ZIP's `unzip`.

use crate::{Access, Args, ArgumentError, FunctionError, Host, HostMut, Program};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Component, Path, PathBuf};

/// A kind of archive. `tar` finds the compression out by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Tar,
    Zip,
}

/// One thing in an archive.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Member {
    pub(super) path: PathBuf,
    pub(super) kind: Kind,
}

/// What a member is. The links of a zip file count as files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Directory,
    File,
    Link,
}

impl Format {
    /// The one that `archive_format` names, or else the file's name.
    pub(super) fn of(args: &Args, file_name: &str) -> Result<Self, ArgumentError> {
        let name = file_name.to_lowercase();
        let mut endings = args
            .choice("archive_format", &["tar", "zip"])?
            .into_iter()
            .chain(name.rsplit('.').take(2));
        let format = endings.find_map(|ending| match ending {
            "tar" | "tgz" | "tbz" | "tbz2" | "txz" | "tlz" | "tzst" => Some(Self::Tar),
            "zip" => Some(Self::Zip),
            _ => None,
        });
        format.ok_or_else(|| {
            ArgumentError(format!(
                "the name {file_name:?} does not tell the format: set archive_format to tar or zip"
            ))
        })
    }

    /// The program's list of an archive, with the names that `options` would unpack it to.
    pub(super) fn list(
        self,
        host: &Host,
        args: &Args,
        archive: &Path,
    ) -> Result<String, FunctionError> {
        let program = match self {
            Self::Tar => {
                let more = match args.filled_text("list_options")? {
                    Some(line) if !line.starts_with('-') => {
                        vec![format!("--use-compress-program={line}")]
                    }
                    _ => args.words("list_options")?,
                };

                tar(args, archive)?.args(more).args([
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

    /// Reads such a list. An archive with a member that would land outside its directory is refused
    /// as a whole.
    pub(super) fn members(self, list: &str) -> Result<Vec<Member>, FunctionError> {
        let mut members = Vec::new();
        for line in list.lines() {
            let (path, kind) = match self {
                Self::Zip => {
                    (line.into(), if line.ends_with('/') { Kind::Directory } else { Kind::File })
                }
                Self::Tar if line.starts_with('V') => continue,
                Self::Tar if line.starts_with('d') => (unquoted(line), Kind::Directory),
                Self::Tar => {
                    (unquoted(line), if line.starts_with('l') { Kind::Link } else { Kind::File })
                }
            };

            if path.has_root() || path.components().any(|part| part == Component::ParentDir) {
                return Err(FunctionError::Failed(format!(
                    "The archive holds {}, which leads out of its directory: do not trust it",
                    path.display()
                )));
            }

            let path: PathBuf =
                path.components().filter(|part| *part != Component::CurDir).collect();
            members.extend(path.file_name().is_some().then_some(Member { path, kind }));
        }

        Ok(members)
    }

    /// Unpacks `members` into an existing directory, over what is there.
    pub(super) fn unpack(
        self,
        host: &HostMut,
        args: &Args,
        archive: &Path,
        members: &[Member],
        dir: &Path,
    ) -> Result<(), FunctionError> {
        let program = match self {
            Self::Tar => tar(args, archive)?.arg("-x"),
            Self::Zip => {
                // In the environment, where other users cannot read it; always one, so that unzip
                // never asks.
                let password = args.filled_text("password")?.unwrap_or_else(|| "none".into());
                let password =
                    if password.contains(char::is_whitespace) || password.starts_with('"') {
                        format!("-P \"{}\"", password.replace('\\', r"\\").replace('"', "\\\""))
                    } else {
                        format!("-P {password}")
                    };

                let excluded = super::names(args, "excludes")?;
                let unzip = unzip()
                    .env("UNZIP", password)
                    .arg("-o")
                    .args(args.words("options")?)
                    .args(["-d", "."]);
                unzip
                    .path_arg("", archive, Access::Open)
                    .args((!excluded.is_empty()).then_some("-x"))
                    .args(excluded)
            }
        };

        let program = program
            .uses(parents(members.iter().map(|member| member.path.as_path())), Access::ByName);
        let program =
            program.runas(args.text("runas")?).cwd(Some(host.followed(dir).display().to_string()));
        host.run(&program)?.checked().map(drop)
    }
}

impl Member {
    /// Its name, with a slash behind that of a directory.
    pub(super) fn name(&self) -> String {
        format!("{}{}", self.path.display(), if self.kind == Kind::Directory { "/" } else { "" })
    }
}

/// The things at the top of an archive, whether or not it has entries for its directories.
pub(super) fn top_level(members: &[Member]) -> Vec<Member> {
    let top = |member: &Member| {
        let path: PathBuf = member.path.iter().take(1).collect();
        Member { kind: if path == member.path { member.kind } else { Kind::Directory }, path }
    };
    members.iter().map(top).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Returns the directories that hold `members`. An archive need not list them, and the programs
/// write through a link in their place.
pub(super) fn parents<'a>(members: impl Iterator<Item = &'a Path>) -> BTreeSet<&'a Path> {
    members
        .filter_map(Path::parent)
        .map(|parent| parent.strip_prefix("/").unwrap_or(parent))
        .collect()
}

/// The words of `options`, without the short options in `dropped`. A first word of letters, such as
/// `xzf`, gets a dash.
pub(super) fn tar_options(args: &Args, dropped: &str) -> Result<Vec<String>, ArgumentError> {
    let mut words = args.words("options")?;
    for (at, word) in words.iter_mut().enumerate() {
        let letters = if matches!(word.as_str(), "--extract" | "--get") {
            Some("x")
        } else {
            word.strip_prefix('-')
        };
        if let Some(letters) =
            letters.or((at == 0).then_some(word)).filter(|it| it.chars().all(char::is_alphabetic))
        {
            *word = format!("-{}", letters.replace(|letter| dropped.contains(letter), ""));
        }
    }

    words.retain(|word| word != "-");
    Ok(words)
}

fn tar(args: &Args, archive: &Path) -> Result<Program, ArgumentError> {
    Ok(Program::new("tar")
        .arg("--force-local")
        .path_arg("--file=", archive, Access::Open)
        .args(tar_options(args, "xvf")?))
}

fn unzip() -> Program {
    Program::new("unzip").env("LC_CTYPE", "C.UTF-8")
}

/// The first text of a line that is quoted as in C.
pub(super) fn unquoted(line: &str) -> PathBuf {
    let mut rest = line.split_once('"').unwrap_or_default().1.as_bytes();
    let mut name = Vec::new();
    loop {
        let (byte, len) = match rest {
            [] | [b'"', ..] => return OsString::from_vec(name).into(),
            [b'\\', a @ b'0'..=b'3', b, c, ..] => ((a & 7) << 6 | (b & 7) << 3 | c & 7, 4),
            [b'\\', sign, ..] => {
                ((7..).zip(b"abtnvfr").find(|it| it.1 == sign).map_or(*sign, |it| it.0), 2)
            }
            [byte, ..] => (*byte, 1),
        };

        name.push(byte);
        rest = &rest[len..];
    }
}
