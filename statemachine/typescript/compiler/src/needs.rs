//! Finds the globals that each top-level declaration reads, and the functions that it calls by name. From this call
//! graph, the host learns which missing globals a service needs.
//!
//! A use is left out if it is *guarded*, which means that the code seems prepared for the global's absence:
//! - the file tests for that global, as in `typeof Buffer`, `globalThis.Buffer` or `"Buffer" in globalThis`;
//! - the declaration applies `typeof` to any global, as in `typeof window === "object" && document.title`;
//! - in a package, the use is in a `try` with a `catch`.
//!
//! Methods in packages are left out too, because the syntax doesn't show which of them are ever called.

use std::collections::{BTreeMap, BTreeSet};

use statemachine_wire::compiler::{CallGraph, Need};
use swc_ecma_ast::*;
use swc_ecma_utils::find_pat_ids;
use swc_ecma_visit::{Visit, VisitWith};

use crate::{
    compile::File,
    imports::{declared_names, property_of, text_of},
};

struct Finder<'a> {
    file: &'a File<'a>,
    graph: CallGraph,
    /// Maps the local name of each `import * as name` to its specifier.
    namespaces: BTreeMap<String, String>,
    /// The globals that the file tests for.
    tested: BTreeSet<String>,
    /// The needs of the declaration that is being visited.
    needs: Vec<Need>,
    /// Whether the declaration that is being visited applies `typeof` to a global.
    is_guarded: bool,
}

/// Returns the call graph of `program`, whose scopes must be resolved, and whose types must be stripped.
pub(crate) fn find(file: &File<'_>, program: &Program) -> CallGraph {
    let (graph, namespaces, tested, needs) = Default::default();
    let mut finder = Finder { file, graph, namespaces, tested, needs, is_guarded: false };
    match program {
        Program::Module(module) => {
            let declarations = || module.body.iter().filter_map(ModuleItem::as_module_decl);
            declarations().filter_map(ModuleDecl::as_import).for_each(|import| finder.read_import(import));
            declarations().for_each(|declaration| finder.read_export(declaration));
            module.body.iter().filter_map(ModuleItem::as_stmt).for_each(|statement| finder.read_statement(statement));
        }
        Program::Script(script) => script.body.iter().for_each(|statement| finder.read_statement(statement)),
    }
    for needs in finder.graph.declarations.values_mut() {
        needs.retain(|need| !matches!(need, Need::Global { name, .. } if finder.tested.contains(name)));
    }
    finder.graph
}

fn imported(source: &Str, name: &str) -> Need {
    Need::Import { specifier: source.value.to_string_lossy().into_owned(), name: name.to_owned() }
}

impl Finder<'_> {
    fn read_import(&mut self, import: &ImportDecl) {
        for specifier in &import.specifiers {
            let local = specifier.local().sym.to_string();
            let name = match specifier {
                ImportSpecifier::Named(named) => named.imported.as_ref().map(|name| name.atom().to_string()),
                ImportSpecifier::Default(_) => Some("default".to_owned()),
                ImportSpecifier::Namespace(_) => {
                    self.namespaces.insert(local, import.src.value.to_string_lossy().into_owned());
                    continue;
                }
            };
            let need = imported(&import.src, name.as_ref().unwrap_or(&local));
            self.graph.declarations.insert(local, vec![need]);
        }
    }

    fn read_export(&mut self, declaration: &ModuleDecl) {
        let mut names = vec!["default".to_owned()];
        match declaration {
            ModuleDecl::ExportDecl(ExportDecl { decl, .. }) => {
                self.read_declaration(decl);
                names = declared_names(decl).iter().map(|(name, _)| name.to_string()).collect();
            }
            ModuleDecl::ExportDefaultDecl(ExportDefaultDecl { decl, .. }) => {
                decl.visit_with(self);
                self.finish(&names);
            }
            ModuleDecl::ExportDefaultExpr(ExportDefaultExpr { expr, .. }) => {
                self.read_callee(expr);
                self.finish(&names);
            }
            ModuleDecl::ExportNamed(export) => {
                for named in export.specifiers.iter().filter_map(ExportSpecifier::as_named) {
                    let name = named.orig.atom().to_string();
                    let need = export.src.as_ref().map(|source| imported(source, &name)).unwrap_or(Need::Local(name));
                    self.graph.exports.insert(named.exported.as_ref().unwrap_or(&named.orig).atom().to_string(), need);
                }
                return;
            }
            _ => return,
        }
        self.graph.exports.extend(names.into_iter().map(|name| (name.clone(), Need::Local(name))));
    }

    fn read_statement(&mut self, statement: &Stmt) {
        if let Stmt::Decl(declaration) = statement {
            return self.read_declaration(declaration);
        }
        statement.visit_with(self);
        self.finish(&[String::new()]);
    }

    fn read_declaration(&mut self, declaration: &Decl) {
        let texts = |names: Vec<Id>| Vec::from_iter(names.iter().map(|(name, _)| name.to_string()));
        let Decl::Var(variables) = declaration else {
            declaration.visit_with(self);
            return self.finish(&texts(declared_names(declaration)));
        };
        for variable in &variables.decls {
            match variable.init.as_deref() {
                // A call of `alias` in `const alias = name` is a call of `name`.
                Some(Expr::Ident(name)) if !self.file.is_global(name) => self.add(name, None, true),
                _ => variable.visit_with(self),
            }
            self.finish(&texts(find_pat_ids(&variable.name)));
        }
    }

    /// Assigns the needs that were found since the last call to each of `names`.
    fn finish(&mut self, names: &[String]) {
        let needs = std::mem::take(&mut self.needs);
        if !std::mem::take(&mut self.is_guarded) {
            for name in names {
                self.graph.declarations.entry(name.clone()).or_default().extend_from_slice(&needs);
            }
        }
    }

    fn read_callee(&mut self, callee: &Expr) {
        match callee.unwrap_parens() {
            Expr::Ident(name) => self.add(name, None, true),
            Expr::Member(member @ MemberExpr { obj: object, .. })
                if let (Some(object), Some(property)) = (object.as_ident(), property_of(member))
                    && object.sym != "globalThis" =>
            {
                self.add(object, Some(property), true);
            }
            _ => callee.visit_with(self),
        }
    }

    /// Records a use of `name`, or of `name.property`.
    fn add(&mut self, name: &Ident, property: Option<&str>, is_called: bool) {
        let text = name.sym.to_string();
        if self.file.is_global(name) {
            let call =
                is_called.then(|| property.map_or_else(|| text.clone(), |property| format!("{text}.{property}")));
            if text != "arguments" {
                self.needs.push(Need::Global { name: text, call, line: self.file.line(name.span.lo) });
            }
        } else if is_called && name.ctxt.outer() == self.file.top_level {
            match (property, self.namespaces.get(&text)) {
                (None, _) => self.needs.push(Need::Local(text)),
                (Some(name), Some(specifier)) => {
                    self.needs.push(Need::Import { specifier: specifier.clone(), name: name.to_owned() });
                }
                (Some(_), None) => {}
            }
        }
    }

    /// Visits `node`, in which the names `bound` are no globals. swc takes a name for a global if a closure in a `catch`
    /// or a loop's head uses it before its binding, as `b` in `catch ({ a = () => b, b })`.
    fn visit_in_scope_of(&mut self, node: &impl VisitWith<Self>, bound: Vec<Id>) {
        let count = self.needs.len();
        node.visit_children_with(self);
        let is_bound =
            |need: &mut Need| matches!(need, Need::Global { name, .. } if bound.iter().any(|id| id.0 == **name));
        self.needs.extract_if(count.., is_bound).for_each(drop);
    }

    /// Visits `node` for its tests of globals. Keeps its needs only if the file is the author's.
    fn visit_unless_in_package(&mut self, node: &impl VisitWith<Self>) {
        let count = self.needs.len();
        node.visit_children_with(self);
        if self.file.source.settings.is_in_package {
            self.needs.truncate(count);
        }
    }
}

