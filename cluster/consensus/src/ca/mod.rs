//! The cluster's CA: a key that no master has, and with which a majority of them signs.
//!
//! ```text
//!   something is to be signed ─▶ each signer works out the bytes from its own truth ─▶ one signature        (signing)
//!   the voters change ─▶ each new holder asks each dealer for its part ─▶ its share is on its disk            (sharing)
//!   a new master list   ─▶ decided on: Plan ─▶ signed ─▶ in place: Directory                                    (saltern_members)
//! ```
//!
//! The key is shared out among the voters ([`saltern_wire::crypto::threshold`]). It is whole only
//! in one file, the root key, which `init` writes for the safe, and with the only master of a
//! cluster of one.
//!
//! **Invariants.** A master signs what the log has decided, never bytes that it is sent: one that
//! was broken into gets a signature for nothing that the others did not take into the truth. Before
//! it signs, it makes sure that it knows everything that was acknowledged anywhere. The disks of
//! fewer masters than a majority sign nothing, whether or not those masters are still members.

pub mod root_key;
pub mod sharing;
pub mod signing;

use crate::handle::ProposeError;
use crate::pki::signer::CaError;
use saltern_wire::api::{ApiError, ApiErrorCode};

/// No majority of the masters signed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a majority of the masters did not sign with the CA's key: {0}")]
pub struct Unsigned(pub String);

impl From<CaError> for Unsigned {
    fn from(error: CaError) -> Self {
        Self(error.to_string())
    }
}

impl From<ProposeError> for CaError {
    fn from(error: ProposeError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

impl From<Unsigned> for ApiError {
    fn from(error: Unsigned) -> Self {
        Self::new(
            ApiErrorCode::Busy,
            format!("{error}; try again, the same request is harmless to repeat"),
        )
    }
}
