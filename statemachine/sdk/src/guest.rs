//! The state machine with its I/O buffers. Implements the calls of the guest ABI without raw pointers, for both the
//! wasm exports and the native test harness.

use crate::{
    Context, Output, StateMachine,
    context::{Call, USER_FIELD_BYTES_MAX},
    lines,
    parts::{self, CallKind},
    slot::Slot,
    stream::RestoreStream,
};

/// The user's state machine, and the buffers that it shares with the host.
pub(crate) struct Guest<M> {
    /// Buffer to which the host writes the input of each call. It never moves once it is allocated.
    input: Vec<u8>,
    pub(crate) output: Output,
    slot: Slot<M>,
    /// The snapshot chunk that the host is reading.
    chunk: Vec<u8>,
    restore: RestoreStream,
}

impl<M: StateMachine> Guest<M> {
    pub(crate) const fn new() -> Self {
        Self {
            input: Vec::new(),
            output: Output::new(),
            slot: Slot::empty(),
            chunk: Vec::new(),
            restore: RestoreStream::new(),
        }
    }

    /// Allocates the input buffer: `len` bytes, plus space for the header's user field if `M::USERS` is set.
    pub(crate) fn allocate_input(&mut self, len: usize) {
        assert!(self.input.is_empty(), "rsm_input is called once");
        self.input = vec![0; len + if M::USERS { USER_FIELD_BYTES_MAX } else { 0 }];
    }

    pub(crate) fn input(&mut self) -> &mut [u8] {
        &mut self.input
    }

    pub(crate) fn machine(&self) -> &M {
        self.slot.get()
    }

    /// Creates the machine from the configuration in the first `len` bytes of the input.
    pub(crate) fn init(&mut self, len: usize) -> Result<(), String> {
        self.slot.fill(M::init(&self.input[..len])?);
        Ok(())
    }

    /// Applies the call encoded in `input[..len]`, which comes from a log entry. Returns the encoded output records.
    #[inline]
    pub(crate) fn apply(&mut self, len: usize) -> &[u8] {
        let (call, mut context, request) = Context::split(&self.input[..len]);
        let (machine, output) = (self.slot.get_mut(), &mut self.output);
        output.begin(matches!(call, Call::Request | Call::Timer | Call::TimerFailed));
        lines::discard_lines(); // The host has already read the lines of `init` and of a restore.
        parts::begin(CallKind::Entry);
        match call {
            Call::Request => machine.apply(&context, request, output),
            Call::Tick => machine.tick(&context, output),
            Call::Connect => machine.connect(&context, output),
            Call::Disconnect => machine.disconnect(&context, output),
            Call::Timer => machine.timer(&context, output),
            Call::TimerFailed => {
                machine.timer_failed(&context, str::from_utf8(request).expect("the host passes UTF-8"), output)
            }
            Call::Answer => {
                // For this kind of call, the header's session field holds the fetch id.
                let fetch = std::mem::take(&mut context.session).0;
                machine.answer(&context, fetch, request, output)
            }
        }
        parts::end(output);
        lines::end(output);
        output.list()
    }

    /// Executes the query encoded in `input[..len]`. Returns the encoded output records.
    #[inline]
    pub(crate) fn query(&mut self, len: usize) -> &[u8] {
        let (call, context, request) = Context::split(&self.input[..len]);
        assert!(call == Call::Request, "a query has the kind of a request");
        self.output.begin(true);
        lines::discard_lines();
        parts::begin(CallKind::Query);
        self.slot.get().query(&context, request, &mut self.output);
        parts::end(&mut self.output);
        lines::end(&mut self.output);
        self.output.list()
    }

    /// Returns the next chunk of the snapshot, of at most `max` bytes. An empty chunk ends the snapshot, and the next
    /// call starts a new one.
    pub(crate) fn snapshot(&mut self, max: usize) -> &[u8] {
        assert!(max > 0, "a chunk of a snapshot has room for a byte");
        self.slot.snapshot().fill(&mut self.chunk, max);
        if self.chunk.is_empty() {
            self.slot.end_snapshot();
        }
        &self.chunk
    }

