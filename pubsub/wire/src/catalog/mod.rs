//! The parameters of every function, in Salt's names and order. Masters split words by this table and minions bind arguments by it.

mod files;
mod host;
pub mod notation;
mod state;

use std::fmt;

/// The parameters of a function that takes whatever it is given. Words for functions that are not in the table are read by these.
pub const ANYTHING: &[Parameter] = &[value("args").rest(), value("kwargs").keywords()];

/// The same, with every word kept as text.
pub const ANY_TEXT: &[Parameter] = &[text("args").rest(), text("kwargs").keywords()];

const COMMAND: &[Parameter] = &[
    text("cmd"),
    text("cwd").or("None"),
    text("stdin").or("None"),
    text("runas").or("None"),
    text("group").or("None"),
    value("shell").or("'/bin/sh'"),
    value("python_shell").or("True"),
    value("env").or("None"),
    value("clean_env").or("False"),
    text("umask").or("'022'"),
    value("timeout").or("None"),
    value("ignore_retcode").or("False"),
    text("prepend_path").or("None"),
    value("success_retcodes").or("None"),
    // Trees set it to keep output out of the log, where Saltern never writes it.
    text("output_loglevel").or("'debug'"),
];

/// Functions with their parameters, by name.
type Table = &'static [(&'static str, &'static [Parameter])];

const TABLES: &[Table] = &[CORE, files::TABLE, host::TABLE, state::TABLE];

const CORE: Table = &[
    ("cmd.retcode", COMMAND),
    ("cmd.run", COMMAND),
    ("cmd.run_all", COMMAND),
    ("cmd.run_bg", COMMAND),
    ("cmd.shell", COMMAND),
    ("grains.delval", &[text("key"), value("destructive").or("False")]),
    ("grains.get", &[text("key"), value("default").or("''"), text("delimiter").or("':'")]),
    ("grains.item", &[text("names").rest(), value("kwargs").keywords()]),
    ("grains.items", &[]),
    ("grains.setval", &[text("key"), value("val")]),
    ("mine.delete", &[text("fun")]),
    ("mine.flush", &[]),
    ("mine.get", &[text("tgt"), text("fun"), text("tgt_type").or("'glob'")]),
    ("mine.send", &[text("name"), value("args").rest(), value("kwargs").keywords()]),
    ("mine.update", &[value("clear").or("False")]),
    ("mine.valid", &[]),
    ("network.interfaces", &[]),
    (
        "network.ip_addrs",
        &[text("interface").or("None"), value("include_loopback").or("False"), text("cidr").or("None")],
    ),
    ("saltutil.find_job", &[text("jid")]),
    ("saltutil.kill_job", &[text("jid")]),
    ("saltutil.refresh_grains", &[]),
    ("saltutil.running", &[]),
    ("status.diskusage", &[text("paths").rest()]),
    ("status.loadavg", &[]),
    ("status.meminfo", &[]),
    ("status.procs", &[]),
    ("status.refusals", &[]),
    ("status.uptime", &[]),
    ("sys.doc", &[text("names").rest()]),
    ("sys.list_functions", &[text("modules").rest()]),
    ("sys.list_state_functions", &[text("modules").rest()]),
    ("sys.state_doc", &[text("names").rest()]),
    ("test.arg", ANYTHING),
    ("test.echo", &[text("text")]),
    ("test.fail", &[text("text").or("'test.fail was asked to fail'")]),
    ("test.false", &[]),
    ("test.ping", &[]),
    ("test.sleep", &[value("length")]),
    ("test.true", &[]),
    ("test.version", &[]),
    ("test.versions_report", &[]),
];

/// One parameter of a function.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Parameter {
    /// Its name.
    pub name: &'static str,
    /// How it is given.
    pub form: Form,
    /// Whether a typed word is passed as it is; if not, it may be read as a number, truth value, list or mapping.
    pub takes_text: bool,
}

/// How a parameter is given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// It has to be, by position or by name.
    Required,
    /// It may be; the text is what the usage shows as its default.
    Optional(&'static str),
    /// It takes all further positional arguments.
    Rest,
    /// It takes all further keyword arguments.
    Keywords,
}

/// A required parameter that takes text.
pub const fn text(name: &'static str) -> Parameter {
    Parameter { name, form: Form::Required, takes_text: true }
}

/// A required parameter that takes any value.
pub const fn value(name: &'static str) -> Parameter {
    Parameter { takes_text: false, ..text(name) }
}

impl Parameter {
    /// Makes it optional.
    pub const fn or(self, default: &'static str) -> Self {
        Self { form: Form::Optional(default), ..self }
    }

    /// Whether it takes one argument, by position or by its name.
    pub fn is_single(&self) -> bool {
        matches!(self.form, Form::Required | Form::Optional(_))
    }

    const fn rest(self) -> Self {
        Self { form: Form::Rest, ..self }
    }

    const fn keywords(self) -> Self {
        Self { form: Form::Keywords, ..self }
    }
}

impl fmt::Display for Parameter {
    /// As in a Python signature.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name;
        match self.form {
            Form::Required => f.write_str(name),
            Form::Optional(default) => write!(f, "{name}={default}"),
            Form::Rest => write!(f, "*{name}"),
            Form::Keywords => write!(f, "**{name}"),
        }
    }
}

/// Every function with its parameters.
pub fn all() -> impl Iterator<Item = &'static (&'static str, &'static [Parameter])> {
    TABLES.iter().copied().flatten()
}

/// The parameters of `function`; `None` if it is not in the table.
pub fn of(function: &str) -> Option<&'static [Parameter]> {
    all().find(|(name, _)| *name == function).map(|(_, parameters)| *parameters)
}

/// The parameter that takes the positional argument number `position`, from 0.
pub fn by_position(parameters: &[Parameter], position: usize) -> Option<&Parameter> {
    let single = parameters.iter().take_while(|parameter| parameter.is_single()).nth(position);
    single.or_else(|| parameters.iter().find(|parameter| parameter.form == Form::Rest))
}

/// The parameter that takes the keyword argument `name`.
pub fn by_name<'a>(parameters: &'a [Parameter], name: &str) -> Option<&'a Parameter> {
    let single = parameters.iter().find(|parameter| parameter.is_single() && parameter.name == name);
    single.or_else(|| parameters.iter().find(|parameter| parameter.form == Form::Keywords))
}
