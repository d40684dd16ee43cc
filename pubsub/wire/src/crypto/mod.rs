//! Signatures and encryption.
//!
//! [`identity`] makes and verifies signatures, and [`seal`] encrypts secrets at rest. [`threshold`]
//! lets several masters sign with one key that none of them holds.
//!
//! This module never generates random numbers. Callers pass in the keys, and nonces are either
//! counters or come from the caller's entropy.

pub mod identity;
pub mod seal;
pub mod threshold;

pub use identity::{Fingerprint, Identity, PublicKey, Signature, SignatureError, Signed, Verified};
