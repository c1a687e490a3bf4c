//! The ES modules that the build has registered, and how their imports are resolved.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    ffi::{CStr, CString},
    mem::take,
    ptr,
};

use serde::Deserialize;

use crate::{
    faults::RUNTIME,
    js::{Result, Thrown, Value, context},
    quickjs::*,
    runtime, sources,
};

/// The module that scripts import as "replicator".
pub(crate) const INDEX: &str = "replicator:/index.js";

/// A source map: `(byte offset, line in the author's file)` pairs, ascending, with line 0 for generated code. Empty if
/// the code has the original line numbers.
type Lines = Vec<(usize, c_int)>;

#[derive(Deserialize)]
pub(crate) struct Module {
    name: String,
    source: String,
    #[serde(default)]
    lines: Lines,
    /// An expression that is compiled as a script, without strict mode. Its value becomes `import.meta.script`.
    script: Option<(String, Lines)>,
    /// The names of the imported modules, by their specifiers.
    #[serde(default)]
    imports: BTreeMap<String, String>,
}

thread_local! {
    /// The registered modules, by name. A module's `source` is emptied when QuickJS loads it.
    static MODULES: RefCell<BTreeMap<String, Module>> = const { RefCell::new(BTreeMap::new()) };
    /// While the loader compiles a script: the map from its offsets to the lines of the author's TypeScript.
    static LOADING: RefCell<Option<Lines>> = const { RefCell::new(None) };
    /// The line of the last token that QuickJS has read.
    static LAST_LINE: Cell<c_int> = const { Cell::new(0) };
    /// Whether one of the author's files contains `cx.visitor`.
    pub(crate) static READS_VISITOR: Cell<bool> = const { Cell::new(false) };
}

// SAFETY, for all calls of QuickJS in this file: the context is valid, and QuickJS passes strings that end in a NUL.

pub(crate) fn install() {
    unsafe { JS_SetModuleLoaderFunc(runtime::runtime(), Some(normalize), Some(load), ptr::null_mut()) }
}

pub(crate) fn register(module: Module) {
    let is_authors = !module.name.starts_with(RUNTIME) && !module.name.contains("node_modules/");
    if is_authors && ["cx.visitor", "ctx.visitor", "context.visitor"].iter().any(|read| module.source.contains(read)) {
        READS_VISITOR.set(true);
    }
    MODULES.with_borrow_mut(|modules| modules.insert(module.name.clone(), module));
}

pub(crate) fn is_registered(name: &str) -> bool {
    MODULES.with_borrow(|modules| modules.contains_key(name))
}

/// Frees the sources of the engine's runtime modules. The author's modules stay registered, for dynamic `import()`.
pub(crate) fn drop_runtime() {
    MODULES.with_borrow_mut(|modules| modules.retain(|name, _| !name.starts_with(RUNTIME)));
}

/// Evaluates the module `name` and its imports, unless they were already evaluated.
pub(crate) fn run(name: &str) -> Result<()> {
    let name = CString::new(name).unwrap_or_default();
    let promise = unsafe { Value::checked(JS_LoadModule(context(), c"".as_ptr(), name.as_ptr(), JS_UNDEFINED)) };
    runtime::settle(promise).map(drop)
}

fn resolve(importer: &str, specifier: &str) -> String {
    if let Some(name) = MODULES.with_borrow(|modules| modules.get(importer)?.imports.get(specifier).cloned()) {
        return name;
    }
    if importer.is_empty() || !specifier.starts_with('.') {
        return if specifier == "replicator" { INDEX } else { specifier }.to_owned();
    }
    let mut path: Vec<&str> = importer.split('/').collect();
    path.pop();
    for part in specifier.split('/').filter(|part| *part != ".") {
        match path.last() {
            Some(last) if part == ".." && *last != ".." => drop(path.pop()),
            _ => path.push(part),
        }
    }
    path.join("/")
}

unsafe extern "C" fn normalize(
    _: *mut JSContext,
    importer: *const c_char,
    specifier: *const c_char,
    _: *mut c_void,
) -> *mut c_char {
    let [importer, specifier] = [importer, specifier].map(|text| unsafe { CStr::from_ptr(text) }.to_string_lossy());
    let name = resolve(&importer, &specifier);
    unsafe { js_strndup(context(), name.as_ptr().cast(), name.len() as size_t) }
}

unsafe extern "C" fn load(_: *mut JSContext, name: *const c_char, _: *mut c_void) -> *mut JSModuleDef {
    let name = unsafe { CStr::from_ptr(name) }.to_string_lossy();
    let sources = MODULES.with_borrow_mut(|modules| {
        modules
            .get_mut(&*name)
            .map(|module| ((take(&mut module.source), take(&mut module.lines)), module.script.take()))
    });
    let compiled = match sources {
        Some((source, script)) => compile(&name, source, script),
        None => Err(Thrown::type_error(format!("can't import {name}: it isn't a part of the build"))),
    };
    // The context keeps a reference to each of its modules.
    compiled.map_or(ptr::null_mut(), |module| module.address().cast())
}

fn compile(name: &str, source: (String, Lines), script: Option<(String, Lines)>) -> Result<Value> {
    let evaluate = |(source, lines): (String, Lines), flags| {
        sources::add(&source);
        LOADING.set(Some(lines));
        // QuickJS loads a module's imports before it returns, but only after it has parsed all of the module.
        let result = Value::evaluate(name, &source, flags);
        LOADING.set(None);
        result.map_err(|thrown| with_place(thrown.take(), name))
    };
    let script = script.map(|script| evaluate(script, JS_EVAL_TYPE_GLOBAL)).transpose()?;
    let module = evaluate(source, JS_EVAL_TYPE_MODULE | JS_EVAL_FLAG_COMPILE_ONLY)?;
    if let Some(script) = script {
        unsafe { Value::checked(JS_GetImportMeta(context(), module.address().cast())) }?.set("script", script);
    }
    Ok(module)
}

/// Rethrows a parse error. Adds a location if the error has none, as for an invalid regular expression.
fn with_place(error: Value, file: &str) -> Thrown {
    if error.get("stack").is_ok_and(|stack| stack.to_text().is_ok_and(|stack| stack.is_empty())) {
        error.set("stack", format!("    at {file}:{}:1", LAST_LINE.get()).as_str().into());
    }
    Thrown::new(error)
}

/// Whether QuickJS is compiling a file of the build, and not the text of an `eval`.
#[unsafe(no_mangle)]
extern "C" fn engine_is_loading() -> bool {
    LOADING.with_borrow(Option::is_some)
}

/// Returns the author's line for the byte at `offset` in the source that QuickJS is compiling, or else `line`.
#[unsafe(no_mangle)]
extern "C" fn engine_source_line(offset: usize, line: c_int) -> c_int {
    LAST_LINE.set(LOADING.with_borrow(|lines| {
        let lines = lines.as_deref().unwrap_or_default();
        lines[..lines.partition_point(|(start, _)| *start <= offset)].last().map_or(line, |(_, line)| *line)
    }));
    LAST_LINE.get()
}
