//! Implements the module's wasm exports: converts pointers and integers, and calls [`Guest`]. Compiled only for wasm32,
//! for `export!`.

use std::{cell::UnsafeCell, fmt, panic, ptr};

#[cfg(feature = "allocator")]
use crate::memory;
use crate::{Piped, RecordReader, Shown, StateMachine, guest::Guest, message::Message, piped};

/// A mutable static shared by the wasm exports. The module has one thread and no imports, so export calls can't nest.
struct Global<T>(UnsafeCell<T>);

// SAFETY: a module has only one thread, because the host rejects modules with shared memory.
unsafe impl<T> Sync for Global<T> {}

static MESSAGE: Global<Message> = Global(UnsafeCell::new(Message::new()));

/// Keeps the last result of `rsm_show` alive for the host to read.
static SHOWN: Global<String> = Global(UnsafeCell::new(String::new()));

#[inline(never)] // `refuse` must end with a call.
pub(crate) fn set_message(text: fmt::Arguments<'_>) {
    // SAFETY: there is one thread, and `Message::set` calls only code that formats the text. That code can't call this
    // function again, except by a panic in a `Display`, which aborts.
    unsafe { (*MESSAGE.0.get()).set(text) }
}

/// Traps with `message`. Unlike a panic, adds no Rust source location to the message.
pub fn trap(message: &str) -> ! {
    set_message(format_args!("{message}"));
    core::arch::wasm32::unreachable()
}

/// Owns the [`Guest`], in a static variable that the module's exports share.
pub struct Cell<M>(Global<Guest<M>>);

impl<M: StateMachine> Cell<M> {
    /// Creates an empty guest.
    ///
    /// # Safety
    /// Only the module's exports may call the cell's methods, and the host must call the exports one at a time.
    pub const unsafe fn new() -> Self {
        Self(Global(UnsafeCell::new(Guest::new())))
    }

    #[allow(clippy::mut_from_ref)]
    fn guest(&self) -> &mut Guest<M> {
        // SAFETY: by the contract of `new`, only one export runs at a time, and each borrows the guest once.
        unsafe { &mut *self.0.0.get() }
    }

    /// Asserts that `ptr` and `len` lie in the input buffer. Returns the guest, and `len` as a `usize`.
    fn input(&self, ptr: i32, len: i32) -> (&mut Guest<M>, usize) {
        let (guest, len) = (self.guest(), len as u32 as usize);
        assert!(ptr as usize == guest.input().as_ptr() as usize, "inputs go to the address that rsm_input returned");
        assert!(len <= guest.input().len(), "an input is no longer than rsm_input was told");
        (guest, len)
    }

    /// Implements `rsm_input`. It also installs the panic hook, because the host calls this export first.
    pub fn allocate_input(&self, len: i32) -> i32 {
        panic::set_hook(Box::new(|info| match (info.payload_as_str(), info.location()) {
            (text, Some(at)) => set_message(format_args!("{at}: {}", text.unwrap_or("panicked"))),
            (text, None) => set_message(format_args!("{}", text.unwrap_or("panicked"))),
        }));
        // The first `HashMap` consumes random bytes for its hasher. Do that now, so that it doesn't shift a request's
        // random stream.
        #[cfg(target_os = "wasi")]
        let _ = std::hash::RandomState::new();
        #[cfg(feature = "allocator")]
        memory::begin();
        let guest = self.guest();
        guest.allocate_input(len as u32 as usize);
        guest.input().as_ptr() as i32
    }

    /// Implements `rsm_show`.
    pub fn show(&self, ptr: i32, len: i32, kind: i32, request_len: i32) -> i64 {
        let (guest, len) = self.input(ptr, len);
        let shown = Shown::decode(kind as u32, &guest.input()[..len], request_len as u32 as usize);
        // SAFETY: only this export uses the static, and only one export runs at a time.
        let text = unsafe { &mut *SHOWN.0.get() };
        *text = shown.and_then(M::show).unwrap_or_default();
        region(text.as_bytes())
    }

    /// Implements `rsm_init`.
    pub fn init(&self, ptr: i32, len: i32) -> i32 {
        let (guest, len) = self.input(ptr, len);
        let begun = guest.init(len);
        #[cfg(feature = "allocator")]
        if begun.is_ok() {
            memory::establish(); // If it hit the memory limit, the host would take that for the cause of a refusal.
        }
        status_code(begun)
    }

