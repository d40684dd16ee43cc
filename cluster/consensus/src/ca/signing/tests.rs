//! Tests that one faulty shareholder out of three cannot prevent the other two from signing, even
//! if it responds first.

use super::*;
use saltern_system::clock::SystemEntropy;
use saltern_system::lock::Mutex;
use saltern_wire::crypto::threshold::{Nonces, Share, Sharing};
use serde_json::json;
use zeroize::Zeroizing;

const FAULTY: MasterId = MasterId(3);

/// The message `hello` with an empty context, framed as `PublicKey::verify` expects.
const MESSAGE: &[u8] = b"\0hello";

/// The way in which the faulty shareholder misbehaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Refuses,
    WrongPart,
    MalformedCommitment,
}

/// Three simulated holders of CA key shares, of which any two can sign. Master 3 is faulty.
struct ThreeHolders {
    key: PublicKey,
    holders: Holders,
    shares: BTreeMap<MasterId, Share>,
    nonces: Mutex<BTreeMap<MasterId, Nonces>>,
    fault: Fault,
}

impl ThreeHolders {
    fn with(fault: Fault) -> Self {
        let full_key = Share::from_seed(&Zeroizing::new([5; 32]));
        let ids = [1, 2, 3].map(MasterId);
        let sharing =
            Sharing { number: 2, dealers: vec![ids[0]], holders: ids.to_vec(), threshold: 2 };
        let shares = BTreeMap::from(ids.map(|id| (id, full_key.part_for(ids[0], id, &sharing))));
        let public = shares.iter().map(|(id, share)| (*id, share.public_key())).collect();
        let holders = Holders { number: 2, threshold: 2, shares: public };
        Self { key: full_key.public_key(), holders, shares, nonces: Mutex::default(), fault }
    }
}

#[async_trait::async_trait]
impl SigningRounds for ThreeHolders {
    async fn begin(&self, holder: MasterId) -> Result<BeginSignatureReply, String> {
        let (nonces, mut commitment) =
            commit(&self.shares[&holder], &SystemEntropy).expect("a share");
        self.nonces.lock().insert(holder, nonces);

        // The honest holders are slower, so the faulty one always responds first.
        if holder != FAULTY {
            tokio::time::sleep(Duration::from_millis(100)).await;
        } else if self.fault == Fault::MalformedCommitment {
            let zero = [0; 32];
            commitment = serde_json::from_value(json!({"hiding": zero, "binding": zero}))
                .expect("the JSON has the shape of a commitment");
        }
        Ok(BeginSignatureReply { number: 1, commitment })
    }

    async fn finish(
        &self,
        signer: MasterId,
        finish: FinishSignatureRequest,
    ) -> Result<PartialSignature, String> {
        if signer == FAULTY && self.fault == Fault::Refuses {
            return Err("no".into());
        }

        // The faulty signer signs a different message, which makes its part wrong.
        let message = if signer == FAULTY { b"another".as_slice() } else { MESSAGE };
        let nonces = self.nonces.lock().remove(&signer).expect("begun");

        let round = SigningRound {
            key: &self.key,
            holders: &self.holders,
            commitments: &finish.commitments,
            message,
        };
        round.sign(&self.shares[&signer], signer, nonces).map_err(|error| error.to_string())
    }
}

#[tokio::test(start_paused = true)]
async fn a_faulty_signer_that_responds_first_fails_at_most_one_attempt() {
    for (fault, first_error) in [
        (Fault::Refuses, Some("master 3: no".to_owned())),
        (Fault::WrongPart, Some(ThresholdError::WrongPart(FAULTY).to_string())),
        (Fault::MalformedCommitment, None),
    ] {
        let signers = ThreeHolders::with(fault);
        let subject = Signable::MasterList(1, 2);
        let mut coordinator =
            Coordinator { rounds: &signers, subject: &subject, failures: BTreeMap::new() };
        assert_eq!(
            coordinator.attempt(&signers.key, &signers.holders, MESSAGE).await.err(),
            first_error,
            "{fault:?}"
        );

        let signature = coordinator
            .attempt(&signers.key, &signers.holders, MESSAGE)
            .await
            .expect("the others sign");
        assert_eq!(signers.key.verify("", b"hello", &signature), Ok(()), "{fault:?}");
    }
}