    /// Returns the state machine for a restore. Fails before `init`, or if the machine can't read snapshots of
    /// `schema`.
    pub(crate) fn restoring(&mut self, schema: u32) -> Result<&mut M, String> {
        if self.slot.is_empty() {
            return Err("rsm_init comes before rsm_restore".to_owned());
        }
        if schema != M::SCHEMA && !M::ACCEPTS_FROM.contains(&schema) {
            let (app, version, own, others) = (M::APP, M::VERSION, M::SCHEMA, M::ACCEPTS_FROM);
            return Err(format!(
                "{app} {version} reads snapshots of schema {own} and of the others {others:?}, this one is of {schema}"
            ));
        }
        Ok(self.slot.get_mut())
    }

    /// Restores the snapshot chunk in the first `len` bytes of the input.
    pub(crate) fn restore(&mut self, len: usize, schema: u32, last: bool) -> Result<(), String> {
        self.restoring(schema)?;
        let machine = self.slot.get_mut();
        self.restore.feed(&self.input[..len], last, &mut |record| machine.restore(schema, record))?;
        if last {
            self.restore = RestoreStream::new();
            self.slot.get_mut().restored(schema)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SessionId;

    /// A machine that stores every request.
    struct Keeper(Vec<Vec<u8>>);

    impl StateMachine for Keeper {
        const APP: &'static str = "keeper";
        const VERSION: &'static str = "1";
        const SCHEMA: u32 = 1;

        fn init(_: &[u8]) -> Result<Self, String> {
            Ok(Self(Vec::new()))
        }
        fn apply(&mut self, _: &Context, request: &[u8], _: &mut Output) {
            self.0.push(request.to_vec());
        }
        fn query(&self, _: &Context, _: &[u8], output: &mut Output) {
            output.reply(&self.0.concat());
        }
        fn snapshot(&self) -> impl Iterator<Item = Vec<u8>> {
            self.0.iter().cloned()
        }
        fn restore(&mut self, _: u32, record: &[u8]) -> Result<(), String> {
            self.0.push(record.to_vec());
            Ok(())
        }
    }

    fn guest() -> Guest<Keeper> {
        let mut guest = Guest::new();
        guest.allocate_input(1 << 10);
        guest
    }

    fn put(guest: &mut Guest<Keeper>, call: Call, request: &[u8]) -> usize {
        let (kind, session) = (call.into(), SessionId::default());
        let context = Context { kind, index: 1, session, time_us: 0, sequence: 0, seed: [0; 16], user: None };
        let input = [&context.header(call)[..], request].concat();
        guest.input()[..input.len()].copy_from_slice(&input);
        input.len()
    }

    fn apply(guest: &mut Guest<Keeper>, request: &[u8]) {
        let len = put(guest, Call::Request, request);
        assert_eq!(guest.apply(len), b"");
    }

    #[test]
    fn entry_between_two_chunks_aborts_the_snapshot() {
        let mut guest = guest();
        guest.init(0).unwrap();
        apply(&mut guest, b"first");
        assert_eq!(guest.snapshot(6), b"\x05\0\0\0fi");
        // These requests grow the vector from which the snapshot borrows, and so move its memory.
        (0..100).for_each(|_| apply(&mut guest, b"x"));
        assert_eq!(guest.snapshot(6), b"\x05\0\0\0fi", "a new one begins");
        let len = put(&mut guest, Call::Request, b"");
        assert!(guest.query(len).len() > 100, "a query leaves it alone");
        assert_eq!(guest.snapshot(6), b"rst\x01\0\0");
    }

    #[test]
    fn snapshot_call_after_the_end_starts_a_new_snapshot() {
        let mut guest = guest();
        guest.init(0).unwrap();
        for _ in 0..2 {
            assert_eq!(guest.snapshot(100).len(), 12);
            assert_eq!(guest.snapshot(100), b"");
        }
    }

    #[test]
    fn a_restore_without_init_is_refused() {
        assert_eq!(guest().restore(0, 1, true), Err("rsm_init comes before rsm_restore".to_owned()));
    }

    #[test]
    #[should_panic(expected = "rsm_init comes first")]
    fn an_entry_without_init_panics() {
        apply(&mut guest(), b"");
    }

    #[test]
    #[should_panic(expected = "rsm_init is called once")]
    fn a_second_init_panics() {
        let mut guest = guest();
        guest.init(0).unwrap();
        let _ = guest.init(0);
    }

    #[test]
    #[should_panic(expected = "the kind of a request")]
    fn a_query_of_another_kind_panics() {
        let mut guest = guest();
        guest.init(0).unwrap();
        let len = put(&mut guest, Call::Tick, b"");
        guest.query(len);
    }
}
