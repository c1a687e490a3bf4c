//! Reads a module's description from a temporary instance.

use replicator_module::{
    description,
    layout::{BUDGET_BYTES, FIRST_BUDGET_BYTES},
    limits::PAGE_BYTES,
    load::{LoadError, ModuleInfo},
    trap::TrapKind,
};
use wasmtime::{TypedFunc, WasmResults};

use super::Instance;
use crate::{halt::Halt, program::Program, stack};

/// The resources for instantiation, `_initialize` and the describing export. The fuel covers all three together.
#[derive(Clone, Copy)]
struct Allowance {
    fuel: u64,
    stack_bytes: u32,
}

/// The full allowance. Its fuel is the default `apply_fuel`, which `_initialize` gets in a cluster.
const ALLOWANCE: Allowance = Allowance { fuel: 1_000_000_000, stack_bytes: BUDGET_BYTES };
/// The allowance at feature levels without `Rules::runs_large_programs`.
const FIRST_ALLOWANCE: Allowance = Allowance { fuel: 10_000_000, stack_bytes: FIRST_BUDGET_BYTES };
/// Memory limit of the temporary instance in wasm pages, unless the module's initial memory is larger.
const PAGES: u64 = 1_024;
const DESCRIPTION_BYTES_MAX: usize = 4 << 10;
const INTERFACE_BYTES_MAX: usize = 1 << 20;

/// Calls `rsm_describe`, and stores the result in `info`. If the call exceeds `FIRST_ALLOWANCE`, retries with
/// `ALLOWANCE`, and sets `info.excess`, so that lower feature levels reject the module.
///
/// # Errors
/// [`Halt::ModuleRefused`] if the module is at fault. Other errors are host failures.
pub(crate) fn describe(program: &Program, info: &mut ModuleInfo) -> Result<(), Halt> {
    let describe = |allowance| ask(program, info, "rsm_describe", allowance, DESCRIPTION_BYTES_MAX);
    let is_exhausted = |reason: &str| {
        [TrapKind::OutOfFuel, TrapKind::StackOverflow].iter().any(|kind| reason.starts_with(&kind.to_string()))
    };
    let (text, excess) = match describe(FIRST_ALLOWANCE) {
        Err(Halt::ModuleRefused(LoadError::Call { call, reason })) if is_exhausted(&reason) => {
            (describe(ALLOWANCE)?, Some(LoadError::Call { call, reason }.to_string()))
        }
        text => (text?, None),
    };
    description::check(&text).map_err(|reason| LoadError::Call { call: "rsm_describe", reason })?;
    (info.description, info.excess) = (text, info.excess.take().or(excess));
    Ok(())
}

/// Returns the module's interface as JSON. Empty if the module doesn't describe one.
///
/// # Errors
/// As [`describe`].
pub(crate) fn interface(program: &Program, info: &ModuleInfo) -> Result<String, Halt> {
    match program.module.get_export("rsm_interface") {
        Some(_) => ask(program, info, "rsm_interface", ALLOWANCE, INTERFACE_BYTES_MAX),
        None => Ok(String::new()),
    }
}

/// Calls `export` in a temporary instance, on a thread with a large stack, and returns its text of at most `most`
/// bytes.
fn ask(
    program: &Program,
    info: &ModuleInfo,
    export: &'static str,
    allowance: Allowance,
    most: usize,
) -> Result<String, Halt> {
    let ask = || {
        let bytes = info.memory_pages_min.max(PAGES) as usize * PAGE_BYTES;
        let mut instance = Instance::new(program, bytes, allowance.fuel, None)?;
        instance.set_stack_budget(allowance.stack_bytes);
        if let Some(initialize) = instance.optional("_initialize")? {
            call::<()>(&mut instance, "_initialize", &initialize, allowance)?;
        }
        let function = instance.function(export)?;
        let region: u64 = call(&mut instance, export, &function, allowance)?;
        let (start, len) = ((region >> 32) as usize, region as u32 as usize);
        let text = instance.memory.data(&instance.store).get(start..start + len).filter(|_| len <= most);
        let refused = || LoadError::Call { call: export, reason: format!("it must answer at most {most} bytes") };
        Ok(String::from_utf8_lossy(text.ok_or_else(refused)?).into_owned())
    };
    let asked = stack::with_apply_stack(ask);
    asked.unwrap_or_else(|error| Err(Halt::HostMemory(format!("the system gives no thread: {error}"))))
}

/// Calls an export with the remaining fuel.
fn call<R: WasmResults>(
    instance: &mut Instance,
    call: &'static str,
    function: &TypedFunc<(), R>,
    allowance: Allowance,
) -> Result<R, Halt> {
    function.call(&mut instance.store, ()).map_err(|error| match instance.trap(&error) {
        Ok(kind @ TrapKind::OutOfFuel) => {
            let reason = format!("{kind}: it has {} units to start and describe itself", allowance.fuel);
            LoadError::Call { call, reason }.into()
        }
        Ok(kind) => LoadError::Call { call, reason: kind.to_string() }.into(),
        Err(halt) => halt,
    })
}
