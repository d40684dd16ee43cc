//! The states `webutil.*`: users in a file of Apache's `htpasswd`. The password stands on no command line.

use crate::args::check_options;
use crate::file::absolute;
use crate::{Args, ArgumentError, Failure, Found, Host, Looked, Program, State, parameters};
use serde_json::json;

pub(crate) const STATES: &[State] = &[
    State::new(
        "webutil.user_absent",
        "An htpasswd file does not have this user.",
        parameters!("name, htpasswd_file=None, runas=None"),
        absent,
    ),
    State::new(
        "webutil.user_exists",
        "An htpasswd file has this user; with update, with this password.",
        parameters!("name, password=None, htpasswd_file=None, options='', force=False, runas=None, update=False"),
        exists,
    ),
];

struct User {
    name: String,
    file: String,
    runas: Option<String>,
    is_known: bool,
}

impl User {
    fn read(host: &Host, args: &Args) -> Result<Self, Failure> {
        let (name, file) = (args.word("name", "._-@+ ")?, absolute(host, args, "htpasswd_file")?);
        let text = host.read_text(&file)?.unwrap_or_default();
        let is_known = text.lines().any(|line| line.split(':').next() == Some(&name));
        Ok(Self { name, file, runas: args.filled_line("runas")?, is_known })
    }

    fn htpasswd(&self, host: &Host, switches: &str) -> Program {
        host.tool("htpasswd")
            .args([switches, &host.path(&self.file).to_string_lossy(), &self.name])
            .runas(self.runas.clone())
    }
}

fn exists(host: &Host, args: &Args) -> Looked {
    let (user, switches) = (User::read(host, args)?, format!("-i{}", args.text("options")?.unwrap_or_default()));
    check_options(std::slice::from_ref(&switches), "imBdsp25C0134678", &[])?;
    let password = args.line("password")?.ok_or_else(|| ArgumentError("password is missing".into()));
    if user.is_known && !args.flag("force", false)? {
        let verify = user.htpasswd(host, "-iv");
        if !args.flag("update", false)? || host.query(&verify.stdin(password.clone()? + "\n"))?.retcode == 0 {
            return Found::as_wanted("User already known");
        }
    }
    let switches = if host.is_file(&user.file) { switches } else { switches.replacen('i', "ci", 1) };
    let add = user.htpasswd(host, &switches).stdin(password? + "\n");
    let (subject, verb) = (format!("User '{}'", user.name), format!("written to {}", user.file));
    Found::to_be(&subject, &verb, json!({user.name: true}), move |host| host.execute(&add))
}

fn absent(host: &Host, args: &Args) -> Looked {
    let user = User::read(host, args)?;
    if !user.is_known {
        return Found::as_wanted("User already not in file");
    }
    let delete = user.htpasswd(host, "-D");
    let (subject, verb) = (format!("User '{}'", user.name), format!("removed from {}", user.file));
    Found::to_be(&subject, &verb, json!({user.name: true}), move |host| host.execute(&delete))
}
