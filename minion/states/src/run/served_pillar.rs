//! Renders the pillar of another host from this machine's directories, for `salt-ssh`.
//!
//! The other host chooses its grains, so the templates get the same restrictions as on a master.
//! They run commands and read files of this machine only with `pillar_host_access`.

use super::engine::{Engine, TemplateHost, by_environment};
use super::roots::LocalRoots;
use crate::settings::StateSettings;
use jiff::ZonedDateTime;
use saltern_modules::{Context, Invocation};
use saltern_sls::data::{from_json, pack};
use saltern_sls::pillar::{self, HOST_FUNCTIONS};
use saltern_sls::secrets::Secrets;
use saltern_sls::{Decrypt, DecryptError, Error, Host, Minion, Renderer};
use saltern_wire::pillar::Pillar;
use saltern_wire::value::check_depth;
use saltern_wire::{Map, Value};
use std::io::{self, Seek, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;

/// What the templates of another host's pillar may use of this machine.
#[derive(Debug, Clone, Default)]
pub struct PillarAccess {
    /// Whether templates may call the functions that run commands and read files.
    pub has_host_access: bool,
    /// The directory with the keys for the renderer `gpg`, or `None` for the user's own keys.
    pub gpg_keydir: Option<PathBuf>,
}

/// The interface through which the templates reach this machine.
struct RestrictedHost {
    machine: Arc<TemplateHost>,
    access: PillarAccess,
    /// The values that gpg has decrypted, which the other host masks in its output.
    decrypted: Secrets,
}

/// Renders the pillar tree of `settings` for the id and the grains of `context`, in the environment
/// of the option `pillarenv` or else in all environments. `scratch` is an empty directory. The
/// thread needs a stack of [`super::STACK_BYTES`].
///
/// Fails if the pillar does not render. The message may quote values that are meant for other
/// hosts.
pub fn render_pillar_of_host(
    context: Context,
    settings: StateSettings,
    access: PillarAccess,
    scratch: &Path,
) -> Result<Pillar, Error> {
    let mut options = settings.options.clone();
    options.insert("id".into(), context.id.as_str().into());
    options.insert("__role".into(), "master".into());
    options.insert("pillar_roots".into(), by_environment(&settings.pillar_roots));
    let environment = options.entry("pillarenv").or_insert(Value::Null).clone();

    let keep_key_order = false;
    let [grains, pillar, options] = [Map::clone(&context.grains), Map::new(), options]
        .map(|map| from_json(&map.into(), keep_key_order));
    let minion = Minion { grains, pillar, options };

    // The functions that a template calls run in this thread's engine.
    let tree = Arc::new(LocalRoots::of_pillar(&settings));
    let engine = Engine::new(context, settings, scratch.into());
    let machine = Arc::clone(&engine.run_context.templates);
    let host = Arc::new(RestrictedHost { machine, access, decrypted: Secrets::default() });
    let renderer = Renderer::new(tree, host.clone(), &minion);

    // A function that reads the pillar must not render it again without the restrictions.
    engine.run_context.template_data.renderer.replace(Some(renderer.clone()));

    let data = pack(&pillar::gather(&renderer, environment.as_str())?.data);
    check_depth([&data]).map_err(Error::other)?;
    Ok(Pillar { data, derived: host.decrypted.hidden(), ..Pillar::default() })
}

impl RestrictedHost {
    /// Runs `gpg` on `message`. The input is a file, so that neither program waits for the other.
    fn run_gpg(&self, message: &str) -> io::Result<Output> {
        let mut input = tempfile::tempfile()?;
        input.write_all(message.as_bytes())?;
        input.rewind()?;

        let mut gpg = Command::new("gpg");
        gpg.args(["--batch", "--no-tty", "--quiet", "--decrypt"]).stdin(input);
        gpg.envs(self.access.gpg_keydir.iter().map(|dir| ("GNUPGHOME", dir)));
        gpg.output()
    }
}

impl Host for RestrictedHost {
    fn pillar_root_has(&self, _: &str, root: &str, path: &str) -> Result<bool, Error> {
        Ok(Path::new(root).join(path).exists())
    }

    fn has_function(&self, function: &str) -> bool {
        HOST_FUNCTIONS.contains(&function)
    }

    fn call(&self, call: Invocation) -> Result<Value, Error> {
        if !self.has_function(&call.function) {
            return Err(Error::other(
                "this function is not built in for pillar templates; remove the call, or move it \
                 to a state template",
            ));
        }
        if !self.access.has_host_access {
            return Err(Error::other(
                "pillar templates are not allowed to access the machine that runs salt-ssh; to \
                 allow it, set `pillar_host_access: true` in the file `master` of --config-dir",
            ));
        }
        self.machine.call(call)
    }

    fn now(&self) -> ZonedDateTime {
        self.machine.now()
    }

    fn random(&self) -> u64 {
        self.machine.random()
    }

    fn log(&self, level: &str, message: &str) {
        self.machine.log(level, message);
    }

    fn decrypter(&self) -> Option<&dyn Decrypt> {
        Some(self)
    }
}

impl Decrypt for RestrictedHost {
    fn gpg(&self, message: &str) -> Result<Vec<u8>, DecryptError> {
        let cause = match self.run_gpg(message) {
            Ok(output) if output.status.success() => {
                let text = str::from_utf8(&output.stdout).ok();
                self.decrypted.hide(text.map(|text| text.trim().to_owned()));
                return Ok(output.stdout);
            }
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; "),
            Err(error) => format!("cannot run gpg: {error}"),
        };
        Err(DecryptError::Failed(format!(
            "cannot decrypt a pillar value: {cause}; check gpg_keydir"
        )))
    }

    fn sops(&self, _file: &str) -> Result<Vec<u8>, DecryptError> {
        Err(DecryptError::Refused(
            "salt-ssh does not decrypt sops files; use the renderer gpg, or `saltern ssh attach`"
                .into(),
        ))
    }
}
