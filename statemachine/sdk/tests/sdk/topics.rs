//! The SDK's topic ids must equal those that clients compute.

use sha2::{Digest, Sha256};
use statemachine::TopicId;

#[test]
fn topic_ids_match_another_sha256_implementation() {
    // These lengths cover more than two SHA-256 blocks, and so every position of the padding.
    for len in 0..300 {
        let name: String = ('!'..='~').cycle().skip(len).take(len).collect();
        assert_eq!(TopicId::of_name(&name).0, Sha256::digest(&name)[..16], "of {len} bytes");
    }
}
