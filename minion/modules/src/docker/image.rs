//! `docker_image.*`. An image has changed if its name has come to stand for another id.

use super::daemon::{self, Daemon, id};
use saltern_host::{
    Access, Args, Found, FunctionError, Host, HostMut, Looked, Program, StateResult, parameters,
};
use serde_json::json;
use std::path::Path;

pub(super) fn present(host: &Host, args: &Args) -> Looked {
    let daemon = Daemon::new(host, args)?;
    let name = args.required_text("name")?;
    let reference = daemon::reference(
        &args.filled_text("tag")?.map_or(name.clone(), |tag| format!("{name}:{tag}")),
    )?;
    let (verb, program) = match args.at_most_one(&["build", "load"])? {
        Some("build") => ("built", Some(build(daemon.client(host), args, &reference)?)),
        Some(_) => ("loaded", None),
        None => ("pulled", Some(daemon.client(host).args(["pull", &reference]))),
    };
    let old = daemon.image(host, &reference)?.map(|image| id(&image).to_owned());
    if old.is_some() && !args.flag("force", false)? {
        return Found::as_wanted(format!("Image {reference} already present"));
    }

    let foretold = StateResult::new(
        format!("Image {reference} is set to be {verb}"),
        json!({&reference: verb}),
    );
    let is_new = old.is_none();

    let args = args.clone();
    let act = move |host: &HostMut| {
        program.map_or_else(
            || load(host, &daemon, &args, &reference),
            |program| host.execute(&program),
        )?;
        let new = daemon.image(host, &reference)?.map(|image| id(&image).to_owned());
        let changes =
            if new == old { json!({}) } else { json!({&reference: {"old": old, "new": new}}) };
        Ok(StateResult::new(format!("Image {reference} has been {verb}"), changes))
    };

    if is_new { Found::differs(foretold, act) } else { Found::unknown(foretold, act) }
}

fn build(docker: Program, args: &Args, reference: &str) -> Result<Program, FunctionError> {
    let options = Args::bind(
        parameters!("cache=True, rm=True, buildargs=None"),
        &[],
        &args.mapping("kwargs")?,
    )?;

    let dir = args.required_text("build")?;
    let mut program = docker
        .args(["build", "--tag", reference])
        .args(
            args.filled_line("dockerfile")?
                .map(|file| format!("--file={}", Path::new(&dir).join(file).display())),
        )
        .args((!options.flag("cache", true)?).then_some("--no-cache"))
        .args((!options.flag("rm", true)?).then_some("--rm=false"));
    for (name, value) in options.texts_by_name("buildargs")? {
        // Without a value on the command line, the client takes that of its environment.
        program = program.arg(format!("--build-arg={name}")).env(name, value);
    }

    let dockerfile = args.filled_line("dockerfile")?.map(|file| Path::new(&dir).join(file));
    Ok(program.uses(dockerfile, Access::ByName).arg("--").path_arg("", &dir, Access::ByName))
}

fn load(
    host: &HostMut,
    daemon: &Daemon,
    args: &Args,
    reference: &str,
) -> Result<(), FunctionError> {
    let archive = host.fetch(&args.required_text("load")?, args.saltenv())?;
    let said = host
        .run(&daemon.client(host).args(["load", "--quiet", "--input"]).path_arg(
            "",
            archive.path(),
            Access::Open,
        ))?
        .checked()?;
    let loaded: Vec<&str> = said
        .lines()
        .filter_map(|line| line.strip_prefix("Loaded image")?.rsplit(' ').next())
        .collect();

    match loaded[..] {
        _ if loaded.contains(&reference) => Ok(()),
        [image] => host.execute(&daemon.client(host).args(["tag", "--", image, reference])),
        _ => Err(FunctionError::Failed(format!(
            "The archive holds {loaded:?}: name one of these, or save only one image"
        ))),
    }
}

pub(super) fn absent(host: &Host, args: &Args) -> Looked {
    let daemon = Daemon::new(host, args)?;
    let force = args.flag("force", false)?;
    let names = args.texts(if args.get("images").is_some() { "images" } else { "name" })?;
    let mut there = Vec::new();
    for name in &names {
        let reference = daemon::reference(name)?;
        there.extend(daemon.image(host, &reference)?.map(|_| reference));
    }

    if there.is_empty() {
        return Found::as_wanted(format!("Image {} is not present", names.join(", ")));
    }

    Found::to_be(
        &format!("Image {}", there.join(", ")),
        "removed",
        json!({"Tags": there}),
        move |host| {
            there.iter().try_for_each(|reference| {
                daemon.delete(host, &format!("/images/{reference}?force={force}"))
            })
        },
    )
}
