//! The beacon `cert_info`, which reports X.509 certificates that expire soon.
//!
//! Names and extensions are written as OpenSSL writes them, because Salt takes them from there.

use super::options::{Options, absolute_path};
use super::{Monitor, ParseResult, Report};
use crate::host::cannot;
use crate::{FunctionError, HostMut};
use saltern_wire::Value;
use serde_json::json;
use std::io::Read;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use x509_parser::extensions::{GeneralName, ParsedExtension, X509Extension};
use x509_parser::objects::{oid_registry, oid2abbrev};
use x509_parser::oid_registry::Oid;
use x509_parser::pem::Pem;
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Name;

/// The number of days before its expiry from which a certificate is reported, as in Salt.
const NOTIFY_DAYS_DEFAULT: i64 = 45;

/// The number of bytes that are read from the beginning of a file. The file's owner, often a
/// service's user, must not be able to exhaust the agent's memory.
const READ_BYTES_MAX: u64 = 1 << 20;

/// The beacon `cert_info`. Holds the path of each certificate, and its `notify_days`.
struct Certificates(Vec<(PathBuf, i64)>);

pub(super) fn parse(options: &mut Options) -> ParseResult {
    let listed: Vec<Value> = options.require("files", "a list of paths of certificates")?;
    let default_days = take_notify_days(options)?.unwrap_or(NOTIFY_DAYS_DEFAULT);

    let mut files = Vec::new();
    for item in &listed {
        if let Some(path) = item.as_str() {
            files.push((absolute_path(path)?, default_days));
            continue;
        }

        let Some(paths) = item.as_object() else {
            return Err(format!("files contains {item}; use a path, or a path with notify_days"));
        };
        for (path, value) in paths {
            let mut options = Options::of_item("files", path, value)?;
            let days = take_notify_days(&mut options)?.unwrap_or(default_days);
            options.finish()?;
            files.push((absolute_path(path)?, days));
        }
    }
    Ok(Some(Box::new(Certificates(files))))
}

fn take_notify_days(options: &mut Options) -> Result<Option<i64>, String> {
    options.take("notify_days", "a number of days, or -1 to report the certificate always")
}

impl Monitor for Certificates {
    fn check(&mut self, host: &HostMut, report: &mut Report) -> Result<(), FunctionError> {
        let mut certificates = Vec::new();
        for (path, notify_days) in &self.0 {
            certificates.extend(report.attempt(describe(host, path, *notify_days)).flatten());
        }

        if !certificates.is_empty() {
            report.events.push(json!({"certificates": certificates}));
        }
        Ok(())
    }
}

/// Describes the first certificate in the PEM file at `path`. Returns `None` if it is valid for
/// more than `notify_days` whole days, unless that number is negative.
///
/// Fails if the file cannot be read or has no valid certificate.
fn describe(host: &HostMut, path: &Path, notify_days: i64) -> Result<Option<Value>, FunctionError> {
    let mut bytes = Vec::new();
    let mut beginning = host.open_existing(path)?.take(READ_BYTES_MAX);
    beginning.read_to_end(&mut bytes).map_err(cannot("read", path))?;

    let pem = Pem::iter_from_buffer(&bytes)
        .map_while(Result::ok)
        .find(|pem| pem.label == "CERTIFICATE")
        .ok_or("the file has no certificate in PEM format")
        .map_err(cannot("parse", path))?;
    let certificate = pem.parse_x509().map_err(cannot("parse", path))?;

    let validity = certificate.validity();
    let now = (host.context.clock.wall_unix_micros() / 1_000_000).cast_signed();
    let seconds_left = validity.not_after.timestamp() - now;
    if notify_days >= 0 && seconds_left.div_euclid(86_400) > notify_days {
        return Ok(None);
    }

    // JSON cannot hold the 20 bytes that a serial number may have.
    let serial = certificate.serial.to_string();
    let serial = serial.parse::<u64>().map_or_else(|_| json!(serial), Value::from);

    let extensions: Vec<Value> = certificate
        .extensions()
        .iter()
        .map(|extension| {
            json!({"ext_name": short_name(&extension.oid), "ext_data": extension_text(extension)})
        })
        .collect();
    let (issuer, issuer_dict) = describe_name(certificate.issuer());
    let (subject, subject_dict) = describe_name(certificate.subject());
    Ok(Some(json!({
        "cert_path": path.to_string_lossy(),
        "issuer": issuer,
        "issuer_dict": issuer_dict,
        "notAfter_raw": format_time(validity.not_after, "%Y%m%d%H%M%SZ"),
        "notAfter": format_time(validity.not_after, "%F %TZ"),
        "notBefore_raw": format_time(validity.not_before, "%Y%m%d%H%M%SZ"),
        "notBefore": format_time(validity.not_before, "%F %TZ"),
        "serial_number": serial,
        "signature_algorithm": short_name(&certificate.signature_algorithm.algorithm),
        "subject": subject,
        "subject_dict": subject_dict,
        "version": certificate.version().0,
        "extensions": extensions,
        "has_expired": seconds_left < 0,
    })))
}

