//! Replays a range of a cluster's log, as recorded by `replicator replay --test`.
//!
//! A recording is text, so that its users and requests can be read and changed. The fields of a line are separated by
//! tabs. The first line has the state; then comes a line for each call:
//!
//! ```text
//! state    SCHEMA  CONFIGURATION  SNAPSHOT
//! request  USER    REQUEST        HEADER, in hexadecimal digits and without the user
//! ```

use super::{CHUNK_BYTES, Harness, Refused};
use crate::{
    Context, SessionId, StateMachine,
    context::{Call, UserName},
};

/// Prefix of a hex-encoded field, used for bytes that aren't printable text.
const HEX: &str = "hex:";

impl<M: StateMachine> Harness<M> {
    /// Creates a machine from a recording of `replicator replay --test`. The machine takes over the recorded state, and
    /// gets the same calls as in the cluster, at the same times. Also returns the reply to the last call.
    ///
    /// # Panics
    /// If the recording is malformed, if the machine rejects the state, or if a call panics.
    pub fn recorded(recording: &str) -> (Self, Vec<u8>) {
        let mut lines = recording.lines().filter(|line| !line.starts_with('#'));
        let [_, schema, configuration, state] = fields(lines.next().expect("a recording begins with a state"));
        let schema = schema.parse().expect("a schema is a number");
        let chunks: Vec<Vec<u8>> = bytes(state).chunks(CHUNK_BYTES).map(<[u8]>::to_vec).collect();
        let restored = Self::restored(&bytes(configuration), schema, &chunks);
        let mut harness = restored.unwrap_or_else(|why| panic!("the recorded state can't be read: {why}"));
        let reply = lines.fold(Vec::new(), |_, line| harness.repeat(line));
        (harness, reply)
    }

    /// Replays the call in one `line` of a recording, and returns the reply.
    fn repeat(&mut self, line: &str) -> Vec<u8> {
        let [name, user, request, header] = fields(line);
        let (user, request, header) = (bytes(user), bytes(request), unhex(header));
        let (call, mut context, _) = Context::split(&header);
        context.user = (!user.is_empty()).then(|| UserName::new(&user));
        (self.index, self.time_us) = (context.index, context.time_us);
        if name == "query" {
            let nobody = SessionId::default();
            self.users.extend(context.user.map(|user| (nobody, user)));
            // `replay` has recorded the answer with a seed of zeros.
            let reply = self.query_with_seed(nobody, &request, [0; 16]).reply().to_vec();
            self.users.remove(&nobody);
            return reply;
        }
        if call == Call::Answer {
            self.fetches.retain(|fetch| fetch.id != context.session.0);
        }
        match self.apply(call, &context, &request) {
            Ok(outcome) => outcome.reply().to_vec(),
            Err(Refused(answer, _)) => answer.into_bytes(),
        }
    }
}

fn fields(line: &str) -> [&str; 4] {
    let mut fields = line.split('\t');
    std::array::from_fn(|_| fields.next().expect("each line of a recording has four fields"))
}

fn bytes(field: &str) -> Vec<u8> {
    field.strip_prefix(HEX).map_or_else(|| field.as_bytes().to_vec(), unhex)
}

fn unhex(digits: &str) -> Vec<u8> {
    let pairs = digits.as_bytes().chunks(2).map(|pair| str::from_utf8(pair).ok());
    pairs.map(|pair| u8::from_str_radix(pair.unwrap_or_default(), 16).expect("these are hexadecimal digits")).collect()
}
