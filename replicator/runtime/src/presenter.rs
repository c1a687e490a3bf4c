//! Renders a module's requests, responses, events and records as JSON, through its optional export `rsm_show`
//! (`docs/reference/guest-abi.md`). Only tools use this; no replicated result depends on it.

use replicator_module::{layout::BUDGET_BYTES, limits::PAGE_BYTES};
use wasmtime::TypedFunc;

use crate::{guest::Instance, halt::Halt, program::SharedModule};

const EXPORT: &str = "rsm_show";
/// Base fuel of a call. `FUEL_PER_BYTE` is added for each input byte.
const FUEL: u64 = 10_000_000;
const FUEL_PER_BYTE: u64 = 1_000;
/// Minimum size of the input buffer. An input that exceeds the current buffer needs a new instance.
const INPUT_BYTES_MIN: usize = 1 << 20;
/// Memory of an instance, beyond its initial memory and its input buffer.
const WORKING_BYTES: usize = 256 << 20;
const MEMORY_BYTES_MAX: usize = 4 << 30;

/// A value to render as JSON, in the module's own encoding.
#[derive(Debug, Clone, Copy)]
pub enum Shown<'a> {
    Request(&'a [u8]),
    Answer {
        request: &'a [u8],
        answer: &'a [u8],
    },
    Event(&'a [u8]),
    /// One record of the module's exported state, without its length prefix.
    Record(&'a [u8]),
}

/// Renders values in a module's own encoding as JSON, using an instance without application state.
pub struct Presenter {
    module: SharedModule,
    /// The instance of the last call, unless that call has trapped.
    instance: Option<ShowingInstance>,
}

struct ShowingInstance {
    instance: Instance,
    /// The export has no wrapper, so its last parameter is the stack budget (see [`replicator_module::instrument`]).
    show: TypedFunc<(u32, u32, u32, u32, u32), u64>,
    /// Address of the input buffer.
    input: u32,
    input_bytes: usize,
}

impl Presenter {
    #[must_use]
    pub const fn new(module: SharedModule) -> Self {
        Self { module, instance: None }
    }

    /// Returns the module's rendering of `shown`, which should be JSON. `None` if the module lacks `rsm_show`, doesn't
    /// recognise the bytes, or traps. The calling thread needs a stack of [`crate::apply_stack_bytes`].
    ///
    /// # Errors
    /// If this host can't create an instance.
    pub fn show(&mut self, shown: Shown<'_>) -> Result<Option<String>, Halt> {
        if self.module.program.module.get_export(EXPORT).is_none() {
            return Ok(None);
        }
        let (kind, request, rest): (u32, &[u8], &[u8]) = match shown {
            Shown::Request(request) => (0, request, &[]),
            Shown::Answer { request, answer } => (1, request, answer),
            Shown::Event(event) => (2, &[], event),
            Shown::Record(record) => (3, &[], record),
        };
        let bytes = request.len() + rest.len();
        let instance = match self.instance.take().filter(|instance| instance.input_bytes >= bytes) {
            Some(instance) => Some(instance),
            None => self.instantiate(bytes.max(INPUT_BYTES_MIN).next_power_of_two())?,
        };
        let Some(mut instance) = instance else { return Ok(None) };
        let text = instance.call(kind, request, rest);
        self.instance = text.is_some().then_some(instance);
        Ok(text.filter(|text| !text.is_empty()))
    }

    fn instantiate(&self, input_bytes: usize) -> Result<Option<ShowingInstance>, Halt> {
        let initial_bytes = self.module.info.memory_pages_min as usize * PAGE_BYTES;
        let memory_bytes = (initial_bytes + input_bytes + WORKING_BYTES).min(MEMORY_BYTES_MAX);
        let instance = Instance::new(&self.module.program, memory_bytes, fuel(input_bytes), None)?;
        Ok(ShowingInstance::initialize(instance, input_bytes))
    }
}

impl ShowingInstance {
    /// None if the module traps, or if its export has another type.
    fn initialize(mut instance: Instance, input_bytes: usize) -> Option<Self> {
        let show = instance.function(EXPORT).ok()?;
        if let Some(initialize) = instance.optional::<(), ()>("_initialize").ok()? {
            initialize.call(&mut instance.store, ()).ok()?;
        }
        let allocate = instance.function("rsm_input").ok()?;
        let input = allocate.call(&mut instance.store, u32::try_from(input_bytes).ok()?).ok()?;
        Some(Self { instance, show, input, input_bytes })
    }

    /// None if the module traps, or returns something other than text within its memory.
    fn call(&mut self, kind: u32, request: &[u8], rest: &[u8]) -> Option<String> {
        let Instance { store, memory, .. } = &mut self.instance;
        let bytes = request.len() + rest.len();
        memory.write(&mut *store, self.input as usize, request).ok()?;
        memory.write(&mut *store, self.input as usize + request.len(), rest).ok()?;
        store.set_fuel(fuel(bytes)).ok()?;
        let arguments = (self.input, bytes as u32, kind, request.len() as u32, BUDGET_BYTES);
        let region = self.show.call(&mut *store, arguments).ok()?;
        let (start, len) = ((region >> 32) as usize, region as u32 as usize);
        str::from_utf8(memory.data(&*store).get(start..start + len)?).ok().map(str::to_owned)
    }
}

const fn fuel(input_bytes: usize) -> u64 {
    FUEL + FUEL_PER_BYTE * input_bytes as u64
}
