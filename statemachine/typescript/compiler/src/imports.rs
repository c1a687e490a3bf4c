//! Scans a script, after its types are stripped, for the imports, exports and SQL statements that the bundler needs.

use statemachine_wire::compiler::{Import, ImportKind, Script};
use swc_common::{Span, Spanned};
use swc_ecma_ast::*;
use swc_ecma_utils::find_pat_ids;
use swc_ecma_visit::{VisitMut, VisitMutWith};

use crate::{compile::File, statements::Statements};

struct Scanner<'a> {
    file: &'a File<'a>,
    script: Script,
    /// The local name of each `import * as name`, and its index in `script.imports`.
    namespaces: Vec<(Id, usize)>,
    statements: Option<Statements<'a>>,
    error: Option<String>,
}

/// Collects the imports, exports and SQL statements of `program`, and rewrites the import specifiers listed in
/// `Source::specifiers`. The result's `code` is the source text, which the caller replaces for TypeScript.
pub(crate) fn scan(file: &File<'_>, program: &mut Program) -> Result<Script, String> {
    let script = Script { code: file.source.text.clone(), ..Script::default() };
    let statements = (!file.source.settings.is_in_package).then(|| Statements::new(file, program));
    let mut scanner = Scanner { file, script, namespaces: Vec::new(), statements, error: None };
    for item in program.as_mut_module().into_iter().flat_map(|module| &mut module.body) {
        if let ModuleItem::ModuleDecl(declaration) = item {
            scanner.read_declaration(declaration);
        }
    }
    program.visit_mut_with(&mut scanner);
    scanner.error.map_or(Ok(scanner.script), Err)
}

/// Returns the names that a declaration binds to values.
pub(crate) fn declared_names(declaration: &Decl) -> Vec<Id> {
    match declaration {
        Decl::Class(ClassDecl { ident, .. }) | Decl::Fn(FnDecl { ident, .. }) => vec![ident.to_id()],
        Decl::Var(variables) => find_pat_ids(&variables.decls),
        Decl::Using(resources) => find_pat_ids(&resources.decls),
        Decl::TsEnum(declaration) => vec![declaration.id.to_id()],
        _ => Vec::new(),
    }
}

/// Returns the value of a string, or of a template without substitutions.
pub(crate) fn text_of(value: &Expr) -> Option<&str> {
    match value.unwrap_parens() {
        Expr::Lit(Lit::Str(text)) => text.value.as_str(),
        Expr::Tpl(template) if template.exprs.is_empty() => template.quasis.first()?.cooked.as_ref()?.as_str(),
        _ => None,
    }
}

/// Returns the name in `object.name` or `object["name"]`.
pub(crate) fn property_of(member: &MemberExpr) -> Option<&str> {
    match &member.prop {
        MemberProp::Ident(name) => Some(&name.sym),
        MemberProp::Computed(key) => text_of(&key.expr),
        MemberProp::PrivateName(_) => None,
    }
}

