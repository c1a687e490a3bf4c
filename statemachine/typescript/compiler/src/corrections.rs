//! Makes swc's output behave like `tsc`'s, with one pass before swc's transforms and one after. The first pass rejects
//! code that can't be corrected.

use statemachine_wire::compiler::Settings;
use swc_common::{DUMMY_SP, Span, util::take::Take};
use swc_ecma_ast::*;
use swc_ecma_visit::{VisitMut, VisitMutWith};

use crate::{compile::File, decorators, enums, fields, imports::declared_names, names};

/// The TypeScript features that a file uses.
#[derive(Default)]
pub(crate) struct Features {
    pub(crate) has_decorators: bool,
    pub(crate) has_accessors: bool,
    /// Whether the file has enums or namespaces.
    pub(crate) has_scopes: bool,
    pub(crate) has_import_assignment: bool,
    pub(crate) has_export_assignment: bool,
    /// Spans of the enum members whose initializers may refer to constants in other files.
    referring_members: Vec<Span>,
    /// The classes that a legacy decorator may replace.
    replaceable_classes: Vec<Span>,
}

pub(crate) fn prepare(file: &File<'_>, program: &mut Program) -> Result<Features, String> {
    let settings = &file.source.settings;
    let mut pass = Before {
        settings,
        features: Features::default(),
        is_in_decorator: false,
        variables: Vec::new(),
        refusal: None,
    };
    if let (true, Program::Module(module)) = (settings.has_legacy_decorators, &mut *program) {
        decorators::separate_default_export(module);
    }
    program.visit_mut_with(&mut pass);
    pass.refusal.map_or(Ok(pass.features), |(span, why)| Err(file.error(span, why)))
}

pub(crate) fn finish(settings: &Settings, features: &Features, program: &mut Program) {
    program.visit_mut_with(&mut After { settings, features });
}

/// A compile error: the offending span and the message.
pub(crate) type Refusal = (Span, &'static str);

struct Before<'a> {
    settings: &'a Settings,
    features: Features,
    is_in_decorator: bool,
    /// The names that `let` or `var` have declared so far, in the enclosing scopes.
    variables: Vec<Id>,
    refusal: Option<Refusal>,
}

