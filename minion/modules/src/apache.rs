//! The `apache.*` functions, and the states `apache_conf.*`, `apache_module.*` and `apache_site.*`.
//!
//! Debian enables a part of Apache's configuration with a symbolic link. This module reads those
//! links, and leaves changes to `a2enmod` and its siblings, which know the dependencies.

use crate::host::cannot;
use crate::reversal;
use crate::{
    Args, CheckOutcome, CheckResult, Function, FunctionError, FunctionOutput, FunctionResult, Host,
    HostMut, Limit, Program, StateFunction, parameters,
};
use saltern_wire::Value;
use saltern_wire::catalog::Parameter;
use serde_json::json;

const NAME: &[Parameter] = parameters!("name");

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction::new("apache_conf.disabled", NAME, |host, args| CONF.ensure(host, args, false)),
    StateFunction::new("apache_conf.enabled", NAME, |host, args| CONF.ensure(host, args, true)),
    StateFunction::new("apache_module.disabled", NAME, |host, args| MOD.ensure(host, args, false)),
    StateFunction::new("apache_module.enabled", NAME, |host, args| MOD.ensure(host, args, true)),
    StateFunction::new("apache_site.disabled", NAME, |host, args| SITE.ensure(host, args, false)),
    StateFunction::new("apache_site.enabled", NAME, |host, args| SITE.ensure(host, args, true)),
];

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::writes("apache.a2disconf", |host, args| CONF.switch(host, args, false)),
    Function::writes("apache.a2dismod", |host, args| MOD.switch(host, args, false)),
    Function::writes("apache.a2dissite", |host, args| SITE.switch(host, args, false)),
    Function::writes("apache.a2enconf", |host, args| CONF.switch(host, args, true)),
    Function::writes("apache.a2enmod", |host, args| MOD.switch(host, args, true)),
    Function::writes("apache.a2ensite", |host, args| SITE.switch(host, args, true)),
    Function::reads("apache.check_conf_enabled", |host, args| CONF.check_enabled(host, args)),
    Function::reads("apache.check_mod_enabled", |host, args| MOD.check_enabled(host, args)),
    Function::reads("apache.check_site_enabled", |host, args| SITE.check_enabled(host, args)),
    Function::reads("apache.modules", modules),
    Function::writes("apache.signal", signal),
    Function::reads("apache.version", version),
];

/// SUSE's `a2enmod` is another program, which keeps a list instead of links.
pub(crate) const LIMITS: &[Limit] = &[Limit::check(|query| {
    (query.grain("os_family")? == "Suse").then(|| format!("{} on os_family 'Suse'", query.function))
})
.of_states(&["apache_module.*"])
.of_functions(&["apache.a2dismod", "apache.a2enmod", "apache.check_mod_enabled"])];

/// The characters of a name besides letters and digits. A name cannot leave its directory.
const NAME_CHARS: &str = "._-+:@";

/// The characters for the functions, whose tools expand `*`. A state cannot check such a pattern.
const PATTERN_CHARS: &str = "._-+:@*";

/// The values of `apache.signal`.
const SIGNALS: &[&str] = &[
    "configtest",
    "fullstatus",
    "graceful",
    "graceful-stop",
    "restart",
    "start",
    "status",
    "stop",
];

/// A kind of configuration that can be enabled.
struct Kind {
    /// The word for it in the comment of a state.
    noun: &'static str,
    /// The word for it in the return of a function. In lower case, it is the function's parameter.
    label: &'static str,
    /// The directory of its links, in `/etc/apache2`.
    directory: &'static str,
    /// The ending of a link's name.
    suffix: &'static str,
    enable_tool: &'static str,
    disable_tool: &'static str,
}

const CONF: Kind = Kind {
    noun: "conf",
    label: "Conf",
    directory: "conf-enabled",
    suffix: ".conf",
    enable_tool: "a2enconf",
    disable_tool: "a2disconf",
};

const MOD: Kind = Kind {
    noun: "module",
    label: "Mod",
    directory: "mods-enabled",
    suffix: ".load",
    enable_tool: "a2enmod",
    disable_tool: "a2dismod",
};

const SITE: Kind = Kind {
    noun: "site",
    label: "Site",
    directory: "sites-enabled",
    suffix: ".conf",
    enable_tool: "a2ensite",
    disable_tool: "a2dissite",
};

