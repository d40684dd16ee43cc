//! The `archive.*` functions and states, which create, list and unpack tar and zip files with the
//! host's own programs.
//!
//! This module does not support rar. The execution functions reject every option that could make
//! the program run a command. A state may pass any option, because the state tree is trusted.

mod extracted;
mod format;

use crate::args::check_options;
use crate::file::absolute_path_arg;
use crate::limit::{Limit, Query, other_template_engine, source_in_object_store};
use crate::source::{self, ContentSource};
use crate::{
    Access, Args, ArgumentError, Function, FunctionError, FunctionOutput, FunctionResult, Host,
    HostMut, Program, ProgramOutput, StateFunction, parameters,
};
use format::{ArchiveFormat, ArchiveMember, MemberKind};
use saltern_wire::target::Glob;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::path::{Path, PathBuf};

/// The features of Salt's `archive` module that are not built in.
pub(super) const LIMITS: &[Limit] = &[
    Limit::check(source_in_object_store).of_states(&["archive.extracted"]),
    Limit::check(rar_format).of_states(&["archive.extracted"]).of_functions(&["archive.list"]),
    Limit::check(other_template_engine).of_functions(&["archive.*"]),
    // Here, `options` is a command that decompresses the archive.
    Limit::arguments(&["options"])
        .of_functions(&["archive.list"])
        .never_bridged("remove it, because tar detects the compression itself"),
];

pub(super) const STATES: &[StateFunction] = &[StateFunction {
    name: "archive.extracted",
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
    check: extracted::check,
    watch: None,
}];

pub(super) const FUNCTIONS: &[Function] = &[
    Function::writes("archive.cmd_unzip", |host, args| unzip(host, &rendered(host, args)?)),
    Function::writes("archive.cmd_zip", |host, args| {
        let args = rendered(host, args)?;
        run_for_lines(host, &args, zip_command(host, &args, "-r")?)
    }),
    Function::writes("archive.gunzip", |host, args| {
        gzip(host, &rendered(host, args)?, "gunzip", "gzipfile")
    }),
    Function::writes("archive.gzip", |host, args| {
        gzip(host, &rendered(host, args)?, "gzip", "sourcefile")
    }),
    Function::reads("archive.list", list),
    Function::writes("archive.tar", |host, args| tar(host, &rendered(host, args)?)),
    Function::writes("archive.unzip", |host, args| unzip(host, &rendered(host, args)?)),
    Function::writes("archive.zip", |host, args| zip(host, &rendered(host, args)?)),
];

/// The number of file names that are returned with `trim_output: True`, as in Salt.
const TRIMMED_NAMES: usize = 100;

/// The arguments that are rendered if the argument `template` is set.
const TEMPLATE_ARGUMENTS: [&str; 9] = [
    "cwd",
    "dest",
    "excludes",
    "gzipfile",
    "options",
    "sourcefile",
    "sources",
    "tarfile",
    "zip_file",
];

/// Returns the rar format if the call asks for it, by name or by the archive's extension.
fn rar_format(query: &Query<'_>) -> Option<String> {
    let argument = if query.function == "archive.list" { "name" } else { "source" };
    let is_rar = match query.text("archive_format") {
        Some(format) => format.eq_ignore_ascii_case("rar"),
        None => {
            let urls = query.args.list(argument).iter().filter_map(Value::as_str);
            urls.filter_map(|url| url.split('?').next()).any(|path| path.ends_with(".rar"))
        }
    };
    is_rar.then(|| "the archive format 'rar'".into())
}

/// Returns `args` with its paths and options rendered, if the argument `template` is set.
fn rendered(host: &Host, args: &Args) -> Result<Args, FunctionError> {
    let mut result = args.clone();
    if args.non_empty("template").is_none() {
        return Ok(result);
    }

    let render = |text: &String| source::render(host, args, text, None, Map::new());
    for name in TEMPLATE_ARGUMENTS {
        let Some(value) = args.get(name) else { continue };
        let texts: Vec<String> = args.texts(name)?.iter().map(render).collect::<Result<_, _>>()?;
        result =
            result.with(name, if value.is_array() { json!(texts) } else { json!(texts.concat()) });
    }
    Ok(result)
}

/// Reads an argument that is either a list of names or one comma-separated string.
fn comma_separated(args: &Args, argument: &str) -> Result<Vec<String>, ArgumentError> {
    match args.get(argument).and_then(Value::as_str) {
        Some(text) => Ok(text.split(',').map(|name| name.trim().into()).collect()),
        None => args.texts(argument),
    }
}

/// Collects `names` into a JSON list, shortened as the `trim_output` argument requests.
///
/// `trim_output` is either a boolean or the maximum number of names. Zero means no limit.
fn trim_names(args: &Args, names: impl Iterator<Item = String>) -> Result<Value, ArgumentError> {
    Ok(names.take(trim_limit(args)?.unwrap_or(usize::MAX)).collect())
}