impl VisitMut for Before<'_> {
    fn visit_mut_decorator(&mut self, decorator: &mut Decorator) {
        self.features.has_decorators = true;
        self.refusal = self.refusal.or(decorators::check_settings(self.settings).map(|why| (decorator.span, why)));
        let was_in_decorator = std::mem::replace(&mut self.is_in_decorator, true);
        decorator.visit_mut_children_with(self);
        self.is_in_decorator = was_in_decorator;
    }

    fn visit_mut_decl(&mut self, declaration: &mut Decl) {
        if declaration.as_var().is_some_and(|group| group.kind != VarDeclKind::Const) {
            self.variables.extend(declared_names(declaration));
        }
        declaration.visit_mut_children_with(self);
    }

    fn visit_mut_stmts(&mut self, statements: &mut Vec<Stmt>) {
        let outer = self.variables.len();
        statements.visit_mut_children_with(self);
        self.variables.truncate(outer);
    }

    fn visit_mut_private_name(&mut self, name: &mut PrivateName) {
        if self.is_in_decorator {
            self.refusal.get_or_insert((name.span, "a decorator can't use a #private name; use `private`"));
        }
    }

    fn visit_mut_class(&mut self, class: &mut Class) {
        for member in &class.body {
            self.features.has_accessors |= member.is_auto_accessor();
            let of_field = fields::check(member, &self.variables).filter(|_| self.settings.assigns_fields);
            self.refusal = self.refusal.or(of_field).or(decorators::check_member(self.settings, member));
        }
        if self.settings.has_legacy_decorators && !class.decorators.is_empty() {
            self.features.replaceable_classes.push(class.span);
        }
        class.visit_mut_children_with(self);
    }

    fn visit_mut_class_expr(&mut self, class: &mut ClassExpr) {
        if let (None, Some(decorator)) = (&class.ident, class.class.decorators.first()) {
            self.refusal.get_or_insert((decorator.span, "a class with a decorator needs a name after `class`"));
        }
        class.visit_mut_children_with(self);
    }

    /// All cases of a `switch` share one scope, but swc resolves a name only from its declaring case onwards. So this
    /// inserts a temporary first case that declares all the names.
    fn visit_mut_switch_stmt(&mut self, switch: &mut SwitchStmt) {
        switch.visit_mut_children_with(self);
        let declarations = switch.cases.iter().flat_map(|case| &case.cons).filter_map(Stmt::as_decl);
        let scoped = declarations.filter(|one| one.as_var().is_none_or(|group| group.kind != VarDeclKind::Var));
        let declare = |name: Id| VarDeclarator { name: Ident::from(name).into(), ..VarDeclarator::dummy() };
        let decls = scoped.flat_map(declared_names).map(declare).collect();
        let cons = vec![VarDecl { kind: VarDeclKind::Let, decls, ..VarDecl::default() }.into()];
        switch.cases.insert(0, SwitchCase { span: DUMMY_SP, test: None, cons });
    }

    fn visit_mut_ts_enum_decl(&mut self, declaration: &mut TsEnumDecl) {
        self.features.has_scopes = true;
        self.features.referring_members.extend(enums::prepare(declaration));
        declaration.visit_mut_children_with(self);
    }

    fn visit_mut_ts_module_decl(&mut self, declaration: &mut TsModuleDecl) {
        if !declaration.declare {
            self.features.has_scopes = true;
            declaration.visit_mut_children_with(self);
        }
    }

    fn visit_mut_ts_external_module_ref(&mut self, _: &mut TsExternalModuleRef) {
        self.features.has_import_assignment = true;
    }

    fn visit_mut_ts_export_assignment(&mut self, assignment: &mut TsExportAssignment) {
        self.features.has_export_assignment = true;
        assignment.visit_mut_children_with(self);
    }

    fn visit_mut_ts_type(&mut self, _: &mut TsType) {}
}

struct After<'a> {
    settings: &'a Settings,
    features: &'a Features,
}

impl VisitMut for After<'_> {
    fn visit_mut_class(&mut self, class: &mut Class) {
        class.visit_mut_children_with(self);
        if self.settings.assigns_fields {
            fields::assign(class);
        }
    }

    fn visit_mut_decl(&mut self, declaration: &mut Decl) {
        declaration.visit_mut_children_with(self);
        if let Decl::Class(class) = declaration
            && self.features.replaceable_classes.contains(&class.class.span)
        {
            *declaration = decorators::declare_as_variable(class.take());
        }
    }

    fn visit_mut_module_items(&mut self, items: &mut Vec<ModuleItem>) {
        items.visit_mut_children_with(self);
        decorators::sort_applications(items, ModuleItem::as_stmt);
    }

    fn visit_mut_stmts(&mut self, statements: &mut Vec<Stmt>) {
        statements.visit_mut_children_with(self);
        decorators::sort_applications(statements, |statement| Some(statement));
    }

    fn visit_mut_call_expr(&mut self, call: &mut CallExpr) {
        call.visit_mut_children_with(self);
        decorators::inherit_metadata(call);
        names::rename_namespace_object(call);
    }

    /// Removes the temporary first case of a `switch`, and wraps the `switch` in a block. Without the block, swc would
    /// rename declarations that shadow an outer name.
    fn visit_mut_stmt(&mut self, statement: &mut Stmt) {
        statement.visit_mut_children_with(self);
        if let Stmt::Switch(switch) = statement {
            switch.cases.retain(|case| !case.span.is_dummy());
            *statement = BlockStmt { stmts: vec![statement.take()], ..BlockStmt::default() }.into();
        }
    }

    fn visit_mut_expr_stmt(&mut self, statement: &mut ExprStmt) {
        statement.visit_mut_children_with(self);
        if self.features.referring_members.contains(&statement.span) {
            enums::map_back_only_numbers(&mut statement.expr);
        }
    }

    fn visit_mut_ts_type(&mut self, _: &mut TsType) {}
}