impl Kind {
    /// Checks the state `enabled` if `enables` is set, and otherwise `disabled`.
    fn ensure(&self, host: &Host, args: &Args, enables: bool) -> CheckResult {
        let name = args.word("name", NAME_CHARS)?;
        let tool = match self.tool(host, enables) {
            Ok(tool) => tool.arg(&name),
            Err(problem) => return CheckOutcome::missing_prerequisite(problem.to_string()),
        };

        let (verb, changes) = if enables {
            ("enabled", json!({"old": null, "new": name}))
        } else {
            ("disabled", json!({"old": name, "new": null}))
        };
        if self.is_enabled(host, &name) == enables {
            return CheckOutcome::in_sync(format!("{name} already {verb}."));
        }

        let subject = format!("Apache {} {name}", self.noun);
        let opposite = if enables { "disabled" } else { "enabled" };
        let function = format!("apache_{}.{opposite}", self.noun);
        let restore = reversal::state(&subject, &function, &json!({"name": name}));
        CheckOutcome::known_change(&subject, verb, changes, move |host| {
            host.reversibly(&[restore], || host.execute(&tool))
        })
    }

    /// Runs the function `a2en…` if `enables` is set, and otherwise `a2dis…`.
    fn switch(&self, host: &HostMut, args: &Args, enables: bool) -> FunctionResult {
        let label = self.label;
        let name = args.word(&label.to_lowercase(), PATTERN_CHARS)?;
        let retcode = host.run(&self.tool(host, enables)?.arg(&name))?.retcode;

        let status = match (retcode, enables) {
            (0, true) => json!(format!("{label} {name} enabled")),
            (0, false) => json!(format!("{label} {name} disabled")),
            (1, true) => json!(format!("{label} {name} Not found")),
            _ => json!(retcode),
        };
        let title = format!("Apache2 {} {label}", if enables { "Enable" } else { "Disable" });
        Ok(FunctionOutput { value: json!({"Name": title, label: name, "Status": status}), retcode })
    }

    fn check_enabled(&self, host: &Host, args: &Args) -> FunctionResult {
        let name = args.word(&self.label.to_lowercase(), PATTERN_CHARS)?;
        Ok(json!(self.is_enabled(host, &name)).into())
    }

    fn is_enabled(&self, host: &Host, name: &str) -> bool {
        let has_suffix = name.ends_with(self.suffix) || name.ends_with(".conf");
        let suffix = if has_suffix { "" } else { self.suffix };
        let has_link = |stem: &str| {
            host.link(format!("/etc/apache2/{}/{stem}{suffix}", self.directory)).is_some()
        };
        has_link(name) || (self.noun == SITE.noun && name == "default" && has_link("000-default"))
    }

    /// Returns the program that enables or disables this kind. Fails if it is not installed.
    fn tool(&self, host: &Host, enables: bool) -> Result<Program, FunctionError> {
        let name = if enables { self.enable_tool } else { self.disable_tool };
        if !host.has_tool(name) {
            return Err(FunctionError::Failed(format!(
                "{name} is not installed; it is part of Debian's package apache2"
            )));
        }
        Ok(host.tool(name))
    }
}

fn control_program(host: &Host) -> Program {
    host.tool(if host.has_tool("apache2ctl") { "apache2ctl" } else { "apachectl" })
}

fn version(host: &Host, _: &Args) -> FunctionResult {
    let output = host.output(&control_program(host).arg("-v"))?;
    let version = output.lines().find_map(|line| line.strip_prefix("Server version: "));
    let version = version.ok_or(&output).map_err(cannot("find the version of", "Apache"))?;
    Ok(json!(version).into())
}

fn modules(host: &Host, _: &Args) -> FunctionResult {
    let output = host.output(&control_program(host).arg("-M"))?;
    let marked = |mark: &str| -> Value {
        output.lines().filter_map(|line| line.strip_suffix(mark)).map(str::trim).collect()
    };
    Ok(json!({"static": marked("(static)"), "shared": marked("(shared)")}).into())
}

fn signal(host: &HostMut, args: &Args) -> FunctionResult {
    let Some(signal) = args.choice("signal", SIGNALS)? else { return Ok(Value::Null.into()) };
    let is_query = matches!(signal, "configtest" | "fullstatus" | "status");
    let program = control_program(host).args((!is_query).then_some("-k")).arg(signal);
    let output = host.run(&program)?;

    let printed = [output.stderr.trim(), output.stdout.trim()];
    let text = match printed.into_iter().find(|text| !text.is_empty()) {
        Some(text) => text.to_owned(),
        None => {
            output.clone().checked()?;
            format!("Command: \"{}\" completed successfully!", program.words.join(" "))
        }
    };
    Ok(FunctionOutput { value: text.into(), retcode: output.retcode })
}