    /// Implements `rsm_apply`.
    #[inline]
    pub fn apply(&self, ptr: i32, len: i32) -> i64 {
        let (guest, len) = self.input(ptr, len);
        #[cfg(feature = "allocator")]
        let before = before_call(guest);
        let list = region(guest.apply(len));
        #[cfg(feature = "allocator")]
        after_call(guest, before);
        list
    }

    /// Implements `rsm_query`.
    #[inline]
    pub fn query(&self, ptr: i32, len: i32) -> i64 {
        let (guest, len) = self.input(ptr, len);
        region(guest.query(len))
    }

    /// Implements `rsm_snapshot`.
    pub fn snapshot(&self, max: i32) -> i64 {
        region(self.guest().snapshot(max as u32 as usize))
    }

    /// Implements `rsm_restore`.
    pub fn restore(&self, ptr: i32, len: i32, schema: i32, last: i32) -> i32 {
        let (guest, len) = self.input(ptr, len);
        let restored = guest.restore(len, schema as u32, last != 0);
        #[cfg(feature = "allocator")]
        if last != 0 {
            memory::establish();
        }
        status_code(restored)
    }
}

impl<M: Piped> Cell<M> {
    /// Implements `rsm_write_state`.
    pub fn write_state(&self) {
        piped::write_stream(self.guest().machine(), |bytes| {
            pipe()(bytes.as_ptr().cast_mut(), bytes.len());
        });
    }

    /// Implements `rsm_read_state`.
    pub fn read_state(&self, schema: i32) -> i32 {
        let records = RecordReader::new(|buffer| pipe()(buffer.as_mut_ptr(), buffer.len()));
        let machine = self.guest().restoring(schema as u32);
        let restored = machine.and_then(|machine| machine.read_state(schema as u32, records));
        #[cfg(feature = "allocator")]
        memory::establish();
        status_code(restored)
    }
}

type Pipe = extern "C" fn(*mut u8, usize) -> usize;

/// Implements `rsm_pipe`. Returns a placeholder function. During a module swap, the host overwrites its slot in the
/// wasm table with a host function that transfers the state.
pub fn pipe() -> Pipe {
    extern "C" fn placeholder(_: *mut u8, _: usize) -> usize {
        // The message also keeps the compiler from merging this function with another one.
        panic!("the host hasn't connected the pipe")
    }
    static PIPE: Pipe = placeholder;
    // SAFETY: the static is valid. A volatile read hides its value from the compiler, so calls go through the table.
    unsafe { ptr::read_volatile(&raw const PIPE) }
}

/// Returns the allocated bytes, excluding the output buffer, which grows with large replies and can be freed.
#[cfg(feature = "allocator")]
fn machine_bytes<M>(guest: &Guest<M>) -> u64 {
    memory::allocated() - guest.output.capacity() as u64
}

/// Tries to reallocate the memory reserve if an earlier call has released it. Returns the current `machine_bytes`.
#[cfg(feature = "allocator")]
#[inline]
fn before_call<M>(guest: &mut Guest<M>) -> u64 {
    if memory::lacks_reserve() {
        guest.output.shrink();
        memory::renew_reserve();
    }
    machine_bytes(guest)
}

/// Traps if the memory reserve was released and can't be reallocated, and the call has grown `machine_bytes` beyond
/// `before`. The host then rolls the call back. Otherwise keeps free heap space for queries.
#[cfg(feature = "allocator")]
#[inline]
fn after_call<M>(guest: &Guest<M>, before: u64) {
    if memory::lacks_reserve() && !memory::renew_reserve() && machine_bytes(guest) > before {
        set_message(format_args!("out of memory"));
        core::arch::wasm32::unreachable()
    }
    memory::keep_headroom();
}

/// Implements `rsm_interface`. The text is never freed, because the host drops this instance after the call.
pub fn interface<M: StateMachine>() -> i64 {
    region(M::interface().leak().as_bytes())
}

/// Implements `rsm_panic_buf`.
pub fn panic_buf() -> i32 {
    ptr::from_ref(&MESSAGE).addr() as i32
}

/// Encodes the location of `bytes` for the host: `(ptr << 32) | len`.
#[inline]
pub fn region(bytes: &[u8]) -> i64 {
    ((bytes.as_ptr().addr() as i64) << 32) | bytes.len() as i64
}

/// Returns 0 for success, or 1 after writing the reason to the panic buffer.
fn status_code(result: Result<(), String>) -> i32 {
    match result {
        Ok(()) => 0,
        Err(reason) => {
            set_message(format_args!("{reason}"));
            1
        }
    }
}
