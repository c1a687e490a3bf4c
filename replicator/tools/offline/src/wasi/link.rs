//! Statically links the WASI shim into a guest module. The guest's indexes are preserved, so its tables and name
//! section stay valid.
//!
//! ```text
//! functions:  guest's imports │ guest's functions │ shim's imports │ shim's functions
//!                    │                 ▲─────────────────┘                 ▲
//!                    └─────────────────────────────────────────────────────┘
//! ```
//!
//! Each import becomes a function that calls the export of the other side. The shim's types and globals follow the
//! guest's.

use std::{borrow::Cow, convert::Infallible};

use replicator_machine::LoadError;
use wasm_encoder::{
    CodeSection, ConstExpr, CustomSection, DataSection, Encode, ExportKind, ExportSection, Function, FunctionSection,
    GlobalSection, Instruction, MemorySection, Module, RawSection, SectionId, TypeSection,
    reencode::{Error, Reencode, RoundtripReencoder},
};
use wasmparser::{FuncType, FunctionBody, Operator, TypeRef, ValType};

use super::{LinkError, MARK, data, outline::Outline};

/// The most pages that a 32-bit memory can have.
const PAGES_MAX: u64 = 1 << 16;
/// Export that locates the panic message. The shim provides it if the guest doesn't.
const PANIC_BUFFER: &str = "rsm_panic_buf";
/// Exported global with the address at which the host writes the time and seed for initialisation. The shim provides it
/// if the guest doesn't (`shim/setup.wat`).
const SETUP: &str = "rsm_setup";

/// The ids of all but custom sections, in the order that they have in a module.
const SECTIONS: [SectionId; 13] = {
    use SectionId::*;
    [Type, Import, Function, Table, Memory, Tag, Global, Export, Start, Element, DataCount, Code, Data]
};

/// Returns the linked module. `served` has the index of the shim's function for each import of the guest.
pub(super) fn join(guest: &Outline<'_>, shim: &Outline<'_>, served: &[u32]) -> Result<Vec<u8>, LinkError> {
    Linker { guest, shim, served }.module().map_err(|error| match error {
        Error::ParseError(error) => error.into(),
        error => LoadError::Form(format!("it is no valid module: {error}")).into(),
    })
}

struct Linker<'a> {
    guest: &'a Outline<'a>,
    shim: &'a Outline<'a>,
    served: &'a [u32],
}

/// Maps the shim's indexes to indexes in the linked module.
impl Reencode for Linker<'_> {
    type Error = Infallible;

    fn function_index(&mut self, index: u32) -> Result<u32, Error> {
        Ok(self.guest.functions.len() as u32 + index)
    }

    fn global_index(&mut self, index: u32) -> Result<u32, Error> {
        Ok(self.guest.globals.len() as u32 + index)
    }

    fn type_index(&mut self, index: u32) -> Result<u32, Error> {
        Ok(self.guest.types.len() as u32 + index)
    }
}

