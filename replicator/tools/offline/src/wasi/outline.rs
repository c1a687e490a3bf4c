//! Parses the sections of a wasm module that the linker needs.

use std::ops::Range;

use wasmparser::{
    BinaryReaderError, DataSectionReader, Export, ExternalKind, FuncType, FunctionBody, Global, Import, MemoryType,
    Parser, Payload, TypeRef,
};

/// Whether the bytes begin like a core module that imports something.
pub(super) fn has_imports(module: &[u8]) -> bool {
    let mut payloads = Parser::new(0).parse_all(module).map_while(Result::ok);
    Parser::is_core_wasm(module)
        && payloads.any(|payload| matches!(payload, Payload::ImportSection(imports) if imports.count() > 0))
}

/// The parsed sections of a module. It isn't validated: validation follows linking.
#[derive(Default)]
pub(super) struct Outline<'a> {
    pub(super) bytes: &'a [u8],
    /// The id and byte range of each section, except DWARF sections, whose offsets linking would invalidate.
    pub(super) sections: Vec<(u8, Range<usize>)>,
    pub(super) types: Vec<FuncType>,
    pub(super) imports: Vec<Import<'a>>,
    /// The type index of each function, imported ones first.
    pub(super) functions: Vec<u32>,
    pub(super) memories: Vec<MemoryType>,
    pub(super) globals: Vec<Global<'a>>,
    pub(super) exports: Vec<Export<'a>>,
    pub(super) bodies: Vec<FunctionBody<'a>>,
    /// Whether instructions may refer to data segments by their index.
    pub(super) has_data_count: bool,
    pub(super) data: Option<DataSectionReader<'a>>,
}

impl<'a> Outline<'a> {
    pub(super) fn of(bytes: &'a [u8]) -> Result<Self, BinaryReaderError> {
        let mut outline = Self { bytes, ..Self::default() };
        for payload in Parser::new(0).parse_all(bytes) {
            let payload = payload?;
            if !matches!(&payload, Payload::CustomSection(section) if section.name().starts_with(".debug_")) {
                outline.sections.extend(payload.as_section());
            }
            outline.add(payload)?;
        }
        Ok(outline)
    }

    fn add(&mut self, payload: Payload<'a>) -> Result<(), BinaryReaderError> {
        match payload {
            Payload::TypeSection(types) => self.types = types.into_iter_err_on_gc_types().collect::<Result<_, _>>()?,
            Payload::ImportSection(imports) => {
                for import in imports.into_imports() {
                    let import = import?;
                    if let TypeRef::Func(type_index) = import.ty {
                        self.functions.push(type_index);
                    }
                    self.imports.push(import);
                }
            }
            Payload::FunctionSection(functions) => {
                for type_index in functions {
                    self.functions.push(type_index?);
                }
            }
            Payload::MemorySection(memories) => self.memories = memories.into_iter().collect::<Result<_, _>>()?,
            Payload::GlobalSection(globals) => self.globals = globals.into_iter().collect::<Result<_, _>>()?,
            Payload::ExportSection(exports) => self.exports = exports.into_iter().collect::<Result<_, _>>()?,
            Payload::CodeSectionEntry(body) => self.bodies.push(body),
            Payload::DataCountSection { .. } => self.has_data_count = true,
            Payload::DataSection(data) => self.data = Some(data),
            _ => {}
        }
        Ok(())
    }

    pub(super) fn exported_function(&self, name: &str) -> Option<u32> {
        self.exported(ExternalKind::Func, name)
    }

    pub(super) fn exported_global(&self, name: &str) -> Option<u32> {
        self.exported(ExternalKind::Global, name)
    }

    fn exported(&self, kind: ExternalKind, name: &str) -> Option<u32> {
        self.exports.iter().find(|export| export.name == name && export.kind == kind).map(|export| export.index)
    }

    pub(super) fn type_of(&self, function: u32) -> Option<&FuncType> {
        self.types.get(*self.functions.get(function as usize)? as usize)
    }
}
