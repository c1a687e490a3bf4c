//! Decodes a guest's output list, which consists of little-endian records `{u32 tag; u32 len; [u8; 16] to; bytes; pad
//! to 8}`.
//!
//! The guest is untrusted, so every field is validated. A malformed list is rejected as a whole, with a trap that is
//! identical on every replica.

use bytes::Bytes;
use replicator_module::{
    outcome::Push,
    trap::{Trap, TrapKind},
};

use crate::costs::{NewFetch, PUSH_OVERHEAD_BYTES};

const RECORD_HEADER_BYTES: usize = 24;
const RECORD_ALIGNMENT: usize = 8;

const TAG_REPLY: u32 = 0;
const TAG_PUSH: u32 = 1;
const TAG_LOG: u32 = 2;
const TAG_FETCH: u32 = 3;

/// The decoded output of one guest call.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Output {
    /// Empty if the guest gave no reply.
    pub reply: Bytes,
    /// True if the module has declared that the reply is the same for all users.
    pub is_for_all: bool,
    /// True if the module has declared that the reply doesn't depend on the time.
    pub is_timeless: bool,
    pub pushes: Vec<Push>,
    pub logs: Vec<String>,
    pub fetches: Vec<NewFetch>,
}

impl Output {
    /// Returns the bytes that the pushes and log lines count towards limits: each payload plus [`PUSH_OVERHEAD_BYTES`].
    pub fn counted_bytes(&self) -> u64 {
        let sizes = self.pushes.iter().map(|push| push.payload.len()).chain(self.logs.iter().map(String::len));
        sizes.map(|bytes| bytes as u64 + PUSH_OVERHEAD_BYTES).sum()
    }
}

/// Decodes the output list of a guest call, copying each payload into its own allocation. Without `may_fetch`, a fetch
/// record is rejected as an unknown tag, exactly as by releases that predate fetches.
#[inline]
pub(crate) fn decode(mut list: &[u8], may_fetch: bool) -> Result<Output, Trap> {
    let mut output = Output::default();
    let mut replied = false;
    while !list.is_empty() {
        let Some((header, rest)) = list.split_first_chunk::<RECORD_HEADER_BYTES>() else {
            return Err(malformed("a record is cut off in its header"));
        };
        let [t0, t1, t2, t3, l0, l1, l2, l3, to @ ..] = *header;
        // Lossless: usize has 64 bits, as memory.rs requires too.
        let len = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
        let Some((payload, rest)) = rest.split_at_checked(len) else {
            return Err(malformed("a record is longer than the list"));
        };
        let padding = len.next_multiple_of(RECORD_ALIGNMENT) - len;
        list = rest.get(padding..).ok_or_else(|| malformed("a record isn't padded to a multiple of 8 bytes"))?;
        match u32::from_le_bytes([t0, t1, t2, t3]) {
            TAG_REPLY if replied => return Err(malformed("more than one reply")),
            TAG_REPLY => {
                replied = true;
                output.reply = Bytes::copy_from_slice(payload);
                output.is_for_all = to[0] == 1;
                output.is_timeless = to[1] == 1;
            }
            TAG_PUSH => output.pushes.push(Push { to, payload: Bytes::copy_from_slice(payload) }),
            TAG_LOG => output.logs.push(String::from_utf8_lossy(payload).into_owned()),
            TAG_FETCH if may_fetch => {
                output.fetches.push(NewFetch { token: to, request: Bytes::copy_from_slice(payload) });
            }
            tag => return Err(malformed(&format!("a record has the unknown tag {tag}"))),
        }
    }
    Ok(output)
}

#[cold]
fn malformed(what: &str) -> Trap {
    Trap::with_message(TrapKind::MalformedOutput, format!("malformed output list: {what}"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn decode(list: &[u8]) -> Result<Output, Trap> {
        super::decode(list, false)
    }

    fn record(tag: u32, to: u8, payload: &[u8]) -> Vec<u8> {
        let mut bytes = tag.to_le_bytes().to_vec();
        bytes.extend((payload.len() as u32).to_le_bytes());
        bytes.extend([to; 16]);
        bytes.extend(payload);
        bytes.resize(bytes.len().next_multiple_of(8), 0);
        bytes
    }

    fn refusal(list: &[u8]) -> String {
        let trap = decode(list).unwrap_err();
        assert_eq!(trap.kind, TrapKind::MalformedOutput);
        trap.message
    }

    #[test]
    fn complete_list_is_decoded() {
        let list =
            [record(1, 7, b"pushed"), record(0, 1, b"12345678"), record(2, 0, b"\xffline"), record(1, 8, b"")].concat();
        let output = decode(&list).unwrap();
        assert_eq!((&*output.reply, output.is_for_all), (&b"12345678"[..], true));
        assert_eq!(output.logs, ["\u{fffd}line"]);
        assert_eq!(output.pushes[0], Push { to: [7; 16], payload: Bytes::from_static(b"pushed") });
        assert_eq!(output.pushes[1], Push { to: [8; 16], payload: Bytes::new() });
        assert_eq!(decode(&[]).unwrap(), Output::default());
    }

    #[test]
    fn list_cut_within_a_record_is_refused() {
        let list = [record(0, 0, b"abc"), record(1, 1, b"defgh")].concat();
        for cut in 1..list.len() {
            assert_eq!(decode(&list[..cut]).is_ok(), cut == 32, "cut at {cut}");
        }
    }

    #[test]
    fn second_reply_and_unknown_tag_are_refused() {
        assert!(refusal(&[record(0, 0, b""), record(0, 0, b"")].concat()).contains("more than one reply"));
        assert!(refusal(&record(4, 0, b"")).contains("unknown tag 4"));
    }

    #[test]
    fn fetch_is_decoded_only_where_it_is_allowed() {
        let list = record(3, 9, b"get");
        assert!(refusal(&list).contains("unknown tag 3"));
        let fetches = super::decode(&list, true).unwrap().fetches;
        assert_eq!(fetches, [NewFetch { token: [9; 16], request: Bytes::from_static(b"get") }]);
    }

    #[test]
    fn length_near_the_integer_limit_is_refused() {
        for len in [25u32, u32::MAX, u32::MAX - 7, 1 << 31] {
            let mut list = record(0, 0, b"abc");
            list[4..8].copy_from_slice(&len.to_le_bytes());
            assert!(refusal(&list).contains("longer than the list"));
        }
    }

    proptest! {
        #[test]
        fn random_bytes_never_panic(list: Vec<u8>) {
            let _ = decode(&list);
        }

        #[test]
        fn encoded_records_round_trip(payloads: Vec<Vec<u8>>) {
            let list: Vec<u8> = payloads.iter().flat_map(|payload| record(1, 9, payload)).collect();
            let output = decode(&list).unwrap();
            let read: Vec<&[u8]> = output.pushes.iter().map(|push| &push.payload[..]).collect();
            prop_assert_eq!(read, payloads);
        }
    }
}
