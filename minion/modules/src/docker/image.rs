//! The `docker_image.*` states. An image counts as changed if its name now refers to a different
//! id.

use super::daemon::{self, DockerDaemon, id};
use saltern_host::{
    Access, Args, CheckOutcome, CheckResult, FunctionError, Host, HostMut, Program, StateResult,
    parameters,
};
use serde_json::json;
use std::path::Path;

/// Checks the `docker_image.present` state. A missing image is pulled, built or loaded from an
/// archive. With `force`, that is done even if the image exists.
pub(super) fn present(host: &Host, args: &Args) -> CheckResult {
    let daemon = DockerDaemon::new(host, args)?;
    let name = args.required_text("name")?;
    let reference = daemon::image_reference(
        &args.non_empty_text("tag")?.map_or(name.clone(), |tag| format!("{name}:{tag}")),
    )?;

    // Choose how to get the image. Loading needs several commands, so it has no single program.
    let (verb, program) = match args.at_most_one(&["build", "load"])? {
        Some("build") => ("built", Some(build_command(daemon.client(host), args, &reference)?)),
        Some(_) => ("loaded", None),
        None => ("pulled", Some(daemon.client(host).args(["pull", &reference]))),
    };

    let old = daemon.image(host, &reference)?.map(|image| id(&image).to_owned());
    if old.is_some() && !args.flag("force", false)? {
        return CheckOutcome::in_sync(format!("Image {reference} already present"));
    }

    let predicted = StateResult::new(
        format!("Image {reference} is set to be {verb}"),
        json!({&reference: verb}),
    );
    let is_new = old.is_none();

    let args = args.clone();
    let apply = move |host: &HostMut| {
        match program {
            Some(program) => host.execute(&program)?,
            None => load(host, &daemon, &args, &reference)?,
        }
        let new = daemon.image(host, &reference)?.map(|image| id(&image).to_owned());
        let changes =
            if new == old { json!({}) } else { json!({&reference: {"old": old, "new": new}}) };
        Ok(StateResult::new(format!("Image {reference} has been {verb}"), changes))
    };

    // For an existing image, only fetching it again shows whether its id changes.
    if is_new {
        CheckOutcome::needs_change(predicted, apply)
    } else {
        CheckOutcome::may_change(predicted, apply)
    }
}

/// Extends the command `docker` to build the directory in the `build` argument and to tag the
/// result as `reference`.
fn build_command(docker: Program, args: &Args, reference: &str) -> Result<Program, FunctionError> {
    let options = Args::bind(
        parameters!("cache=True, rm=True, buildargs=None"),
        &[],
        &args.mapping("kwargs")?,
    )?;

    let dir = args.required_text("build")?;
    let mut program = docker
        .args(["build", "--tag", reference])
        .args(
            args.non_empty_line("dockerfile")?
                .map(|file| format!("--file={}", Path::new(&dir).join(file).display())),
        )
        .args((!options.flag("cache", true)?).then_some("--no-cache"))
        .args((!options.flag("rm", true)?).then_some("--rm=false"));
    for (name, value) in options.texts_by_name("buildargs")? {
        // Keep the value off the command line. The Docker client then reads it from its
        // environment.
        program = program.arg(format!("--build-arg={name}")).env(name, value);
    }

    let dockerfile = args.non_empty_line("dockerfile")?.map(|file| Path::new(&dir).join(file));
    Ok(program.uses(dockerfile, Access::ByName).arg("--").path_arg("", &dir, Access::ByName))
}

/// Loads the image archive that the `load` argument names, and makes sure that the image is tagged
/// as `reference`.
///
/// Fails if the archive has no image of that name and does not hold exactly one image.
fn load(
    host: &HostMut,
    daemon: &DockerDaemon,
    args: &Args,
    reference: &str,
) -> Result<(), FunctionError> {
    let archive = host.fetch(&args.required_text("load")?, args.saltenv())?;
    let output = host
        .run(&daemon.client(host).args(["load", "--quiet", "--input"]).path_arg(
            "",
            archive.path(),
            Access::Open,
        ))?
        .checked()?;
    let loaded: Vec<&str> = output
        .lines()
        .filter_map(|line| line.strip_prefix("Loaded image")?.rsplit(' ').next())
        .collect();

    match loaded[..] {
        _ if loaded.contains(&reference) => Ok(()),
        [image] => host.execute(&daemon.client(host).args(["tag", "--", image, reference])),
        _ => Err(FunctionError::Failed(format!(
            "The archive in `load` contains the images {loaded:?} but not {reference}; use one of \
             these names, or an archive with exactly one image"
        ))),
    }
}

/// Checks the `docker_image.absent` state for the image `name`, or for all of `images`.
pub(super) fn absent(host: &Host, args: &Args) -> CheckResult {
    let daemon = DockerDaemon::new(host, args)?;
    let force = args.flag("force", false)?;
    let names = args.texts(if args.get("images").is_some() { "images" } else { "name" })?;
    let mut existing = Vec::new();
    for name in &names {
        let reference = daemon::image_reference(name)?;
        if daemon.image(host, &reference)?.is_some() {
            existing.push(reference);
        }
    }

    if existing.is_empty() {
        return CheckOutcome::in_sync(format!("Image {} is not present", names.join(", ")));
    }

    CheckOutcome::known_change(
        &format!("Image {}", existing.join(", ")),
        "removed",
        json!({"Tags": existing}),
        move |host| {
            existing.iter().try_for_each(|reference| {
                daemon.delete(host, &format!("/images/{reference}?force={force}"))
            })
        },
    )
}