/// Returns the number of names that the argument `trim_output` allows, if it sets a limit.
fn trim_limit(args: &Args) -> Result<Option<usize>, ArgumentError> {
    Ok(match args.get("trim_output").and_then(Value::as_bool) {
        Some(is_trimmed) => is_trimmed.then_some(TRIMMED_NAMES),
        None => args.integer("trim_output")?.filter(|limit| *limit > 0),
    })
}

/// Returns the paths in the `sources` argument, with glob patterns expanded.
///
/// A relative pattern is expanded only if `cwd` is given, and its matches are relative to `cwd`. A
/// pattern that matches nothing is returned unchanged.
fn expand_sources(host: &Host, args: &Args) -> Result<Vec<String>, FunctionError> {
    let mut paths = Vec::new();
    for name in comma_separated(args, "sources")? {
        let base = args.text("cwd")?.filter(|_| !name.starts_with('/')).unwrap_or_default();
        let pattern = Path::new(&base).join(&name);
        let is_pattern = pattern.has_root() && name.contains(['*', '?', '[']);
        let matches = if is_pattern { host.glob(&pattern.to_string_lossy())? } else { Vec::new() };

        paths.extend(
            matches
                .iter()
                .map(|path| path.strip_prefix(&base).unwrap_or(path).display().to_string()),
        );
        if matches.is_empty() {
            paths.push(name);
        }
    }
    Ok(paths)
}

/// Runs `program` in the directory of the `cwd` argument, as the user of the `runas` argument.
fn run(host: &HostMut, args: &Args, program: Program) -> Result<ProgramOutput, FunctionError> {
    let cwd = args.text("cwd")?.map(|cwd| host.path(cwd).display().to_string());
    host.run(&program.cwd(cwd).runas(args.text("runas")?))
}

/// Runs `program` and returns its combined stdout and stderr as a list of lines. As in Salt, the
/// program's exit code is the return code.
fn run_for_lines(host: &HostMut, args: &Args, program: Program) -> FunctionResult {
    let program =
        Program { merges_output: true, output_bytes_max: host.context.output_bytes_max, ..program };
    let output = run(host, args, program)?;
    Ok(FunctionOutput { value: output.stdout.lines().collect(), retcode: output.retcode })
}

