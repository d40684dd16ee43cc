//! `archive.*`: tar and zip files, by the host's programs.
//!
//! **It refuses** rar, and in the execution functions every option that could run a command. A
//! state may pass any: its tree is trusted.

mod extracted;
mod format;

use crate::args::check_options;
use crate::file::absolute;
use crate::{
    Access, Args, ArgumentError, Function, FunctionError, Host, HostMut, Outcomes, Program, State,
    parameters,
};
use format::{Format, Kind, Member};
use saltern_wire::Value;
use saltern_wire::target::Glob;
use serde_json::json;
use std::path::{Path, PathBuf};

pub(super) const STATES: &[State] = &[State {
    name: "archive.extracted",
    doc: "Unpacks a tar or zip file into a directory, unless all its members are there.",
    parameters: parameters!(
        "name, source, source_hash=None, source_hash_name=None, source_hash_update=False, \
         skip_files_list_verify=False, skip_verify=False, password=None, options=None, \
         list_options=None, force=False, overwrite=False, clean=False, clean_parent=False, \
         user=None, group=None, if_missing=None, trim_output=False, use_cmd_unzip=None, \
         extract_perms=True, enforce_toplevel=True, enforce_ownership_on=None, \
         archive_format=None, use_etag=False, signature=None, source_hash_sig=None, \
         signed_by_any=None, signed_by_all=None, keyring=None, gnupghome=None, sig_backend='gpg', \
         **kwargs"
    ),
    look: extracted::look,
    watch: None,
}];

pub(super) const FUNCTIONS: &[Function] = &[
    Function::writes("archive.cmd_unzip", unzip),
    Function::writes("archive.cmd_zip", zip),
    Function::writes("archive.gunzip", |host, args| gzip(host, args, "gunzip", "gzipfile")),
    Function::writes("archive.gzip", |host, args| gzip(host, args, "gzip", "sourcefile")),
    Function::reads("archive.list", list),
    Function::writes("archive.tar", tar),
    Function::writes("archive.unzip", unzip),
    Function::writes("archive.zip", zip),
];

/// Names that `trim_output: True` leaves, as in Salt.
const TRIMMED_NAMES: usize = 100;

/// An argument that is a list, or a text with commas.
fn names(args: &Args, argument: &str) -> Result<Vec<String>, ArgumentError> {
    match args.get(argument).and_then(Value::as_str) {
        Some(text) => Ok(text.split(',').map(|name| name.trim().into()).collect()),
        None => args.texts(argument),
    }
}

fn trimmed(args: &Args, names: impl Iterator<Item = String>) -> Result<Value, ArgumentError> {
    let most = match args.get("trim_output").and_then(Value::as_bool) {
        Some(is_trimmed) => is_trimmed.then_some(TRIMMED_NAMES),
        None => args.integer("trim_output")?.filter(|most| *most > 0),
    };
    Ok(names.take(most.unwrap_or(usize::MAX)).collect())
}

/// `sources` with patterns expanded.
fn sources(host: &Host, args: &Args) -> Result<Vec<String>, FunctionError> {
    let mut words = Vec::new();
    for name in names(args, "sources")? {
        let base = args.text("cwd")?.filter(|_| !name.starts_with('/')).unwrap_or_default();
        let pattern = Path::new(&base).join(&name);
        let is_pattern = pattern.has_root() && name.contains(['*', '?', '[']);
        let found = if is_pattern { host.glob(&pattern.to_string_lossy())? } else { Vec::new() };
        words.extend(
            found.iter().map(|path| path.strip_prefix(&base).unwrap_or(path).display().to_string()),
        );
        words.extend(found.is_empty().then_some(name));
    }
    Ok(words)
}

/// Runs `program` in `cwd` and as `runas`, and returns what it printed.
fn run(host: &HostMut, args: &Args, program: Program) -> Result<String, FunctionError> {
    let cwd = args.text("cwd")?.map(|cwd| host.path(cwd).display().to_string());
    host.run(&program.cwd(cwd).runas(args.text("runas")?))?.checked()
}

fn lines(host: &HostMut, args: &Args, program: Program) -> Outcomes {
    let program =
        Program { merges_output: true, output_bytes_max: host.context.output_bytes_max, ..program };
    Ok(Value::from_iter(run(host, args, program)?.lines()).into())
}

