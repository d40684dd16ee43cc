//! The origin and the storage of a new container, as the functions, the state `lxc.present` and the
//! profiles of the cloud driver describe them.

use super::{Container, State, absolute_path};
use crate::{Access, Args, ArgumentError, FunctionError, Host, Program};
use std::path::{Path, PathBuf};

/// The kinds of storage that LXC knows.
const BACKINGS: &[&str] =
    &["best", "btrfs", "dir", "loop", "lvm", "none", "overlay", "overlayfs", "rbd", "zfs"];

/// The kinds of storage that are, or may be, a block device with a file system.
const BLOCK_DEVICES: &[&str] = &["best", "loop", "lvm", "rbd"];

/// Each argument about storage, with LXC's option for it and the kinds of storage that use it.
const STORAGE_ARGUMENTS: &[(&str, &str, &[&str])] = &[
    ("size", "--fssize", BLOCK_DEVICES),
    ("fstype", "--fstype", BLOCK_DEVICES),
    ("vgname", "--vgname", &["lvm"]),
    ("lvname", "--lvname", &["lvm"]),
    ("thinpool", "--thinpool", &["lvm"]),
    ("zfsroot", "--zfsroot", &["zfs"]),
];

/// The arguments for which `lxc-copy` has no option.
const TEMPLATE_ARGUMENTS: &[&str] =
    &["template", "options", "config", "fstype", "vgname", "lvname", "thinpool", "zfsroot"];

/// The validated description of a new container.
#[derive(Debug, Clone)]
pub struct Source {
    origin: Origin,
    /// The last words of the command line of `lxc-create` or `lxc-copy`.
    options: Vec<String>,
}

#[derive(Debug, Clone)]
enum Origin {
    Template { template: String, config: Option<PathBuf> },
    Clone(Container),
}

impl Source {
    /// Reads the arguments that `lxc.present` has for a new container in the directory `path`.
    ///
    /// Fails if they name no origin, or if one of them would have no effect.
    pub fn parse(path: &Path, args: &Args) -> Result<Self, ArgumentError> {
        let mut options = storage_options(args)?;

        if let Some(original) = args.non_empty_text("clone_from")? {
            if let Some(name) =
                TEMPLATE_ARGUMENTS.iter().find(|name| args.non_empty(name).is_some())
            {
                return Err(ArgumentError(format!("{name} has no effect on a clone; remove it")));
            }

            // As in Salt, a plain directory is always a copy.
            if args.flag("snapshot", false)? && args.choice("backing", BACKINGS)? != Some("dir") {
                options.push("--snapshot".into());
            }
            return Ok(Self { origin: Origin::Clone(Container::new(path, &original)?), options });
        }

        let template = args.non_empty_text("template")?.ok_or_else(|| {
            ArgumentError("the container has no origin; set a template, or clone another".into())
        })?;
        if args.flag("snapshot", false)? {
            return Err(ArgumentError("snapshot needs clone_from; remove it".into()));
        }

        options.extend(template_options(&template, args)?);
        let config = absolute_path(args, "config")?;
        Ok(Self { origin: Origin::Template { template, config }, options })
    }

    /// Returns the name of the container that is cloned, or `None` if a template is used.
    pub fn original(&self) -> Option<&str> {
        match &self.origin {
            Origin::Template { .. } => None,
            Origin::Clone(original) => Some(original.name()),
        }
    }

    /// Prepares the call that creates `container`, for [`Container::create`].
    ///
    /// Fails if the container to clone does not exist or is not stopped.
    pub fn program(&self, host: &Host, container: &Container) -> Result<Program, FunctionError> {
        let program = match &self.origin {
            Origin::Clone(original) => {
                if original.existing_state(host)? != State::Stopped {
                    return Err(original.error("must be stopped to be cloned"));
                }
                original.tool(host, "lxc-copy").arg(format!("--newname={}", container.name()))
            }
            Origin::Template { template, config } => {
                let mut program = container.tool(host, "lxc-create");
                if let Some(config) = config {
                    program = program.path_arg("--config=", host.path(config), Access::Execute);
                }
                if template.contains('/') {
                    program.path_arg("--template=", host.path(template), Access::Execute)
                } else {
                    program.arg(format!("--template={template}"))
                }
            }
        };
        Ok(program.args(&self.options))
    }
}