/// Formats `time` in UTC. A time beyond the supported range becomes the last supported one.
fn format_time(time: ASN1Time, format: &str) -> String {
    let time = jiff::Timestamp::from_second(time.timestamp()).unwrap_or(jiff::Timestamp::MAX);
    time.strftime(format).to_string()
}

/// Returns OpenSSL's short name for `oid`, or its dotted form if it has no known name.
fn short_name(oid: &Oid<'_>) -> String {
    match oid2abbrev(oid, oid_registry()) {
        Ok("Email") => "emailAddress".into(),
        Ok(name) => name.into(),
        Err(_) => oid.to_id_string(),
    }
}

/// Returns a subject or an issuer as text, such as `C="GB",CN="a"`, and as a mapping.
fn describe_name(name: &X509Name<'_>) -> (String, Value) {
    let parts: Vec<(String, String)> = name
        .iter_attributes()
        .map(|part| (short_name(part.attr_type()), String::from_utf8_lossy(part.as_slice()).into()))
        .collect();
    let texts: Vec<String> =
        parts.iter().map(|(key, value)| format!("{key}=\"{value}\"")).collect();
    (texts.join(","), parts.into_iter().collect())
}

/// Returns the content of a common extension as text, and that of any other one as hexadecimal.
fn extension_text(extension: &X509Extension<'_>) -> String {
    let parsed = extension.parsed_extension();
    if let ParsedExtension::BasicConstraints(constraints) = parsed {
        let path_length = constraints.path_len_constraint.map(|max| format!(", pathlen:{max}"));
        let is_ca = if constraints.ca { "TRUE" } else { "FALSE" };
        format!("CA:{is_ca}{}", path_length.unwrap_or_default())
    } else if let ParsedExtension::SubjectAlternativeName(names) = parsed {
        names.general_names.iter().map(alternative_name).collect::<Vec<_>>().join(", ")
    } else if let ParsedExtension::KeyUsage(usage) = parsed {
        usage.to_string().replace("Key Cert Sign", "Certificate Sign")
    } else if let ParsedExtension::ExtendedKeyUsage(usage) = parsed {
        let known = [
            (usage.server_auth, "TLS Web Server Authentication"),
            (usage.client_auth, "TLS Web Client Authentication"),
            (usage.code_signing, "Code Signing"),
            (usage.email_protection, "E-mail Protection"),
            (usage.time_stamping, "Time Stamping"),
            (usage.ocsp_signing, "OCSP Signing"),
            (usage.any, "Any Extended Key Usage"),
        ];
        let names = known.iter().filter(|(is_set, _)| *is_set).map(|(_, name)| (*name).to_owned());
        names.chain(usage.other.iter().map(Oid::to_id_string)).collect::<Vec<_>>().join(", ")
    } else if let ParsedExtension::SubjectKeyIdentifier(id) = parsed {
        hexadecimal(id.0)
    } else if let ParsedExtension::AuthorityKeyIdentifier(authority) = parsed
        && let Some(id) = &authority.key_identifier
    {
        hexadecimal(id.0)
    } else {
        hexadecimal(extension.value)
    }
}

/// Returns one alternative name of a subject, such as `DNS:example.org`.
fn alternative_name(name: &GeneralName<'_>) -> String {
    let ip_address = |bytes: &[u8]| {
        let version_4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
        version_4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
    };

    if let GeneralName::DNSName(host) = name {
        format!("DNS:{host}")
    } else if let GeneralName::RFC822Name(address) = name {
        format!("email:{address}")
    } else if let GeneralName::URI(uri) = name {
        format!("URI:{uri}")
    } else if let GeneralName::IPAddress(bytes) = name
        && let Some(address) = ip_address(bytes)
    {
        format!("IP Address:{address}")
    } else {
        name.to_string()
    }
}

/// Formats `bytes` like `0A:FF`.
fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02X}")).collect::<Vec<_>>().join(":")
}