impl Linker<'_> {
    fn module(&mut self) -> Result<Vec<u8>, Error> {
        let mut module = Module::new();
        for id in SECTIONS {
            match id {
                SectionId::Import => continue,
                SectionId::Type => module.section(&self.types()?),
                SectionId::Function => module.section(&self.functions()?),
                SectionId::Memory => module.section(&self.memories()?),
                SectionId::Global => module.section(&self.globals()?),
                SectionId::Export => module.section(&self.exports()?),
                SectionId::Code => module.section(&self.code()?),
                SectionId::Data if let Some(merged) = self.merged_data() => module.section(&merged),
                _ => self.copy_sections(id, &mut module),
            };
        }
        module.section(&CustomSection { name: MARK.into(), data: Cow::default() });
        self.copy_sections(SectionId::Custom, &mut module);
        Ok(module.finish())
    }

    fn copy_sections<'m>(&self, wanted: SectionId, module: &'m mut Module) -> &'m mut Module {
        for (id, range) in self.guest.sections.iter().filter(|(id, _)| *id == wanted as u8) {
            module.section(&RawSection { id: *id, data: &self.guest.bytes[range.clone()] });
        }
        module
    }

    fn merged_data(&self) -> Option<DataSection> {
        self.guest.data.clone().filter(|_| !self.guest.has_data_count).and_then(data::merge)
    }

    fn types(&self) -> Result<TypeSection, Error> {
        let mut section = TypeSection::new();
        for function in self.guest.types.iter().chain(&self.shim.types) {
            section.ty().func_type(&RoundtripReencoder.func_type(function.clone())?);
        }
        Ok(section)
    }

    fn functions(&mut self) -> Result<FunctionSection, Error> {
        let mut section = FunctionSection::new();
        for type_index in &self.guest.functions {
            section.function(*type_index);
        }
        for type_index in &self.shim.functions {
            section.function(self.type_index(*type_index)?);
        }
        Ok(section)
    }

    /// Builds the memory section, with one extra page that the shim hides from the guest (`shim/memory.wat`).
    fn memories(&self) -> Result<MemorySection, Error> {
        let mut section = MemorySection::new();
        for memory in &self.guest.memories {
            let mut memory = RoundtripReencoder.memory_type(*memory)?;
            memory.minimum = memory.minimum.saturating_add(1);
            memory.maximum = memory.maximum.map(|pages| pages.saturating_add(1).min(PAGES_MAX));
            section.memory(memory);
        }
        Ok(section)
    }

    fn globals(&mut self) -> Result<GlobalSection, Error> {
        let mut section = GlobalSection::new();
        for global in &self.guest.globals {
            RoundtripReencoder.parse_global(&mut section, global.clone())?;
        }
        for (index, global) in (0..).zip(&self.shim.globals) {
            if Some(index) == self.shim.exported_global(SETUP) {
                section.global(self.global_type(global.ty)?, &self.setup_address()?);
            } else {
                self.parse_global(&mut section, global.clone())?;
            }
        }
        Ok(section)
    }

    /// Returns the initialiser of the `rsm_setup` global: the guest's own if it exports one, or else the address of the
    /// shim's hidden page.
    fn setup_address(&self) -> Result<ConstExpr, Error> {
        let own = self.guest.exported_global(SETUP).and_then(|index| self.guest.globals.get(index as usize));
        match own.filter(|global| global.ty.content_type == ValType::I32) {
            Some(global) => RoundtripReencoder.const_expr(global.init_expr.clone()),
            None => Ok(ConstExpr::i32_const((self.guest.memories[0].initial << 16) as i32)),
        }
    }

    /// Returns the index of the guest's exported function `name`, if the shim wraps it. An export with the wrong
    /// signature stays unwrapped, so that module validation reports it.
    fn wrapped(&self, name: &str) -> Option<u32> {
        let wrapper = self.shim.exported_function(name).filter(|_| name.starts_with("rsm_"))?;
        self.guest.exported_function(name).filter(|index| self.guest.type_of(*index) == self.shim.type_of(wrapper))
    }

    /// Returns the index of an export of the shim in the linked module.
    fn shim_function(&mut self, name: &str) -> Result<u32, Error> {
        self.function_index(self.shim.exported_function(name).expect("the shim exports it"))
    }

    fn exports(&mut self) -> Result<ExportSection, Error> {
        let mut section = ExportSection::new();
        for export in &self.guest.exports {
            let index = match self.wrapped(export.name) {
                Some(_) => self.shim_function(export.name)?,
                None => export.index,
            };
            section.export(export.name, RoundtripReencoder.export_kind(export.kind)?, index);
        }
        if self.guest.exports.iter().all(|export| export.name != PANIC_BUFFER) {
            section.export(PANIC_BUFFER, ExportKind::Func, self.shim_function(PANIC_BUFFER)?);
        }
        if self.guest.exports.iter().all(|export| export.name != SETUP) {
            let index = self.shim.exported_global(SETUP).expect("the shim exports it");
            section.export(SETUP, ExportKind::Global, self.global_index(index)?);
        }
        Ok(section)
    }

    fn code(&mut self) -> Result<CodeSection, Error> {
        let mut section = CodeSection::new();
        for function in self.served {
            let signature = self.shim.type_of(*function).expect("the shim exports it");
            section.function(&forwarder(signature, Some(self.function_index(*function)?)));
        }
        let (size, grow) = (self.shim_function("memory.size")?, self.shim_function("memory.grow")?);
        for body in &self.guest.bodies {
            section.raw(&with_memory_calls(body, size, grow)?);
        }
        for import in &self.shim.imports {
            if let TypeRef::Func(type_index) = import.ty {
                section.function(&forwarder(&self.shim.types[type_index as usize], self.wrapped(import.name)));
            }
        }
        for body in &self.shim.bodies {
            self.parse_function_body(&mut section, body.clone())?;
        }
        Ok(section)
    }
}

/// Returns a function that passes its parameters to `target`. Without a target it returns 0.
fn forwarder(signature: &FuncType, target: Option<u32>) -> Function {
    let mut function = Function::new([]);
    let mut code = function.instructions();
    match target {
        Some(target) => {
            for parameter in 0..signature.params().len() as u32 {
                code.local_get(parameter);
            }
            code.call(target)
        }
        None if signature.results() == [ValType::I64] => code.i64_const(0),
        None => code.i32_const(0),
    };
    code.end();
    function
}

/// Copies a function body, replacing `memory.size` and `memory.grow` with calls of the functions `size` and `grow`.
fn with_memory_calls(body: &FunctionBody<'_>, size: u32, grow: u32) -> Result<Vec<u8>, Error> {
    let (bytes, start) = (body.as_bytes(), body.range().start);
    let (mut copy, mut copied) = (Vec::with_capacity(bytes.len()), 0);
    let mut operators = body.get_operators_reader()?;
    while !operators.eof() {
        let (function, offset) = match operators.read_with_offset()? {
            (Operator::MemorySize { mem: 0 }, offset) => (size, offset),
            (Operator::MemoryGrow { mem: 0 }, offset) => (grow, offset),
            _ => continue,
        };
        copy.extend_from_slice(&bytes[copied..offset - start]);
        Instruction::Call(function).encode(&mut copy);
        copied = operators.original_position() - start;
    }
    copy.extend_from_slice(&bytes[copied..]);
    Ok(copy)
}