impl Scanner<'_> {
    fn add(&mut self, span: Span, literal: &mut Str, kind: ImportKind, names: Vec<String>, is_whole: bool) {
        let (specifier, line) = (literal.value.to_string_lossy().into_owned(), self.file.line(literal.span.lo));
        if names.iter().any(|name| name == "*") {
            self.error = Some(self.file.error(span, "QuickJS can't import the name \"*\"; export it by another one"));
        }
        if let Some(replacement) = self.file.source.specifiers.get(&specifier) {
            *literal = replacement.as_str().into();
        }
        self.script.imports.push(Import { specifier, line, range: self.file.range(span), kind, names, is_whole });
    }

    fn read_declaration(&mut self, declaration: &mut ModuleDecl) {
        match declaration {
            ModuleDecl::Import(import) => self.read_import(import),
            ModuleDecl::ExportNamed(export) => self.read_export(export),
            ModuleDecl::ExportAll(all) => self.add(all.span, &mut all.src, ImportKind::ExportAll, Vec::new(), true),
            ModuleDecl::ExportDecl(ExportDecl { decl, .. }) => {
                self.script.exports.extend(declared_names(decl).iter().map(|(name, _)| name.to_string()));
            }
            _ => self.script.exports.push("default".to_owned()),
        }
    }

    fn read_import(&mut self, import: &mut ImportDecl) {
        let attributes = import.with.iter().flat_map(|with| &with.props);
        let mut values = attributes.filter_map(|attribute| text_of(&attribute.as_prop()?.as_key_value()?.value));
        if let Some(kind) = values.find(|value| ["text", "bytes"].contains(value)) {
            self.error = Some(self.file.error(import.span, &format!("a file can't be imported as {kind}; use JSON")));
        }
        let (mut names, mut is_whole) = (Vec::new(), false);
        for specifier in &import.specifiers {
            match specifier {
                ImportSpecifier::Named(ImportNamedSpecifier { imported: Some(name), .. }) => {
                    names.push(name.atom().to_string());
                }
                ImportSpecifier::Named(named) => names.push(named.local.sym.to_string()),
                ImportSpecifier::Default(_) => names.push("default".to_owned()),
                ImportSpecifier::Namespace(namespace) => {
                    is_whole = true;
                    self.namespaces.push((namespace.local.to_id(), self.script.imports.len()));
                }
            }
        }
        self.add(import.span, &mut import.src, ImportKind::Declaration, names, is_whole);
    }

    fn read_export(&mut self, export: &mut NamedExport) {
        let (mut names, mut exported, mut is_whole) = (Vec::new(), Vec::new(), false);
        for specifier in &export.specifiers {
            match specifier {
                ExportSpecifier::Named(named) => {
                    names.push(named.orig.atom().to_string());
                    exported.push(named.exported.as_ref().unwrap_or(&named.orig).atom().to_string());
                }
                ExportSpecifier::Namespace(namespace) => {
                    is_whole = true;
                    exported.push(namespace.name.atom().to_string());
                }
                ExportSpecifier::Default(_) => {} // A proposal, which the parser refuses.
            }
        }
        self.script.exports.extend_from_slice(&exported);
        if let Some(literal) = &mut export.src {
            self.add(export.span, literal, ImportKind::Export(exported), names, is_whole);
        }
    }

    fn read_member(&mut self, member: &MemberExpr) {
        match (member.obj.unwrap_parens(), property_of(member)) {
            (Expr::Ident(object), Some(name)) => {
                if let Some((_, index)) = self.namespaces.iter().find(|(known, _)| *known == object.to_id()) {
                    self.script.imports[*index].names.push(name.to_owned());
                }
            }
            (Expr::MetaProp(meta), Some("url" | "dirname" | "filename")) if meta.kind == MetaPropKind::ImportMeta => {
                self.script.location_line.get_or_insert(self.file.line(member.span.lo));
            }
            // Packages expect a bundler to replace `process.env.NODE_ENV`. Preserve byte offsets and line numbers.
            (Expr::Member(inner), Some("NODE_ENV"))
                if property_of(inner) == Some("env")
                    && inner.obj.as_ident().is_some_and(|name| name.sym == "process" && self.file.is_global(name)) =>
            {
                let range = self.file.range(member.span);
                let breaks = "\\\n".repeat(self.script.code[range.clone()].matches('\n').count().min(4));
                let value = format!("{:1$}", format!("\"production{breaks}\""), range.len());
                self.script.code.replace_range(range, &value);
            }
            _ => {}
        }
    }
}

impl VisitMut for Scanner<'_> {
    fn visit_mut_expr(&mut self, expression: &mut Expr) {
        if let Expr::Member(member) = expression {
            self.read_member(member);
        }
        expression.visit_mut_children_with(self);
    }

    fn visit_mut_call_expr(&mut self, call: &mut CallExpr) {
        self.script.statements.extend(self.statements.as_ref().and_then(|statements| statements.read(call)));
        let kind = match &call.callee {
            Callee::Import(_) => Some(ImportKind::Call),
            Callee::Expr(function) if function.is_ident_ref_to("require") => Some(ImportKind::Require),
            _ => None,
        };
        if let (Some(kind), Some(ExprOrSpread { expr, .. })) = (kind, call.args.first_mut())
            && let Some(specifier) = text_of(expr)
        {
            let mut literal = Str { span: expr.span(), ..specifier.into() };
            self.add(call.span, &mut literal, kind, Vec::new(), true);
            **expr = literal.into();
        }
        call.visit_mut_children_with(self);
    }

    fn visit_mut_ts_type(&mut self, _: &mut TsType) {}
}
