//! One ed25519 key that several masters hold in shares: enough of them sign together, fewer can do
//! nothing with what they have.
//!
//! ```text
//!   drawn whole ─▶ the share of its only holder
//!   Sharing:  each dealer's share ─▶ a part for each new holder ─▶ added up by the holder: its new share
//!   signing:  commit ─▶ sign ─▶ aggregate ─▶ an ordinary ed25519 signature        FROST, RFC 9591
//! ```
//!
//! Shares are points of a polynomial whose value at zero is the key (Shamir's secret sharing); a
//! master's id is its place on it. When the holders change, each dealer hides its weighted share in
//! a polynomial of its own, and a new holder adds up the values that it is given. So the key is
//! never assembled, its public half stays what it was, and shares from before and after do not fit
//! together. Each dealer publishes a [`DealerCommitment`], against which the holders check its
//! parts.
//!
//! **Invariant.** A master that answers for a [`Sharing`] twice gives the same parts: its
//! polynomial follows from its share and from everything that the sharing says. Who may ask, and
//! for which sharing, is the caller's affair.

mod feldman;

pub use feldman::{Accusation, DealerCommitment, public_share};

use super::identity::{PublicKey, Signature};
use crate::cast;
use crate::codec::{Encoded, encode};
use crate::id::MasterId;
use crate::io::{Entropy, draw};
use curve25519_dalek::constants::ED25519_BASEPOINT_POINT;
use curve25519_dalek::edwards::{CompressedEdwardsY, EdwardsPoint};
use curve25519_dalek::scalar::Scalar;
use curve25519_dalek::traits::Identity as _;
use frost_ed25519 as frost;
use frost_ed25519::{Ciphersuite as _, rand_core};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use zeroize::Zeroizing;

/// Why masters did not sign together.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ThresholdError {
    /// Bytes are no scalar or point of the curve.
    #[error("{0} is not valid on this curve")]
    Malformed(&'static str),
    /// The protocol stopped: too few signers, or one that answered wrongly.
    #[error("the signers' answers do not make a signature: {0}")]
    Protocol(String),
    /// A signer's part does not fit its share.
    #[error("master {0} gave a wrong part of a signature: if that goes on, remove it")]
    WrongPart(MasterId),
}

/// One master's share of a key, or the whole key if it is the only holder. Wiped from memory when
/// dropped.
#[derive(Clone, PartialEq, Eq)]
pub struct Share(Zeroizing<[u8; 32]>);

impl fmt::Debug for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Share(of {})", self.public_key().fingerprint())
    }
}

/// The masters that hold a key, with the public halves of their shares.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holders {
    /// Which sharing they come from. Rises with every sharing of one key.
    pub number: u64,
    /// How many of them have to sign together.
    pub threshold: u16,
    /// Each holder, and the public half of its share.
    pub shares: Vec<(MasterId, PublicKey)>,
}

/// Shares are to go from some masters to others, without a moment at which any master has the whole
/// key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sharing {
    /// Above that of every sharing before.
    pub number: u64,
    /// Holders whose shares make up the key: exactly as many as their threshold.
    pub dealers: Vec<MasterId>,
    /// Who is to hold shares from then on.
    pub holders: Vec<MasterId>,
    /// How many of those will have to sign together.
    pub threshold: u16,
}

impl Sharing {
    /// Describes a sharing after which a majority of `holders` signs.
    pub fn new(number: u64, dealers: Vec<MasterId>, holders: Vec<MasterId>) -> Self {
        let threshold = cast::saturating::<u16>(holders.len() / 2 + 1);
        Self { number, dealers, holders, threshold }
    }
}

impl Encoded for Sharing {
    const KIND: u8 = 22;
}

/// Who holds a key, and who is to hold it while it is being shared out anew.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Custody {
    /// Whose shares make it up now.
    pub holders: Holders,
    /// What is under way.
    pub sharing: Option<Sharing>,
    /// The commitments of the dealers of `sharing`, in their order. Empty while no sharing is under
    /// way.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub commitments: Vec<DealerCommitment>,
    /// The holders that were reported for dealing wrongly, with at most one report for each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accusations: Vec<Accusation>,
}

impl Encoded for Custody {
    const KIND: u8 = 24;
}

impl Custody {
    /// Returns the custody of `holders`, with no sharing under way and no accusations.
    pub fn of(holders: Holders) -> Self {
        Self { holders, sharing: None, commitments: Vec::new(), accusations: Vec::new() }
    }

