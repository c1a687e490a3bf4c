//! Tells `perf` the names of the modules' functions.
//!
//! `perf` finds no symbols for code that was compiled at run time, but it reads a text file with a line for each
//! function: its address and its size in hexadecimal, and its name. wasmtime can't write the names itself, as it gets
//! modules without their custom sections.

use std::{
    fmt,
    io::Write,
    sync::{Mutex, PoisonError},
};

use replicator_module::names::FunctionNames;
use wasmtime::Module;

/// The file from which `perf` reads the names of this process's compiled functions.
pub struct PerfMap {
    file: Mutex<Box<dyn Write + Send>>,
    /// Keeps the listed code alive. The file format can't express that an address was reused, so no code may be freed.
    modules: Mutex<Vec<Module>>,
}

impl fmt::Debug for PerfMap {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("PerfMap").finish_non_exhaustive()
    }
}

impl PerfMap {
    /// Writes to `file`, which `perf` expects at `/tmp/perf-PID.map`.
    #[must_use]
    pub fn new(file: impl Write + Send + 'static) -> Self {
        Self { file: Mutex::new(Box::new(file)), modules: Mutex::default() }
    }

    /// Appends the functions of a newly loaded `module`. An unnamed function is listed by its index.
    pub(crate) fn add(&self, module: &Module, names: &FunctionNames) {
        let lines = module.functions().map(|function| {
            let (address, index) = (module.text().as_ptr().addr() + function.offset, function.index.as_u32());
            let name = names.get(index).unwrap_or_else(|| format!("wasm-function[{index}]"));
            format!("{address:x} {:x} {}\n", function.len, name.replace(char::is_control, " "))
        });
        self.modules.lock().unwrap_or_else(PoisonError::into_inner).push(module.clone());
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        if let Err(error) = file.write_all(lines.collect::<String>().as_bytes()) {
            tracing::warn!(%error, "can't write the names of a module's functions for perf");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compile::compile;

    #[test]
    fn each_function_gets_one_line_with_its_place_and_readable_name() {
        let wasm = r#"(module (func $_ZN4shop4rank17h0123456789abcdefE) (func) (func (@name "two\nlines")))"#;
        let wasm = wat::parse_str(wasm).unwrap();
        let (module, (reader, writer)) = (compile(&wasm).unwrap(), std::io::pipe().unwrap());
        PerfMap::new(writer).add(&module, &FunctionNames::of(&wasm));

        let text = std::io::read_to_string(reader).unwrap();
        let lines: Vec<Vec<&str>> = text.lines().map(|line| line.splitn(3, ' ').collect()).collect();
        assert_eq!(Vec::from_iter(lines.iter().map(|line| line[2])), ["shop::rank", "wasm-function[1]", "two lines"]);
        let mut end = module.text().as_ptr().addr();
        for line in lines {
            let [address, size] = [line[0], line[1]].map(|number| usize::from_str_radix(number, 16).unwrap());
            assert!(address >= end && size > 0, "{text}");
            end = address + size;
        }
        assert!(end <= module.text().as_ptr_range().end.addr(), "{text}");
    }
}
