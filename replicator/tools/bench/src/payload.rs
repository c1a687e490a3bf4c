//! The requests of `replicator bench`, which knows nothing about the module.

use bytes::Bytes;

use crate::{load::Workload, random::SeededRandom, template::Template};

/// The content of each request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Payload {
    /// This many random bytes. Every response counts as a success.
    Random(usize),
    /// The text of `--request`. A response that has the form of a service's error counts as a failure.
    Template(&'static Template),
}

impl Workload for Payload {
    fn request(self, random: &mut SeededRandom, _: bool) -> Bytes {
        match self {
            Self::Template(template) => template.fill(random).into(),
            Self::Random(len) => {
                let mut request = vec![0; len];
                for chunk in request.chunks_mut(8) {
                    chunk.copy_from_slice(&random.next_u64().to_le_bytes()[..chunk.len()]);
                }
                request.into()
            }
        }
    }

    fn is_error(self, response: &[u8], _: bool) -> bool {
        match self {
            Self::Template(_) => response.starts_with(br#"{"error":"#) || response.starts_with(br#"{"invalid":"#),
            Self::Random(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_have_the_configured_length_and_differ() {
        let (payload, mut random) = (Payload::Random(13), SeededRandom::new(0, 0));
        let (first, second) = (payload.request(&mut random, false), payload.request(&mut random, false));
        assert_eq!((first.len(), second.len()), (13, 13));
        assert_ne!(first, second);
        assert_ne!(first, payload.request(&mut SeededRandom::new(1, 0), false), "clients differ too");
    }
}