    /// A number that no sharing of this key had.
    pub fn next_number(&self) -> u64 {
        self.sharing.as_ref().map_or(0, |sharing| sharing.number).max(self.holders.number) + 1
    }
}

impl Share {
    /// A whole key, from 32 bytes that the caller drew.
    pub fn whole(seed: &Zeroizing<[u8; 32]>) -> Self {
        Self::of(scalar_of(blake3::Hasher::new_keyed(seed).update(b"saltern whole key")))
    }

    fn of(scalar: Scalar) -> Self {
        Self(Zeroizing::new(scalar.to_bytes()))
    }

    /// From what [`Share::to_bytes`] gave.
    pub fn from_bytes(bytes: &Zeroizing<[u8; 32]>) -> Result<Self, ThresholdError> {
        let scalar: Option<Scalar> = Scalar::from_canonical_bytes(**bytes).into();
        scalar
            .filter(|scalar| *scalar != Scalar::ZERO)
            .map(Self::of)
            .ok_or(ThresholdError::Malformed("a share"))
    }

    /// The secret bytes, for the disk.
    pub fn to_bytes(&self) -> Zeroizing<[u8; 32]> {
        self.0.clone()
    }

    fn scalar(&self) -> Scalar {
        Scalar::from_bytes_mod_order(*self.0)
    }

    /// The public half. Of a whole key it is what the signatures verify under.
    pub fn public_key(&self) -> PublicKey {
        PublicKey((ED25519_BASEPOINT_POINT * self.scalar()).compress().to_bytes())
    }

    /// Diffie-Hellman between two whole keys: the holder of `other` comes to the same bytes with
    /// this key's public half.
    pub fn agree(&self, other: &PublicKey) -> Result<Zeroizing<[u8; 32]>, ThresholdError> {
        let shared = (point(other)?.mul_by_cofactor() * self.scalar()).compress();
        Ok(Zeroizing::new(blake3::derive_key("saltern 2026 agreed key", shared.as_bytes())))
    }

    /// What the dealer `own` gives to `holder`.
    pub fn part_for(&self, own: MasterId, holder: MasterId, sharing: &Sharing) -> Self {
        let at = place(holder);
        let coefficients = self.polynomial(own, sharing);
        Self::of(
            coefficients
                .iter()
                .rev()
                .fold(Scalar::ZERO, |value, coefficient| value * at + coefficient),
        )
    }

    /// Returns the coefficients of the polynomial of the dealer `own`, lowest degree first. The
    /// first is its weighted share.
    fn polynomial(&self, own: MasterId, sharing: &Sharing) -> Zeroizing<Vec<Scalar>> {
        let mut coefficients = Zeroizing::new(Vec::with_capacity(usize::from(sharing.threshold)));
        coefficients.push(weight(&sharing.dealers, own, Scalar::ZERO) * self.scalar());

        let said = encode(sharing);
        for degree in 1..sharing.threshold {
            let mut hasher = blake3::Hasher::new_keyed(&self.0);
            coefficients.push(scalar_of(
                hasher.update(b"saltern sharing").update(&degree.to_be_bytes()).update(&said),
            ));
        }
        coefficients
    }

    /// A holder's new share, from one part of every dealer.
    pub fn add_up(parts: &[Self]) -> Self {
        Self::of(parts.iter().map(Self::scalar).sum())
    }

    /// The whole key, out of as many shares of one sharing as sign together. Out of others it is
    /// nonsense: compare its public half.
    pub fn combine(shares: &[(MasterId, Self)]) -> Self {
        let ids: Vec<MasterId> = shares.iter().map(|(holder, _)| *holder).collect();
        Self::of(
            shares
                .iter()
                .map(|(holder, share)| weight(&ids, *holder, Scalar::ZERO) * share.scalar())
                .sum(),
        )
    }

    /// Signs with a whole key, as RFC 8032 (section 5.1.6) does once it has its scalar. The same
    /// message gives the same bytes.
    pub fn sign_alone(&self, message: &[u8]) -> Signature {
        let nonce =
            scalar_of(blake3::Hasher::new_keyed(&self.0).update(b"saltern nonce").update(message));
        let commitment = (ED25519_BASEPOINT_POINT * nonce).compress().to_bytes();
        let challenge = frost::Ed25519Sha512::H2(
            &[commitment.as_slice(), &self.public_key().0, message].concat(),
        );
        let mut signature = [0; 64];
        signature[..32].copy_from_slice(&commitment);
        signature[32..].copy_from_slice((nonce + challenge * self.scalar()).as_bytes());
        Signature(signature)
    }
}