/// Implements `archive.tar`, which runs `tar` with the caller's options if all of them are allowed.
fn tar(host: &HostMut, args: &Args) -> FunctionResult {
    // Drop any `-f` from the options, because the archive is passed separately below.
    let options = format::tar_options(args, "f")?;
    let allowed_long_options = [
        "exclude",
        "strip-components",
        "zstd",
        "numeric-owner",
        "no-same-owner",
        "one-file-system",
        "acls",
        "xattrs",
    ];

    check_options(&options, "cxtrudvzjJaphkmoS", &allowed_long_options)?;
    let has_any_flag = |flags: &str| {
        options
            .iter()
            .any(|option| !option.starts_with("--") && option.contains(|flag| flags.contains(flag)))
    };

    // Declare how tar accesses the archive, so that its path can be checked for links that another
    // user planted. The flags -c, -r and -u write the archive. With -a, tar chooses the compression
    // from the name of the archive, so it must be given that name.
    let tarfile = args.required_text("tarfile")?;
    let tarfile_access = match (has_any_flag("cru"), has_any_flag("a")) {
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

    // Declare the other paths that tar uses: the directories that it extracts into, or the sources
    // that it reads. With -h, tar follows the links among the sources.
    let sources = expand_sources(host, args)?;
    if has_any_flag("x") {
        let members = members_to_extract(host, args, &tarfile)?;
        let parents = format::parents(members.iter().map(PathBuf::as_path));
        tar = tar.uses(parents.into_iter().map(|parent| dest.join(parent)), Access::ByName);
    } else if has_any_flag("crud") {
        let access = if has_any_flag("h") { Access::Tree } else { Access::Entry };
        tar = tar.uses(sources.iter().map(|source| dest.join(source)), access);
    }

    run_for_lines(host, args, tar.args(&options).arg("--").args(sources))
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
    Ok(run(host, args, list)?.checked()?.lines().map(format::parse_quoted_path).collect())
}

/// Implements `archive.gzip` and `archive.gunzip`. Runs `program` on the file that the argument
/// called `argument` names.
fn gzip(host: &HostMut, args: &Args, program: &str, argument: &str) -> FunctionResult {
    let options = args.shell_words("options")?;
    check_options(&options, "fknNqv123456789", &["best", "fast", "force", "keep", "verbose"])?;

    // With -f, gzip follows the file if it is a symlink, so the link's target must be checked too.
    let file = absolute_path_arg(host, args, argument)?;
    run_for_lines(
        host,
        args,
        Program::new(program)
            .args(options)
            .path_arg("", &file, Access::Entry)
            .uses([file], Access::ByName),
    )
}

/// Implements `archive.zip`, which replaces `zip_file` with an archive of `sources`, and returns
/// the names of its members.
fn zip(host: &HostMut, args: &Args) -> FunctionResult {
    // With `-A`, zip adds no extension to the archive's name.
    let zip = zip_command(host, args, "-rA")?.env("LC_CTYPE", "C.UTF-8");

    // zip would add to an existing archive.
    let archive = absolute_path_arg(host, args, "zip_file")?;
    let remove = Program::new("rm").arg("-f").uses([&archive], Access::ByName);
    run(host, args, remove.path_arg("", &archive, Access::Entry))?.checked()?;

    // zip prints a line such as `  adding: NAME (deflated 12%)` for each member.
    let output = run(host, args, zip)?.checked()?;
    let added =
        output.lines().filter_map(|line| line.strip_prefix("  adding: ")?.rsplit_once(" ("));
    Ok(Value::from_iter(added.map(|(name, _)| name)).into())
}

/// Builds the `zip` command that adds `sources` to `zip_file`, with the short `options`.
fn zip_command(host: &Host, args: &Args, options: &str) -> Result<Program, FunctionError> {
    let archive = absolute_path_arg(host, args, "zip_file")?;
    let sources = expand_sources(host, args)?;

    // zip adds an extension to a name that has none, and follows every link among its sources.
    let zip = Program::new("zip").uses([archive.clone(), format!("{archive}.zip")], Access::ByName);
    let zip = zip.arg(options).path_arg("", &archive, Access::Entry).uses(&sources, Access::Tree);
    Ok(zip.arg("--").args(sources))
}

/// Implements `archive.unzip` and `archive.cmd_unzip`. Unpacks `zip_file` into `dest` and returns
/// the names of the extracted members.
fn unzip(host: &HostMut, args: &Args) -> FunctionResult {
    check_options(&args.shell_words("options")?, "ajnoquDL", &[])?;
    let archive = host.fetch(&absolute_path_arg(host, args, "zip_file")?, "")?;
    let dir = absolute_path_arg(host, args, "dest")?;

    let members = ArchiveFormat::Zip.parse_members(&ArchiveFormat::Zip.list(
        host,
        args,
        archive.path(),
    )?)?;
    let excluded: Vec<Glob> =
        comma_separated(args, "excludes")?.iter().map(|name| Glob::new(name)).collect();
    let names = trim_names(
        args,
        members
            .iter()
            .map(ArchiveMember::name)
            .filter(|name| !excluded.iter().any(|glob| glob.matches(name))),
    )?;

    let mkdir = Program::new("mkdir").arg("-p").path_arg("", host.path(&dir), Access::ByName);
    host.run(&mkdir.runas(args.text("runas")?))?.checked()?;
    ArchiveFormat::Zip.unpack(host, args, archive.path(), &members, dir.as_ref())?;
    if !args.flag("extract_perms", true)? {
        let is_extracted =
            |member: &&ArchiveMember| !excluded.iter().any(|glob| glob.matches(&member.name()));
        format::reset_modes(host, dir.as_ref(), members.iter().filter(is_extracted))?;
    }
    Ok(names.into())
}

/// Implements `archive.list`, which returns the sorted names of the members of an archive.
///
/// With `verbose`, returns separate lists of directories, files and links instead, both for the
/// whole archive and for its top level.
fn list(host: &Host, args: &Args) -> FunctionResult {
    let name = args.required_text("name")?;

    // Detect the format from the name, without the query string of a URL.
    let format = ArchiveFormat::detect(args, name.split('?').next().unwrap_or(&name))?;
    let skips_verification = args.non_empty("source_hash").is_none();
    let origin = ContentSource::new(name, args.clone().with("skip_verify", skips_verification))?;
    let mut members =
        format.parse_members(&format.list(host, args, origin.fetch(host)?.path())?)?;

    // Remove the leading path components, and drop the members that have no name left.
    let stripped = args.integer("strip_components")?.unwrap_or(0);
    for member in &mut members {
        member.path = member.path.iter().skip(stripped).collect();
    }
    members.retain(|member| member.path.file_name().is_some());
    members.sort();

    if !args.flag("verbose", false)? {
        return Ok(Value::from_iter(members.iter().map(ArchiveMember::name)).into());
    }

    let mut lists = json!({});
    for (prefix, members) in [("", &members), ("top_level_", &format::top_level(&members))] {
        for (key, kind) in [
            ("dirs", MemberKind::Directory),
            ("files", MemberKind::File),
            ("links", MemberKind::Link),
        ] {
            lists[format!("{prefix}{key}")] = members
                .iter()
                .filter(|member| member.kind == kind)
                .map(ArchiveMember::name)
                .collect();
        }
    }

    Ok(lists.into())
}
