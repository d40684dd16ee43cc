//! The `webutil.*` states, which manage users in an Apache `htpasswd` file. The password never
//! appears on a command line.
//!
//! `htpasswd` would truncate the file on a full disk, so it edits a copy. The copy is then written
//! back in place rather than renamed. Containers mount this single file, and would otherwise keep
//! admitting a user who has been removed.
//!
//! **Caveat.** With `runas`, `htpasswd` edits the file itself, with that user's permissions.

use crate::args::check_options;
use crate::file::absolute_path_arg;
use crate::host::cannot;
use crate::paths::ResolvedPath;
use crate::reversal;
use crate::{
    Access, Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host, HostMut, Program,
    StateFunction, parameters,
};
use rustix::fs::OFlags;
use serde_json::json;
use std::os::unix::fs::FileExt;
use std::path::Path;

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction::new(
        "webutil.user_absent",
        parameters!("name, htpasswd_file=None, runas=None"),
        absent,
    ),
    StateFunction::new(
        "webutil.user_exists",
        parameters!(
            "name, password=None, htpasswd_file=None, options='', force=False, runas=None, \
             update=False"
        ),
        exists,
    ),
];

/// A user in an `htpasswd` file, as a state's arguments describe it.
struct HtpasswdUser {
    name: String,
    file: String,
    runas: Option<String>,
    /// Whether the file already has this user.
    exists: bool,
}

impl HtpasswdUser {
    fn read(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        let name = args.word("name", "._-@+ ")?;
        let file = absolute_path_arg(host, args, "htpasswd_file")?;
        let text = host.read_text(&file)?.unwrap_or_default();
        let is_known = text.lines().any(|line| line.split(':').next() == Some(&name));
        Ok(Self { name, file, runas: args.non_empty_line("runas")?, exists: is_known })
    }

    fn htpasswd(&self, host: &Host, switches: &str, file: &Path) -> Program {
        host.tool("htpasswd")
            .arg(switches)
            .path_arg("", file, Access::Create)
            .arg(&self.name)
            .runas(self.runas.clone())
    }

    /// Runs `htpasswd` with `switches` and `input` to change this user. Without `runas`, it edits a
    /// temporary copy, which is then written back.
    fn edit(&self, host: &HostMut, switches: &str, input: &str) -> Result<(), FunctionError> {
        let run = |file: &Path| host.execute(&self.htpasswd(host, switches, file).stdin(input));
        if self.runas.is_some() {
            let run_in_place = || run(&host.path(&self.file));

            // The user's link must not choose which file an undo restores.
            let Ok(file) = host.follow(&self.file) else { return run_in_place() };
            return reversal::editing(host, &[file], run_in_place);
        }

        let copy =
            tempfile::NamedTempFile::new().map_err(cannot("write to", std::env::temp_dir()))?;
        std::fs::write(&copy, host.read(&self.file)?.unwrap_or_default())
            .map_err(cannot("write", copy.path()))?;
        host.reversibly(&[], || run(copy.path()))?;
        let edited = std::fs::read(&copy).map_err(cannot("read", copy.path()))?;
        if !host.is_file(&self.file) {
            return host.write(&self.file, edited, 0o666 & !host.umask());
        }

        host.change_at("write", &host.follow(&self.file)?, |location| overwrite(location, &edited))
    }
}

/// Overwrites the file at `location` in place with `content`.
///
/// The bytes beyond the old end are written first. If the disk has no space for them, the file is
/// restored to its old length and so stays unchanged.
fn overwrite(location: &ResolvedPath<'_>, content: &[u8]) -> std::io::Result<()> {
    let file = location.open(OFlags::WRONLY)?;
    let old_len = file.metadata()?.len();
    let growth =
        usize::try_from(old_len).ok().and_then(|end| content.get(end..)).unwrap_or_default();
    if let Err(error) = file.write_all_at(growth, old_len) {
        return file.set_len(old_len).and(Err(error));
    }

    file.write_all_at(content, 0)?;
    file.set_len(content.len() as u64)
}

/// Checks `webutil.user_exists`. An existing user is only rewritten with `force`, or with `update`
/// if the password differs.
fn exists(host: &Host, args: &Args) -> CheckResult {
    let user = HtpasswdUser::read(host, args)?;
    let switches = format!("-i{}", args.text("options")?.unwrap_or_default());
    check_options(std::slice::from_ref(&switches), "imBdspC0123456789", &[])?;

    // A missing password is only an error once it is needed.
    let password = args
        .line("password")?
        .ok_or_else(|| ArgumentError("missing required argument password".into()));
    if user.exists && !args.flag("force", false)? {
        let verify = user.htpasswd(host, "-iv", &host.path(&user.file));
        if !args.flag("update", false)?
            || host.query(&verify.stdin(password.clone()? + "\n"))?.retcode == 0
        {
            return CheckOutcome::in_sync("User already known");
        }
    }

    // Add `-c` to create a missing file.
    let switches =
        if host.is_file(&user.file) { switches } else { switches.replacen('i', "ci", 1) };
    let input = password? + "\n";
    let subject = format!("User '{}'", user.name);
    let verb = format!("written to {}", user.file);
    CheckOutcome::known_change(&subject, &verb, json!({&user.name: true}), move |host| {
        user.edit(host, &switches, &input)
    })
}

fn absent(host: &Host, args: &Args) -> CheckResult {
    let user = HtpasswdUser::read(host, args)?;
    if !user.exists {
        return CheckOutcome::in_sync("User already not in file");
    }
    let subject = format!("User '{}'", user.name);
    let verb = format!("removed from {}", user.file);
    CheckOutcome::known_change(&subject, &verb, json!({&user.name: true}), move |host| {
        user.edit(host, "-D", "")
    })
}