/// A number below the order of the curve, from 64 bytes of a hash.
fn scalar_of(hasher: &blake3::Hasher) -> Scalar {
    let mut wide = Zeroizing::new([0; 64]);
    hasher.finalize_xof().fill(wide.as_mut_slice());
    Scalar::from_bytes_mod_order_wide(&wide)
}

/// A master's place on the polynomial. Ids begin at 1, so no share is the value at zero, which is
/// the key.
fn place(master: MasterId) -> Scalar {
    Scalar::from(master.0)
}

/// The weight of the point of `of` in the value at `at`, among `points` (Lagrange).
fn weight(points: &[MasterId], of: MasterId, at: Scalar) -> Scalar {
    let others = || points.iter().filter(|other| **other != of).map(|other| place(*other));
    let above: Scalar = others().map(|other| at - other).product();
    let below: Scalar = others().map(|other| place(of) - other).product();
    above * below.invert()
}

impl Holders {
    /// Of a key with one holder, who has all of it.
    pub fn alone(number: u64, holder: MasterId, key: PublicKey) -> Self {
        Self { number, threshold: 1, shares: vec![(holder, key)] }
    }

    /// Whether `master` holds a share.
    pub fn contains(&self, master: MasterId) -> bool {
        self.share_of(master).is_some()
    }

    /// The public half of the share of `master`.
    pub fn share_of(&self, master: MasterId) -> Option<PublicKey> {
        self.shares.iter().find(|(holder, _)| *holder == master).map(|(_, public)| *public)
    }

    /// Whether these are shares of the key whose public half is `key`: any `threshold` of them make
    /// it up.
    pub fn fit(&self, key: &PublicKey) -> Result<(), ThresholdError> {
        let threshold = usize::from(self.threshold);
        let misfit = || ThresholdError::Protocol("they are not shares of one key".into());
        if threshold == 0 || self.shares.len() < threshold {
            return Err(misfit());
        }

        let points = self.shares.iter().map(|(holder, public)| Ok((*holder, point(public)?)));
        let points = points.collect::<Result<Vec<_>, _>>()?;
        let (first, others) = points.split_at(threshold);
        let ids: Vec<MasterId> = first.iter().map(|(holder, _)| *holder).collect();
        let value_at = |at: Scalar| {
            let weighted = first.iter().map(|(holder, point)| point * weight(&ids, *holder, at));
            weighted.fold(EdwardsPoint::identity(), |sum, point| sum + point)
        };
        let fits = value_at(Scalar::ZERO) == point(key)?
            && others.iter().all(|(holder, point)| value_at(place(*holder)) == *point);
        if fits { Ok(()) } else { Err(misfit()) }
    }
}

fn point(key: &PublicKey) -> Result<EdwardsPoint, ThresholdError> {
    CompressedEdwardsY(key.0).decompress().ok_or(ThresholdError::Malformed("a public key"))
}

/// What a signer says first; good for one signature.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commitment {
    hiding: [u8; 32],
    binding: [u8; 32],
}

impl Commitment {
    /// Whether signers can work with it. One that is malformed would make every other signer fail.
    pub fn is_well_formed(&self) -> bool {
        [self.hiding, self.binding]
            .iter()
            .all(|bytes| frost::round1::NonceCommitment::deserialize(bytes).is_ok())
    }
}

/// The secret behind a [`Commitment`]. Signing takes it, because a second signature with it would
/// give the share away.
pub struct Nonces(frost::round1::SigningNonces);

/// A signer's part of a signature.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartialSignature([u8; 32]);

/// What all signers of one signature know.
#[derive(Debug, Clone, Copy)]
pub struct Ceremony<'a> {
    /// Whose key signs.
    pub key: &'a PublicKey,
    /// Who holds it.
    pub holders: &'a Holders,
    /// Who signs, and what each has committed to.
    pub commitments: &'a BTreeMap<MasterId, Commitment>,
    /// What is signed.
    pub message: &'a [u8],
}

/// Begins a signature: the commitment goes to the master that collects them.
pub fn commit(
    share: &Share,
    entropy: &dyn Entropy,
) -> Result<(Nonces, Commitment), ThresholdError> {
    let signing = frost::keys::SigningShare::deserialize(share.0.as_slice()).map_err(protocol)?;
    let (nonces, commitments) = frost::round1::commit(&signing, &mut Drawn(entropy));
    let bytes = |nonce: &frost::round1::NonceCommitment| {
        let bytes: [u8; 32] =
            nonce.serialize().map_err(protocol)?.try_into().map_err(|_| malformed_commitment())?;
        Ok::<_, ThresholdError>(bytes)
    };
    let commitment =
        Commitment { hiding: bytes(commitments.hiding())?, binding: bytes(commitments.binding())? };
    Ok((Nonces(nonces), commitment))
}