impl Visit for Finder<'_> {
    fn visit_expr(&mut self, expression: &Expr) {
        match expression {
            Expr::Ident(name) => return self.add(name, None, false),
            Expr::Unary(UnaryExpr { op: UnaryOp::TypeOf, arg, .. })
                if let Some(name) = arg.unwrap_parens().as_ident().filter(|name| self.file.is_global(name)) =>
            {
                self.tested.insert(name.sym.to_string());
                self.is_guarded = true;
            }
            Expr::Bin(BinExpr { op: BinaryOp::In, left, right, .. }) if right.is_ident_ref_to("globalThis") => {
                self.tested.extend(text_of(left).map(str::to_owned));
            }
            _ => {}
        }
        expression.visit_children_with(self);
    }

    fn visit_var_decl(&mut self, declaration: &VarDecl) {
        self.visit_in_scope_of(&declaration.decls, find_pat_ids(&declaration.decls));
    }

    fn visit_catch_clause(&mut self, clause: &CatchClause) {
        self.visit_in_scope_of(clause, find_pat_ids(&clause.param));
    }

    fn visit_member_expr(&mut self, member: &MemberExpr) {
        match (member.obj.unwrap_parens(), property_of(member)) {
            (object, Some(name)) if object.is_ident_ref_to("globalThis") => drop(self.tested.insert(name.to_owned())),
            // `imports::scan` replaces `process.env.NODE_ENV` in JavaScript.
            (Expr::Member(_), Some("NODE_ENV")) if !self.file.source.settings.is_typescript => {}
            _ => member.visit_children_with(self),
        }
    }

    fn visit_callee(&mut self, callee: &Callee) {
        callee.as_expr().into_iter().for_each(|callee| self.read_callee(callee));
    }

    fn visit_new_expr(&mut self, new: &NewExpr) {
        self.read_callee(&new.callee);
        new.args.visit_with(self);
    }

    fn visit_prop(&mut self, property: &Prop) {
        match property {
            Prop::Shorthand(name) => self.add(name, None, false),
            Prop::KeyValue(pair) if !matches!(*pair.value, Expr::Fn(_) | Expr::Arrow(_)) => pair.visit_with(self),
            _ => self.visit_unless_in_package(property),
        }
    }

    fn visit_class_member(&mut self, member: &ClassMember) {
        match member {
            ClassMember::Constructor(constructor) => constructor.visit_with(self),
            _ => self.visit_unless_in_package(member),
        }
    }

    fn visit_try_stmt(&mut self, statement: &TryStmt) {
        match statement.handler {
            Some(_) => self.visit_unless_in_package(statement),
            None => statement.visit_children_with(self),
        }
    }

    fn visit_ts_type(&mut self, _: &TsType) {}
}
