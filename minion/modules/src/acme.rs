//! The state `acme.cert`, which obtains and renews a certificate with `certbot`.
//!
//! The check reads only the certificate's file, so a dry run never contacts the authority.

use crate::file::ownership::{self, Ownership};
use crate::host::cannot;
use crate::pending_step::PendingStep;
use crate::{
    Access, Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host, Program,
    StateFunction, StateResult, parameters,
};
use serde_json::json;
use x509_parser::pem::parse_x509_pem;

pub(crate) const STATES: &[StateFunction] = &[StateFunction::new(
    "acme.cert",
    parameters!(
        "name, aliases=None, email=None, webroot=None, test_cert=False, renew=None, keysize=None, \
         server=None, owner='root', group='root', mode='0640', certname=None, \
         preferred_challenges=None, !tls_sni_01_port=None, !tls_sni_01_address=None, \
         http_01_port=None, http_01_address=None, !dns_plugin=None, !dns_plugin_credentials=None, \
         !dns_plugin_propagate_seconds=10, !manual_auth_hook=None, !manual_cleanup_hook=None"
    ),
    cert,
)];

/// The directory in which certbot links to the current files of each certificate.
const LIVE_DIR: &str = "/etc/letsencrypt/live";

const SECONDS_PER_DAY: i64 = 86_400;

fn cert(host: &Host, args: &Args) -> CheckResult {
    let has_own_name = args.non_empty("certname").is_some();
    let name = args.word(if has_own_name { "certname" } else { "name" }, "._-*")?;
    let certbot = certbot_command(host, &name, args)?;

    let with_owner = args.clone().with_default("owner", "root").with_default("group", "root");
    let mode = ownership::mode(args, "mode")?.or(Some(0o640));
    let key_ownership = Ownership { mode, ..Ownership::read(&with_owner)? };

    let old_expiry = expiry_of(host, &name)?;
    let renews_until = renewal_horizon(host, args)?;
    let is_due = old_expiry.is_none_or(|expiry| expiry <= renews_until);

    // A run that was killed after certbot has left the key with the wrong owner.
    let unfinished = PendingStep::about(&format!("certbot {name}"));
    let subject = format!("Certificate {name}");
    if !is_due && !unfinished.is_recorded(host) {
        return CheckOutcome::in_sync(format!("{subject} exists and does not need renewal."));
    }

    let verb = if is_due && old_expiry.is_some() { "renewed" } else { "obtained" };
    let predicted = StateResult::new(
        format!("{subject} would have been {verb}."),
        json!({"old": "current certificate", "new": "new certificate"}),
    );
    CheckOutcome::needs_change(predicted, move |host| {
        // Authorities limit the number of certificates, so an unknown group must fail first.
        let permissions = key_ownership.permissions(host)?;
        unfinished.during(host, || {
            if is_due {
                host.execute(&certbot)?;
            }
            let key = host.follow(format!("{LIVE_DIR}/{name}/privkey.pem"))?;
            host.set_permissions(&key, None, permissions)
        })?;

        let mut changes = json!({"new": {"not_after": expiry_of(host, &name)?}});
        if let Some(expiry) = old_expiry {
            changes["old"] = json!({"not_after": expiry});
        }
        Ok(StateResult::new(format!("{subject} {verb}"), changes))
    })
}

/// Returns the Unix time at which the certificate `name` expires, or `None` if it does not exist.
fn expiry_of(host: &Host, name: &str) -> Result<Option<i64>, FunctionError> {
    let path = format!("{LIVE_DIR}/{name}/cert.pem");
    let Some(bytes) = host.read(&path)? else { return Ok(None) };

    let (_, pem) = parse_x509_pem(&bytes).map_err(cannot("parse", &path))?;
    let certificate = pem.parse_x509().map_err(cannot("parse", &path))?;
    Ok(Some(certificate.validity().not_after.timestamp()))
}

/// Returns the latest expiry, as a Unix time, for which the argument `renew` asks for a renewal.
fn renewal_horizon(host: &Host, args: &Args) -> Result<i64, ArgumentError> {
    let days = match args.non_empty_text("renew")?.map(|text| text.to_lowercase()).as_deref() {
        Some("force" | "true") => return Ok(i64::MAX),
        Some(_) => args.integer::<u32>("renew")?.unwrap_or(0),
        None => 0,
    };
    let now = (host.context.clock.wall_unix_micros() / 1_000_000).cast_signed();
    Ok(now + i64::from(days) * SECONDS_PER_DAY)
}

fn certbot_command(host: &Host, name: &str, args: &Args) -> Result<Program, ArgumentError> {
    args.at_most_one(&["server", "test_cert"])?;
    let certbot = host
        .tool("certbot certonly --non-interactive --agree-tos --force-renewal --expand")
        .arg(format!("--cert-name={name}"))
        .args(args.switches(&[("test_cert", "--test-cert")])?)
        .args(args.options(&[
            ("name", "--domains"),
            ("aliases", "--domains"),
            ("email", "--email"),
            ("server", "--server"),
            ("keysize", "--rsa-key-size"),
            ("preferred_challenges", "--preferred-challenges"),
            ("http_01_port", "--http-01-port"),
            ("http_01_address", "--http-01-address"),
        ])?);

    Ok(match args.non_empty_line("webroot")?.as_deref() {
        None => certbot.arg("--authenticator=standalone"),
        Some("True") => certbot.arg("--authenticator=webroot"),
        Some(dir) => certbot
            .arg("--authenticator=webroot")
            .path_arg("--webroot-path=", dir, Access::ByName)
            .uses([format!("{dir}/.well-known/acme-challenge")], Access::ByName),
    })
}