/// Returns those of `args` that have no effect with the chosen origin and storage.
pub(crate) fn ineffective_arguments(args: &Args) -> Vec<&'static str> {
    let is_clone = args.non_empty("clone_from").is_some();
    let mut names = if is_clone { TEMPLATE_ARGUMENTS.to_vec() } else { vec!["snapshot"] };

    let implied = (!is_clone && args.non_empty("vgname").is_some()).then_some("lvm");
    let backing = args.choice("backing", BACKINGS).ok().flatten().or(implied);
    for (name, _, backings) in STORAGE_ARGUMENTS {
        if !backing.is_some_and(|backing| backings.contains(&backing)) && !names.contains(name) {
            names.push(*name);
        }
    }

    names.retain(|name| args.non_empty(name).is_some());
    names
}

fn storage_options(args: &Args) -> Result<Vec<String>, ArgumentError> {
    let backing = args.choice("backing", BACKINGS)?.or(args.non_empty("vgname").map(|_| "lvm"));
    let mut options: Vec<_> = backing.iter().map(|backing| format!("-B{backing}")).collect();

    for (name, option, backings) in STORAGE_ARGUMENTS {
        let Some(value) = args.non_empty_text(name)? else { continue };
        if !backing.is_some_and(|backing| backings.contains(&backing)) {
            return Err(ArgumentError(format!(
                "{name} has no effect on this storage; remove it, or set backing to {}",
                backings.join(" or ")
            )));
        }
        options.push(format!("{option}={value}"));
    }
    Ok(options)
}

/// Returns the words that pass the argument `options` on to `template`.
fn template_options(template: &str, args: &Args) -> Result<Vec<String>, ArgumentError> {
    let options = args.texts_by_name("options")?;

    // Without these options, the template would ask questions.
    let is_set = |name: &&str| options.iter().any(|(key, _)| key == name);
    if template == "download" && !["dist", "release", "arch"].iter().all(is_set) {
        return Err(ArgumentError(
            "the template download needs dist, release and arch; add them to options".into(),
        ));
    }

    let mut words = vec!["--".to_owned()];
    for (name, value) in options {
        words.push(format!("--{name}"));
        words.extend((!value.is_empty()).then_some(value));
    }
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn parse(arguments: &Value) -> Result<String, ArgumentError> {
        let keywords = arguments.as_object().expect("a mapping");
        let args = keywords
            .iter()
            .fold(Args::default(), |args, (name, value)| args.with(name, value.clone()));
        Ok(Source::parse(Path::new("/lxc"), &args)?.options.join(" "))
    }

    #[test]
    fn arguments_become_the_options_of_lxc() {
        for (arguments, expected) in [
            (json!({"clone_from": "a", "snapshot": true}), "--snapshot"),
            (json!({"clone_from": "a", "snapshot": true, "backing": "dir"}), "-Bdir"),
            (json!({"template": "t", "options": {"a": 1, "b": ""}}), "-- --a 1 --b"),
            (
                json!({"template": "t", "vgname": "v", "size": "2G"}),
                "-Blvm --fssize=2G --vgname=v --",
            ),
        ] {
            assert_eq!(parse(&arguments).expect("valid arguments"), expected);
        }
    }

    #[test]
    fn incomplete_or_ineffective_arguments_are_refused() {
        for (arguments, expected) in [
            (json!({}), "has no origin"),
            (json!({"clone_from": "../a"}), "not valid as a container name"),
            (json!({"clone_from": "a", "template": "t"}), "template has no effect"),
            (json!({"template": "t", "snapshot": true}), "snapshot needs clone_from"),
            (json!({"template": "t", "size": "2G"}), "size has no effect"),
            (json!({"template": "download", "options": {"dist": "debian"}}), "release and arch"),
        ] {
            let error = parse(&arguments).expect_err("invalid arguments");
            assert!(error.0.contains(expected), "{arguments}: {error:?}");
        }
    }
}
