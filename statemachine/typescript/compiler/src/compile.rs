//! Compiles one file. TypeScript is transpiled to JavaScript. JavaScript is only analysed, and keeps its source text.
//!
//! Only syntax that QuickJS lacks is lowered: types, enums, namespaces and decorators.

use statemachine_wire::compiler::{ImportKind, Script, Settings, Source};
use swc_common::{BytePos, FileName, GLOBALS, Globals, Mark, SourceFile, SourceMap, Span, Spanned, SyntaxContext};
use swc_ecma_ast::*;
use swc_ecma_parser::{EsSyntax, Lexer, Parser, Syntax, TsSyntax};
use swc_ecma_transforms_base::{
    helpers::{HELPERS, Helpers, inject_helpers},
    resolver,
};
use swc_ecma_transforms_proposal::{decorator_2023_11::decorator_2023_11, decorators};
use swc_ecma_transforms_typescript::{Config, typescript};

use crate::{corrections, finalizers, imports, names, needs, parentheses, print, races};

/// The file that is being compiled.
pub(crate) struct File<'a> {
    pub(crate) source: &'a Source,
    positions: &'a SourceFile,
    /// swc's hygiene mark for identifiers that the file doesn't declare, i.e. globals.
    unresolved: Mark,
    pub(crate) top_level: Mark,
}

impl File<'_> {
    pub(crate) fn line(&self, position: BytePos) -> usize {
        self.positions.lookup_line(position).map_or(0, |line| line + 1)
    }

    pub(crate) fn range(&self, span: Span) -> std::ops::Range<usize> {
        let offset = |position: BytePos| position.0.saturating_sub(self.positions.start_pos.0) as usize;
        offset(span.lo)..offset(span.hi)
    }

    pub(crate) fn is_global(&self, name: &Ident) -> bool {
        name.ctxt == SyntaxContext::empty().apply_mark(self.unresolved)
    }

    pub(crate) fn error(&self, span: Span, message: &str) -> String {
        format!("{}: {message}", self.line(span.lo))
    }
}

pub(crate) fn compile(source: &Source) -> Result<Script, String> {
    GLOBALS.set(&Globals::new(), || {
        let positions = SourceMap::default().new_source_file(FileName::Anon.into(), source.text.clone());
        let file = File { source, positions: &positions, unresolved: Mark::new(), top_level: Mark::new() };
        let program = parse(&file)?;
        let (finalizers, raced_waits) = match source.settings.is_in_package {
            true => Default::default(),
            false => (finalizers::find(&file, &program), races::find(&file, &program)),
        };
        let script = match source.settings.is_typescript {
            true => HELPERS.set(&Helpers::new(false), || compile_typescript(&file, program)),
            false => read_javascript(&file, program),
        };
        Ok(Script { finalizers, raced_waits, ..script? })
    })
}

fn parse(file: &File<'_>) -> Result<Program, String> {
    let Settings { is_typescript, is_common_js, .. } = file.source.settings;
    let syntax = match is_typescript {
        true => Syntax::Typescript(TsSyntax { decorators: true, ..TsSyntax::default() }),
        false => Syntax::Es(EsSyntax {
            import_attributes: true,
            allow_return_outside_function: true,
            explicit_resource_management: true,
            ..EsSyntax::default()
        }),
    };
    let mut parser = Parser::new_from(Lexer::new(syntax, EsVersion::EsNext, file.positions.into(), None));
    let is_module = is_typescript || is_common_js == Some(false);
    let parsed = if is_module { parser.parse_module().map(Program::Module) } else { parser.parse_program() };
    // swc's parser recovers from some errors. Ignore these in JavaScript, which QuickJS will parse itself.
    let first = parser.take_errors().into_iter().next().filter(|_| is_typescript);
    first.map_or(parsed, Err).map_err(|error| {
        let before = file.source.text.get(..file.range(error.span()).start).unwrap_or_default();
        let column = before.chars().rev().take_while(|character| *character != '\n').count() + 1;
        format!("{}:{column}: SyntaxError: {}", file.line(error.span().lo), error.kind().msg())
    })
}

fn read_javascript(file: &File<'_>, mut program: Program) -> Result<Script, String> {
    // Scope resolution is slow. A package's CommonJS has no exports to follow, so it needs that only for `NODE_ENV`.
    let has_call_graph = !file.source.settings.is_in_package || program.is_module();
    if has_call_graph || file.source.text.contains("NODE_ENV") {
        program.mutate(resolver(file.unresolved, file.top_level, false));
    }
    let mut script = imports::scan(file, &mut program)?;
    if has_call_graph {
        script.call_graph = needs::find(file, &program);
    }
    script.is_common_js = program.is_script();
    if let Program::Module(module) = &program {
        script.imports.retain(|import| import.kind != ImportKind::Require);
        let kinds = script.imports.iter().map(|import| &import.kind);
        let exports = kinds.filter(|kind| matches!(kind, ImportKind::Export(_) | ImportKind::ExportAll));
        script.is_barrel = exports.count() == module.body.len();
    }
    Ok(script)
}

fn compile_typescript(file: &File<'_>, mut program: Program) -> Result<Script, String> {
    let (settings, features) = (&file.source.settings, corrections::prepare(file, &mut program)?);
    program.mutate(resolver(file.unresolved, file.top_level, true));
    if settings.has_legacy_decorators && features.has_decorators {
        let use_define_for_class_fields = !settings.assigns_fields;
        program.mutate(decorators(decorators::Config {
            legacy: true,
            emit_metadata: false,
            use_define_for_class_fields,
        }));
    }
    let config = Config {
        verbatim_module_syntax: settings.keeps_imports,
        native_class_properties: !settings.assigns_fields,
        ts_enum_is_mutable: true,
        no_empty_export: true,
        ..Config::default()
    };
    program.mutate(typescript(config, file.unresolved, file.top_level));
    if features.has_accessors || (features.has_decorators && !settings.has_legacy_decorators) {
        program.mutate(decorator_2023_11());
    }
    corrections::finish(settings, &features, &mut program);

    let mut script = imports::scan(file, &mut program)?;
    script.call_graph = needs::find(file, &program);
    let declaration = program.as_module().and_then(|module| module.body.iter().find(|item| item.is_module_decl()));
    if let (true, Some(declaration)) = (features.has_export_assignment, declaration) {
        return Err(
            file.error(declaration.span(), "beside `export =`, write `import x = require(…)`, or use `export default`")
        );
    }
    script.is_common_js =
        declaration.is_none() && (features.has_export_assignment || settings.is_common_js == Some(true));
    if !(script.is_common_js || features.has_import_assignment || settings.is_common_js == Some(true)) {
        script.imports.retain(|import| import.kind != ImportKind::Require);
    }

    // Identifiers can collide only if swc has added identifiers or moved code. Otherwise skip the renaming.
    if features.has_scopes || features.has_decorators || features.has_accessors || settings.assigns_fields {
        program.mutate(inject_helpers(file.unresolved));
        names::separate(file, &mut program);
    }
    parentheses::complete(&mut program);
    (script.code, script.lines) = print::print(file, &program);
    Ok(script)
}