fn malformed_commitment() -> ThresholdError {
    ThresholdError::Malformed("a commitment")
}

impl Ceremony<'_> {
    fn package(&self) -> Result<frost::SigningPackage, ThresholdError> {
        let read = |bytes: &[u8; 32]| {
            frost::round1::NonceCommitment::deserialize(bytes).map_err(|_| malformed_commitment())
        };
        let mut commitments = BTreeMap::new();
        for (master, Commitment { hiding, binding }) in self.commitments {
            let both = frost::round1::SigningCommitments::new(read(hiding)?, read(binding)?);
            commitments.insert(identifier(*master)?, both);
        }
        Ok(frost::SigningPackage::new(commitments, self.message))
    }

    fn verifying_key(&self) -> Result<frost::VerifyingKey, ThresholdError> {
        frost::VerifyingKey::deserialize(&self.key.0).map_err(protocol)
    }

    /// The part of the holder `own`, which committed to `nonces`.
    pub fn sign(
        &self,
        share: &Share,
        own: MasterId,
        nonces: Nonces,
    ) -> Result<PartialSignature, ThresholdError> {
        let signing =
            frost::keys::SigningShare::deserialize(share.0.as_slice()).map_err(protocol)?;
        let verifying = frost::keys::VerifyingShare::from(signing);
        let threshold = self.holders.threshold;
        let key = frost::keys::KeyPackage::new(
            identifier(own)?,
            signing,
            verifying,
            self.verifying_key()?,
            threshold,
        );

        let part =
            frost::round2::sign(&self.package()?, &nonces.0, &key).map_err(protocol)?.serialize();
        part.try_into()
            .map(PartialSignature)
            .map_err(|_| ThresholdError::Malformed("a part of a signature"))
    }

    /// The signature, from the parts of all who committed. It verifies under the key as any other.
    pub fn aggregate(
        &self,
        parts: &BTreeMap<MasterId, PartialSignature>,
    ) -> Result<Signature, ThresholdError> {
        let mut read = BTreeMap::new();
        for (master, part) in parts {
            let part = frost::round2::SignatureShare::deserialize(&part.0);
            read.insert(
                identifier(*master)?,
                part.map_err(|_| ThresholdError::WrongPart(*master))?,
            );
        }

        let mut verifying = BTreeMap::new();
        for (master, public) in &self.holders.shares {
            let share = frost::keys::VerifyingShare::deserialize(&public.0).map_err(protocol)?;
            verifying.insert(identifier(*master)?, share);
        }

        let threshold = Some(self.holders.threshold);
        let keys = frost::keys::PublicKeyPackage::new(verifying, self.verifying_key()?, threshold);
        let blame = |error: frost::Error| {
            let culprits = error.culprits();
            let culprit = parts
                .keys()
                .find(|master| identifier(**master).is_ok_and(|id| culprits.contains(&id)));
            culprit.map_or_else(|| protocol(error), |master| ThresholdError::WrongPart(*master))
        };

        signature(&frost::aggregate(&self.package()?, &read, &keys).map_err(blame)?)
    }
}

fn identifier(master: MasterId) -> Result<frost::Identifier, ThresholdError> {
    frost::Identifier::deserialize(&place(master).to_bytes()).map_err(protocol)
}

fn signature(signature: &frost::Signature) -> Result<Signature, ThresholdError> {
    let bytes = signature.serialize().map_err(protocol)?;
    bytes.try_into().map(Signature).map_err(|_| ThresholdError::Malformed("a signature"))
}

fn protocol(error: frost::Error) -> ThresholdError {
    ThresholdError::Protocol(error.to_string())
}

/// The caller's entropy, as the protocol's library takes it.
struct Drawn<'a>(&'a dyn Entropy);

impl rand_core::RngCore for Drawn<'_> {
    fn next_u32(&mut self) -> u32 {
        u32::from_be_bytes(draw(self.0))
    }

    fn next_u64(&mut self) -> u64 {
        u64::from_be_bytes(draw(self.0))
    }

    fn fill_bytes(&mut self, bytes: &mut [u8]) {
        self.0.fill(bytes);
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), rand_core::Error> {
        self.0.fill(bytes);
        Ok(())
    }
}

impl rand_core::CryptoRng for Drawn<'_> {}

#[cfg(test)]
mod tests;