fn tar(host: &HostMut, args: &Args) -> Outcomes {
    let options = format::tar_options(args, "f")?;
    let long = [
        "exclude",
        "strip-components",
        "zstd",
        "numeric-owner",
        "no-same-owner",
        "one-file-system",
        "acls",
        "xattrs",
    ];

    check_options(&options, "cxtrudvzjJaphkmoS", &long)?;
    let has = |letters: &str| {
        options.iter().any(|option| {
            !option.starts_with("--") && option.contains(|letter| letters.contains(letter))
        })
    };

    // With -a, the name of the archive chooses its compression.
    let tarfile = args.required_text("tarfile")?;
    let tarfile_access = match (has("cru"), has("a")) {
        (true, true) => Access::ByName,
        (true, false) => Access::Create,
        (false, _) => Access::Open,
    };
    let mut tar =
        Program::new("tar").arg("--force-local").path_arg("--file=", &tarfile, tarfile_access);

    let dest = args.text("dest")?;
    if let Some(dest) = &dest {
        tar = tar.path_arg("--directory=", dest, Access::Open);
    }

    let dest = Path::new(dest.as_deref().unwrap_or_default());

    let sources = sources(host, args)?;
    if has("x") {
        let members = members_to_extract(host, args, &tarfile)?;
        let parents = format::parents(members.iter().map(PathBuf::as_path));
        tar = tar.uses(parents.into_iter().map(|parent| dest.join(parent)), Access::ByName);
    } else if has("crud") {
        let access = if has("h") { Access::Tree } else { Access::Entry };
        tar = tar.uses(sources.iter().map(|source| dest.join(source)), access);
    }

    lines(host, args, tar.args(&options).arg("--").args(sources))
}

/// Returns the names under which `tar` with these options would extract the members of `tarfile`.
fn members_to_extract(
    host: &HostMut,
    args: &Args,
    tarfile: &str,
) -> Result<Vec<PathBuf>, FunctionError> {
    let list = Program::new("tar")
        .arg("--force-local")
        .path_arg("--file=", tarfile, Access::Open)
        .args(format::tar_options(args, "xvf")?)
        .args(["--list", "--quoting-style=c", "--show-transformed-names"]);
    Ok(run(host, args, list)?.lines().map(format::unquoted).collect())
}

fn gzip(host: &HostMut, args: &Args, program: &str, argument: &str) -> Outcomes {
    let options = args.words("options")?;
    check_options(&options, "fknNqv123456789", &["best", "fast", "force", "keep", "verbose"])?;

    // With -f, gzip follows a link at the last name.
    let file = absolute(host, args, argument)?;
    lines(
        host,
        args,
        Program::new(program)
            .args(options)
            .path_arg("", &file, Access::Entry)
            .uses([file], Access::ByName),
    )
}

fn zip(host: &HostMut, args: &Args) -> Outcomes {
    let archive = absolute(host, args, "zip_file")?;
    let sources = sources(host, args)?;

    // zip adds an extension to a name that has none, and follows every link among its sources.
    let zip = Program::new("zip").uses([archive.clone(), format!("{archive}.zip")], Access::ByName);
    let zip = zip.arg("-r").path_arg("", &archive, Access::Entry).uses(&sources, Access::Tree);
    lines(host, args, zip.arg("--").args(sources))
}

fn unzip(host: &HostMut, args: &Args) -> Outcomes {
    check_options(&args.words("options")?, "ajnoquDL", &[])?;
    let archive = host.fetch(&absolute(host, args, "zip_file")?, "")?;
    let dir = absolute(host, args, "dest")?;

    let members = Format::Zip.members(&Format::Zip.list(host, args, archive.path())?)?;
    let excluded: Vec<Glob> = names(args, "excludes")?.iter().map(|name| Glob::new(name)).collect();
    let names = trimmed(
        args,
        members
            .iter()
            .map(Member::name)
            .filter(|name| !excluded.iter().any(|glob| glob.matches(name))),
    )?;

    let mkdir = Program::new("mkdir").arg("-p").path_arg("", host.path(&dir), Access::ByName);
    host.run(&mkdir.runas(args.text("runas")?))?.checked()?;
    Format::Zip.unpack(host, args, archive.path(), &members, dir.as_ref())?;
    Ok(names.into())
}

fn list(host: &Host, args: &Args) -> Outcomes {
    let name = args.required_text("name")?;
    let format = Format::of(args, name.split('?').next().unwrap_or(&name))?;
    let mut members =
        format.members(&format.list(host, args, host.fetch(&name, args.saltenv())?.path())?)?;
    let stripped = args.integer("strip_components")?.unwrap_or(0);
    members.iter_mut().for_each(|member| member.path = member.path.iter().skip(stripped).collect());
    members.retain(|member| member.path.file_name().is_some());
    members.sort();
    if !args.flag("verbose", false)? {
        return Ok(Value::from_iter(members.iter().map(Member::name)).into());
    }

    let mut lists = json!({});
    for (prefix, members) in [("", &members), ("top_level_", &format::top_level(&members))] {
        for (key, kind) in [("dirs", Kind::Directory), ("files", Kind::File), ("links", Kind::Link)]
        {
            lists[format!("{prefix}{key}")] =
                members.iter().filter(|member| member.kind == kind).map(Member::name).collect();
        }
    }

    Ok(lists.into())
}
