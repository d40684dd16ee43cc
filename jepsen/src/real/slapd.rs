//! A real OpenLDAP server on loopback, with TLS. `ops/setup --services` unpacks it into the cache.

use super::describe_output;
use anyhow::{bail, ensure};
use saltern_fleet::Environment;
use saltern_fleet::ports::{host_of, network_of};
use saltern_fleet::process::Process;
use saltern_wait::Wait;
use saltern_wire::Value;
use serde_json::json;
use std::collections::BTreeMap;
use std::fs;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

/// The password of every user.
pub const PASSWORD: &str = "test-password";

/// The entries that every directory has. Only the service account may read `ou=private`.
const BASE_ENTRIES: &str = "\
dn: dc=example,dc=org
objectClass: domain

dn: ou=people,dc=example,dc=org
objectClass: organizationalUnit

dn: ou=groups,dc=example,dc=org
objectClass: organizationalUnit

dn: ou=private,dc=example,dc=org
objectClass: organizationalUnit

dn: cn=saltern,dc=example,dc=org
objectClass: person
sn: saltern
userPassword: service-password

";

/// The server's configuration. With `bind_anon_dn`, a bind with an empty password succeeds, as it
/// does in Active Directory.
const CONFIG: &str = "\
include $ROOT/etc/ldap/schema/core.schema
include $ROOT/etc/ldap/schema/cosine.schema
include $ROOT/etc/ldap/schema/inetorgperson.schema
include $ROOT/etc/ldap/schema/nis.schema
modulepath $ROOT/usr/lib/ldap
moduleload back_mdb
moduleload ppolicy
TLSCertificateFile $DIR/server.pem
TLSCertificateKeyFile $DIR/server.key
allow bind_anon_dn
database mdb
suffix dc=example,dc=org
directory $DIR
dbnosync
access to attrs=userPassword by * auth
access to dn.subtree=ou=private,dc=example,dc=org by dn=cn=saltern,dc=example,dc=org read
access to * by * read
overlay ppolicy
";

/// The script that creates the certificates and the database.
const PREPARE: &str = "
    certify() {
        openssl req -x509 -noenc -newkey ec -pkeyopt ec_paramgen_curve:P-256 \
            -subj /CN=$1 -keyout $1.key -out $1.pem ${@:2}
    }
    certify ca
    certify other-ca
    certify server -CA ca.pem -CAkey ca.key \
        -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:$HOST
    echo service-password >password
    \"$SLAPD\" -T add -f slapd.conf -l entries.ldif";

/// A running server, which is killed when it is dropped.
pub struct Slapd {
    /// The server's process. Its log has a line for each operation.
    pub process: Process,
    /// The URL for TLS from the first byte.
    pub ldaps_url: String,
    /// The URL for StartTLS and for clear text.
    pub ldap_url: String,
    /// An `ldaps://` URL with an address that the certificate does not name.
    pub uncertified_url: String,
    dir: TempDir,
}

impl Slapd {
    /// Starts a directory with `users`, each of which is a name and its groups.
    pub fn start(users: &[(&str, &[&str])]) -> anyhow::Result<Self> {
        Self::start_with(users, "")
    }

    /// Starts a directory with `users` and the further entries in `ldif`.
    pub fn start_with(users: &[(&str, &[&str])], ldif: &str) -> anyhow::Result<Self> {
        let root = saltern_lab::ssh::cache_dir()?.join("slapd");
        let program = root.join("usr/sbin/slapd");
        ensure!(program.exists(), "slapd is missing; run ops/setup --services");
        let libraries = format!("{}/usr/lib/{}-linux-gnu", root.display(), std::env::consts::ARCH);
        let environment = Environment::from([("LD_LIBRARY_PATH".into(), libraries)]);
        let [ldaps, ldap, uncertified] = free_addresses()?;

        let dir = tempfile::tempdir()?;
        let config_file = dir.path().join("slapd.conf");
        let config = CONFIG.replace("$ROOT", &root.to_string_lossy());
        fs::write(&config_file, config.replace("$DIR", &dir.path().to_string_lossy()))?;
        fs::write(dir.path().join("entries.ldif"), entries(users) + ldif)?;

        let mut prepare = Command::new("bash");
        prepare.args(["-ec", PREPARE]).current_dir(&dir).envs(&environment);
        let output = prepare.env("SLAPD", &program).env("HOST", ldap.ip().to_string()).output()?;
        ensure!(output.status.success(), "{}", describe_output(&output));

        let ldaps_url = format!("ldaps://{ldaps}");
        let ldap_url = format!("ldap://{ldap}");
        let uncertified_url = format!("ldaps://{uncertified}");
        let urls = format!("{ldaps_url} {uncertified_url} {ldap_url}");
        let arguments = ["-d", "stats", "-f", &config_file.to_string_lossy(), "-h", &urls];
        let arguments = arguments.map(String::from);
        let mut process = Process::start("slapd", &program, &arguments, dir.path(), &environment)?;

        let wait = Wait::new("a connection").pauses_max(3000).every(Duration::from_millis(20));
        let waited = wait.blocking_until_ok(|| match TcpStream::connect(ldap) {
            Ok(_) => Ok(true),
            Err(_) if process.try_wait().is_some() => Ok(false),
            Err(error) => Err(error.into()),
        });
        let Ok(is_listening) = waited else {
            bail!("slapd does not listen: {}", process.read_log())
        };
        ensure!(is_listening, "slapd has exited: {}", process.read_log());

        Ok(Self { process, ldaps_url, ldap_url, uncertified_url, dir })
    }

    /// Returns the path of a file of the server, such as `ca.pem` or `other-ca.pem`.
    pub fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns the value of `auth_ldap` for this server, with TLS and a service account.
    pub fn options(&self) -> Value {
        json!({
            "urls": [self.ldaps_url],
            "ca_file": self.file("ca.pem"),
            "base_dn": "dc=example,dc=org",
            "bind_dn": "cn=saltern,dc=example,dc=org",
            "bind_password_file": self.file("password"),
        })
    }

    /// Returns the line of `master.yaml` that makes a master use this server.
    pub fn master_yaml(&self) -> String {
        format!("auth_ldap: {}\n", self.options())
    }
}

/// Returns two free ports on one loopback address of this test, and one on another.
fn free_addresses() -> std::io::Result<[SocketAddr; 3]> {
    let network = network_of(std::process::id(), 0);
    let first = TcpListener::bind((host_of(network, 90), 0))?;
    let second = TcpListener::bind((host_of(network, 90), 0))?;
    let third = TcpListener::bind((host_of(network, 91), 0))?;
    Ok([first.local_addr()?, second.local_addr()?, third.local_addr()?])
}

/// Returns the LDIF of a directory with `users` and their groups.
fn entries(users: &[(&str, &[&str])]) -> String {
    let mut ldif = BASE_ENTRIES.to_owned();
    let mut members: BTreeMap<&str, String> = BTreeMap::new();
    for (user, groups) in users {
        let dn = format!("uid={},ou=people,dc=example,dc=org", user.replace(',', "\\,"));
        ldif += &format!(
            "dn: {dn}\nobjectClass: inetOrgPerson\ncn: {user}\nsn: {user}\n\
             userPassword: {PASSWORD}\n\n"
        );
        for group in *groups {
            *members.entry(group).or_default() += &format!("member: {dn}\n");
        }
    }

    for (group, lines) in members {
        let dn = format!("cn={group},ou=groups,dc=example,dc=org");
        ldif += &format!("dn: {dn}\nobjectClass: groupOfNames\n{lines}\n");
    }
    ldif
}
