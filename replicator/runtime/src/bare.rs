//! Runs a module without a machine around it, with or without stack counting, and exposes the parser of output lists.
//! Only for `make fuzz` and tests; anything here may change.

mod native_frame;

use bytes::Bytes;
pub use replicator_module::instrument::without_counting;
use replicator_module::{
    data, instrument,
    limits::PAGE_BYTES,
    load::{self, LoadError, ModuleInfo},
    outcome::Push,
    rules::Rules,
    trap::{Trap, TrapKind},
};
use wasmtime::Val;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    compile,
    decode::decode,
    guest::{Instance, bits},
    halt::Halt,
    marks::overhang,
    program::Program,
    stack,
};

/// Parses an output list into its reply, pushes and log lines.
///
/// # Errors
/// The trap that a malformed list causes.
pub fn parse_list(list: &[u8]) -> Result<(Bytes, Vec<Push>, Vec<String>), Trap> {
    decode(list, false).map(|output| (output.reply, output.pushes, output.logs))
}

/// A compiled module for tests. It needn't have a valid description, because that isn't read.
pub struct BareModule {
    info: ModuleInfo,
    counted: Program,
    plain: Program,
    /// The feature level whose stack budget calls have. At first that is level 1.
    pub level: u8,
    counted_bytes: Vec<u64>,
}

/// The result of one call, and the state that it left.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BareCall {
    /// The returned value's bits, or the trap.
    pub result: Result<u64, TrapKind>,
    /// The remaining fuel. None after a trap, since replicas needn't agree on it then.
    pub fuel_left: Option<u64>,
    /// The hash of the memory.
    pub memory: u64,
    /// The size of the memory in pages of 64 KiB.
    pub pages: u64,
    /// The bits of the mutable globals.
    pub globals: Vec<u64>,
}

impl BareCall {
    /// Whether the call ended for a reason that stack counting influences: counting costs fuel, and ends deep
    /// recursions.
    #[must_use]
    pub const fn is_bounded(&self) -> bool {
        matches!(self.result, Err(TrapKind::OutOfFuel | TrapKind::StackOverflow))
    }
}

impl BareModule {
    /// Compiles a module as the machine does, but without its description, and a second time without stack counting.
    ///
    /// # Errors
    /// Those of [`load::check`], and a failed compilation.
    pub fn load(bytes: &[u8]) -> Result<Self, LoadError> {
        let (info, shape) = load::examine(bytes)?;
        let compile = || {
            let (without_data, memory) = data::separate(bytes)?;
            match compile::instrumented(&without_data, &shape).and_then(|module| compile::compile(&module)) {
                Ok(module) => Ok(Program { module, memory }),
                Err(Halt::ModuleRefused(refused)) => Err(refused),
                Err(halt) => Err(LoadError::Compile(halt.to_string())),
            }
        };
        let counted = compile()?;
        let plain = without_counting(compile)?;
        let counted_bytes = instrument::frame_bytes(bytes, &shape)?;
        Ok(Self { info, counted, plain, level: 1, counted_bytes })
    }

    /// Returns three sizes in bytes for each function: the counted size of its stack frame, the native size that this
    /// covers, and the native size in the compiled code. Empty if any native size can't be read, as on other
    /// processors than x86-64 and AArch64.
    #[must_use]
    pub fn frames(&self) -> Vec<(u64, u64, u64)> {
        let text = self.counted.module.text();
        let native = self.counted.module.functions().filter_map(|function| {
            let index = function.index.as_u32() as usize;
            let counted = *self.counted_bytes.get(index)?; // wrappers come last and aren't counted
            let native = native_frame::size_bytes(&text[function.offset..][..function.len]);
            Some(native.map(|native| (counted, counted * u64::from(instrument::NATIVE_BYTES_MAX), native)))
        });
        native.collect::<Option<_>>().unwrap_or_default()
    }

    /// Creates an instance and calls its exports in order, each given by name and arguments. Nothing is rolled back
    /// after a trap. The caller's stack needs [`crate::apply_stack_bytes`].
    ///
    /// # Errors
    /// If it can't be instantiated, or a call fails otherwise than by a trap.
    ///
    /// # Panics
    /// If a call changes bytes without marking them.
    pub fn run(
        &self,
        is_counted: bool,
        calls: &[(&str, Vec<u32>)],
        pages: u64,
        fuel: u64,
    ) -> Result<Vec<BareCall>, String> {
        if self.info.memory_pages_min > pages {
            return Err("more memory than it may have".to_owned());
        }
        let program = if is_counted { &self.counted } else { &self.plain };
        let instance = Instance::new(program, pages as usize * PAGE_BYTES, fuel, None);
        let mut instance = instance.map_err(|halt| halt.to_string())?;
        instance.set_stack_budget(stack::budget_bytes(Rules::at(self.level)));
        let globals = instance.mutable_globals(&program.module);
        let step = |(name, arguments): &(&str, Vec<u32>)| {
            instance.store.set_fuel(fuel).map_err(|error| error.to_string())?;
            let before = instance.memory.data(&instance.store).to_vec();
            let result = match call(&mut instance, name, arguments) {
                Err(Halt::NativeStack) if !is_counted => Err(TrapKind::StackOverflow),
                result => result.map_err(|halt| halt.to_string())?,
            };
            check_marks(&mut instance, before);
            let (memory, store) = (instance.memory, &mut instance.store);
            let fuel_left = result.is_ok().then(|| store.get_fuel().expect("the engine counts it"));
            let globals = globals.iter().map(|global| bits(&global.get(&mut *store))).collect();
            Ok(BareCall {
                result,
                fuel_left,
                memory: xxh3_64(memory.data(&*store)),
                pages: memory.size(&*store),
                globals,
            })
        };
        calls.iter().map(step).collect()
    }
}

/// Asserts that the instance has marked all that it has changed since its memory was `before`. Clears the marks.
fn check_marks(instance: &mut Instance, mut before: Vec<u8>) {
    let memory = instance.memory.data(&instance.store);
    before.resize(memory.len(), 0);
    let marked = instance.marks.ranges(memory.len());
    instance.marks.clear(&marked);
    for range in marked.iter().map(|range| range.start..overhang(range, memory.len()).end) {
        before[range.clone()].copy_from_slice(&memory[range]);
    }
    assert!(before == memory, "a call has changed bytes outside of {marked:?}");
}

fn call(instance: &mut Instance, name: &str, arguments: &[u32]) -> Result<Result<u64, TrapKind>, Halt> {
    let function = instance.exports.get_func(&mut instance.store, name);
    let function = function.ok_or_else(|| Halt::Engine(format!("no function {name}")))?;
    let arguments: Vec<Val> = arguments.iter().map(|&argument| Val::I32(argument as i32)).collect();
    let mut results = vec![Val::I64(0); function.ty(&instance.store).results().len()];
    match function.call(&mut instance.store, &arguments, &mut results) {
        Ok(()) => Ok(Ok(results.first().map_or(0, bits))),
        Err(error) => instance.trap(&error).map(Err),
    }
}
