//! One faulty holder of three, which answers first, does not keep the other two from signing.

use super::*;
use parking_lot::Mutex;
use saltern_pubsub::clock::SystemEntropy;
use saltern_wire::crypto::threshold::{Nonces, Share, Sharing};
use serde_json::json;
use zeroize::Zeroizing;

const FAULTY: MasterId = MasterId(3);

/// `hello` in an empty context, as `PublicKey::verify` frames it.
const MESSAGE: &[u8] = b"\0hello";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Refuses,
    WrongPart,
    MalformedCommitment,
}

struct Three {
    key: PublicKey,
    holders: Holders,
    shares: BTreeMap<MasterId, Share>,
    nonces: Mutex<BTreeMap<MasterId, Nonces>>,
    fault: Fault,
}

impl Three {
    fn with(fault: Fault) -> Self {
        let whole = Share::whole(&Zeroizing::new([5; 32]));
        let ids = [1, 2, 3].map(MasterId);
        let sharing =
            Sharing { number: 2, dealers: vec![ids[0]], holders: ids.to_vec(), threshold: 2 };
        let shares = BTreeMap::from(ids.map(|id| (id, whole.part_for(ids[0], id, &sharing))));
        let public = shares.iter().map(|(id, share)| (*id, share.public_key())).collect();
        let holders = Holders { number: 2, threshold: 2, shares: public };
        Self { key: whole.public_key(), holders, shares, nonces: Mutex::default(), fault }
    }
}

#[async_trait::async_trait]
impl Rounds for Three {
    async fn begin(&self, holder: MasterId) -> Result<Began, String> {
        let (nonces, mut commitment) =
            commit(&self.shares[&holder], &SystemEntropy).expect("a share");
        self.nonces.lock().insert(holder, nonces);

        if holder != FAULTY {
            tokio::time::sleep(Duration::from_millis(100)).await;
        } else if self.fault == Fault::MalformedCommitment {
            let zero = [0; 32];
            commitment = serde_json::from_value(json!({"hiding": zero, "binding": zero}))
                .expect("its shape");
        }
        Ok(Began { number: 1, commitment })
    }

    async fn finish(&self, signer: MasterId, finish: Finish) -> Result<PartialSignature, String> {
        if signer == FAULTY && self.fault == Fault::Refuses {
            return Err("no".into());
        }

        let message = if signer == FAULTY { b"another".as_slice() } else { MESSAGE };
        let nonces = self.nonces.lock().remove(&signer).expect("begun");

        let ceremony = Ceremony {
            key: &self.key,
            holders: &self.holders,
            commitments: &finish.commitments,
            message,
        };
        ceremony.sign(&self.shares[&signer], signer, nonces).map_err(|error| error.to_string())
    }
}

#[tokio::test(start_paused = true)]
async fn a_faulty_signer_that_answers_first_spoils_one_attempt_at_most() {
    for (fault, first) in [
        (Fault::Refuses, Some("master 3: no".to_owned())),
        (Fault::WrongPart, Some(ThresholdError::WrongPart(FAULTY).to_string())),
        (Fault::MalformedCommitment, None),
    ] {
        let three = Three::with(fault);
        let wanted = Signable::MasterList(1, 2);
        let mut coordinator =
            Coordinator { rounds: &three, wanted: &wanted, failures: BTreeMap::new() };
        assert_eq!(
            coordinator.attempt(&three.key, &three.holders, MESSAGE).await.err(),
            first,
            "{fault:?}"
        );

        let signature = coordinator
            .attempt(&three.key, &three.holders, MESSAGE)
            .await
            .expect("the others sign");
        assert_eq!(three.key.verify("", b"hello", &signature), Ok(()), "{fault:?}");
    }
}
