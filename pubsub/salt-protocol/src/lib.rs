//! The master's side of version 3 of Salt's protocol, as stock minions speak it.
//!
//! A minion first sends a [`SignIn`] with its RSA public key. If the key is accepted, the reply
//! holds two symmetric keys ([`Crypticle`]), encrypted for that public key:
//!
//! - The *publication key*, which Salt calls `aes`, is shared by all minions. It seals each
//!   [`Publication`].
//! - The *session key* belongs to one minion. It seals each [`Request`] and its reply.
//!
//! Everything that arrives on the request port is parsed by [`Envelope::parse`].
//!
//! This crate does no I/O and makes no decisions about minions. Symmetric keys and initialisation
//! vectors are arguments. Only RSA draws random numbers itself, from OpenSSL (ADR 96). An operation
//! with the private key takes from one to a few milliseconds.
//!
//! This protocol's RSA with SHA-1, and its AES-CBC, protect only the gateway's ports. Among the
//! shipped programs, only the master links OpenSSL.

pub mod packed;

mod crypticle;
mod envelope;
mod error;
mod fields;
mod publication;
mod request;
mod rsa;
mod sign_in;
#[cfg(test)]
mod tests;

pub use crypticle::{Crypticle, Iv};
pub use envelope::{Envelope, bad_load, ping_reply};
pub use error::ProtocolError;
pub use fields::Nonce;
pub use packed::Packed;
pub use publication::{Publication, Recipient};
pub use request::{Request, SealedRequest};
pub use rsa::{Algorithms, Digest, MasterKey, MinionKey};
pub use sign_in::{Denial, PublicationKey, SignIn};
