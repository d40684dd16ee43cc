//! The rows of `ssh.*`.
//!
//! `ssh.host_keys` and `ssh.user_keys` declare nothing, because they return private keys.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "ssh.auth_keys",
        parameters: parameters!(
            "user: any=None @word, config='.ssh/authorized_keys' @path, \
             fingerprint_hash_type=None @word"
        ),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ssh.check_key",
        parameters: parameters!(
            "user @word, key @path, enc @word, comment @text, options: any @text, \
             config='.ssh/authorized_keys' @path, cache_keys: any=None @path, \
             fingerprint_hash_type=None @word"
        ),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ssh.check_key_file",
        parameters: parameters!(
            "user @word, source @path, config='.ssh/authorized_keys' @path, saltenv='base' @path, \
             fingerprint_hash_type=None @word"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "ssh.check_known_host",
        parameters: parameters!(
            "user=None @word, hostname=None @word, key=None @path, fingerprint=None @path, \
             config=None @path, port=None @number, fingerprint_hash_type=None @word"
        ),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ssh.get_known_host_entries",
        parameters: parameters!(
            "user @word, hostname @word, config=None @path, port=None @number, \
             fingerprint_hash_type=None @word"
        ),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ssh.host_keys",
        parameters: parameters!("keydir=None, private=True, certs=True"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "ssh.recv_known_host_entries",
        parameters: parameters!(
            "hostname @word, enc=None @word, port=None @number, hash_known_hosts=True @flag, \
             timeout=5 @number, fingerprint_hash_type=None @word"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "ssh.rm_auth_key",
        parameters: parameters!(
            "user @word, key @path, config='.ssh/authorized_keys', fingerprint_hash_type=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "ssh.rm_auth_key_from_file",
        parameters: parameters!(
            "user @word, source @path, config='.ssh/authorized_keys', saltenv='base' @path, \
             fingerprint_hash_type=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "ssh.rm_known_host",
        parameters: parameters!(
            "user=None @word, hostname=None @word, config=None, port=None @number"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "ssh.set_auth_key",
        parameters: parameters!(
            "user @word, key @path, enc='ssh-rsa' @word, comment='' @text, \
             options: any=None @text, config='.ssh/authorized_keys', cache_keys: any=None @path, \
             fingerprint_hash_type=None @word"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "ssh.set_auth_key_from_file",
        parameters: parameters!(
            "user @word, source @path, config='.ssh/authorized_keys', saltenv='base' @path, \
             fingerprint_hash_type=None @word, options: any=None @text"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "ssh.set_known_host",
        parameters: parameters!(
            "user=None @word, hostname=None @word, fingerprint=None @path, key=None @path, \
             port=None @number, enc=None @word, config=None, hash_known_hosts=True @flag, \
             timeout=5 @number, fingerprint_hash_type=None @word"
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
