//! The rows of `ssh.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "ssh.auth_keys",
        parameters: parameters!(
            "user: any=None, config='.ssh/authorized_keys', fingerprint_hash_type=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ssh.check_key",
        parameters: parameters!(
            "user, key, enc, comment, options: any, config='.ssh/authorized_keys', cache_keys: \
             any=None, fingerprint_hash_type=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ssh.check_key_file",
        parameters: parameters!(
            "user, source, config='.ssh/authorized_keys', saltenv='base', \
             fingerprint_hash_type=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "ssh.check_known_host",
        parameters: parameters!(
            "user=None, hostname=None, key=None, fingerprint=None, config=None, port=None, \
             fingerprint_hash_type=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ssh.get_known_host_entries",
        parameters: parameters!(
            "user, hostname, config=None, port=None, fingerprint_hash_type=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ssh.host_keys",
        parameters: parameters!("keydir=None, private=True, certs=True"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly, Flag::RevealsSecrets],
    },
    Entry {
        name: "ssh.recv_known_host_entries",
        parameters: parameters!(
            "hostname, enc=None, port=None, hash_known_hosts=True, timeout=5, \
             fingerprint_hash_type=None"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "ssh.rm_auth_key",
        parameters: parameters!(
            "user, key, config='.ssh/authorized_keys', fingerprint_hash_type=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "ssh.rm_auth_key_from_file",
        parameters: parameters!(
            "user, source, config='.ssh/authorized_keys', saltenv='base', \
             fingerprint_hash_type=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "ssh.rm_known_host",
        parameters: parameters!("user=None, hostname=None, config=None, port=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "ssh.set_auth_key",
        parameters: parameters!(
            "user, key, enc='ssh-rsa', comment='', options: any=None, \
             config='.ssh/authorized_keys', cache_keys: any=None, fingerprint_hash_type=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "ssh.set_auth_key_from_file",
        parameters: parameters!(
            "user, source, config='.ssh/authorized_keys', saltenv='base', \
             fingerprint_hash_type=None, options: any=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "ssh.set_known_host",
        parameters: parameters!(
            "user=None, hostname=None, fingerprint=None, key=None, port=None, enc=None, \
             config=None, hash_known_hosts=True, timeout=5, fingerprint_hash_type=None"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "ssh.user_keys",
        parameters: parameters!("user: any=None, pubfile: any=None, prvfile: any=None"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
];
