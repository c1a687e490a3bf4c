//! Corrects swc's decorator transform, and rejects decorators that would behave differently than with `tsc`.
//!
//! *Legacy* decorators are enabled by `experimentalDecorators`. All other decorators are *standard*.

use statemachine_wire::compiler::Settings;
use swc_common::{DUMMY_SP, util::take::Take};
use swc_ecma_ast::*;
use swc_ecma_utils::ExprFactory;

use crate::corrections::Refusal;

/// Returns an error message if `settings` don't allow decorators.
pub(crate) fn check_settings(settings: &Settings) -> Option<&'static str> {
    match settings.has_legacy_decorators {
        true if settings.wants_metadata => Some(
            "a decorator can't get types, as the build doesn't check them; remove emitDecoratorMetadata from tsconfig.json",
        ),
        false if settings.assigns_fields => {
            Some("a standard decorator needs \"useDefineForClassFields\": true in tsconfig.json")
        }
        _ => None,
    }
}

pub(crate) fn check_member(settings: &Settings, member: &ClassMember) -> Option<Refusal> {
    const PRIVATE: &str = "a #private member can't have a decorator; use `private`";
    const PARAMETER: &str = "a decorator of a parameter needs experimentalDecorators in tsconfig.json";
    let (decorator, why) = match (member, settings.has_legacy_decorators) {
        (ClassMember::PrivateProp(field), _) => (field.decorators.first(), PRIVATE),
        (ClassMember::PrivateMethod(method), _) => (method.function.decorators.first(), PRIVATE),
        (ClassMember::AutoAccessor(accessor), _) if accessor.key.is_private() => (accessor.decorators.first(), PRIVATE),
        (ClassMember::AutoAccessor(accessor), true) => (
            accessor.decorators.first(),
            "with experimentalDecorators, an `accessor` can't have a decorator; write `get` and `set`",
        ),
        (ClassMember::Method(method), false) => {
            (method.function.params.iter().find_map(|parameter| parameter.decorators.first()), PARAMETER)
        }
        (ClassMember::Constructor(constructor), false) => {
            let first = constructor.params.iter().find_map(|parameter| match parameter {
                ParamOrTsParamProp::Param(Param { decorators, .. })
                | ParamOrTsParamProp::TsParamProp(TsParamProp { decorators, .. }) => decorators.first(),
            });
            (first, PARAMETER)
        }
        _ => return None,
    };
    Some((decorator?.span, why))
}

/// Turns `@d export default class A {}` into `@d class A {}; export default A`.
pub(crate) fn separate_default_export(module: &mut Module) -> Option<()> {
    let (index, class) = module.body.iter_mut().enumerate().find_map(|(index, item)| {
        Some((index, item.as_mut_module_decl()?.as_mut_export_default_decl()?.decl.as_mut_class()?))
    })?;
    let ident = class.ident.clone().filter(|_| !class.class.decorators.is_empty())?;
    let export = ExportDefaultExpr { span: ident.span, expr: ident.clone().into() };
    module.body[index] = ClassDecl { ident, declare: false, class: class.class.take() }.into();
    module.body.insert(index + 1, export.into());
    Some(())
}

/// Turns `class A {…}` into `let A, {} = A = class { static { A = this } … }`. So if a legacy decorator replaces the
/// class, `A` refers to the replacement inside the class too. The empty pattern keeps the result a single declaration,
/// which `export` requires.
pub(crate) fn declare_as_variable(ClassDecl { ident, mut class, .. }: ClassDecl) -> Decl {
    let assign = |value: Expr| value.make_assign_to(op!("="), ident.clone().into());
    let span = class.span;
    let body = BlockStmt { stmts: vec![assign(ThisExpr { span }.into()).into_stmt()], ..BlockStmt::default() };
    class.body.insert(0, StaticBlock { span, body }.into());
    let init = Some(assign(ClassExpr { ident: None, class }.into()).into());
    let nothing = ObjectPat { span, props: Vec::new(), optional: false, type_ann: None };
    let decls = [(ident.into(), None), (nothing.into(), init)].map(|(name, init)| VarDeclarator {
        span,
        name,
        init,
        definite: false,
    });
    VarDecl { span, kind: VarDeclKind::Let, decls: decls.into(), ..VarDecl::default() }.into()
}

/// Sorts the statements that apply legacy decorators to class members, because `tsc` decorates static members last.
pub(crate) fn sort_applications<T>(items: &mut [T], as_statement: fn(&T) -> Option<&Stmt>) {
    let is_static = |item: &T| {
        let call = Expr::as_call(&as_statement(item)?.as_expr()?.expr)?;
        // The target is `A` or `A.prototype`.
        call.callee.as_expr()?.is_ident_ref_to("_ts_decorate").then_some(call.args.get(1)?.expr.is_ident())
    };
    items.split_mut(|item| is_static(item).is_none()).for_each(|of_class| of_class.sort_by_key(is_static));
}

/// Passes the superclass to swc's helper for standard decorators. swc omits it if only members are decorated.
pub(crate) fn inherit_metadata(call: &mut CallExpr) {
    const SUPERCLASS: usize = 5;
    if call.args.len() <= SUPERCLASS
        && call.callee.as_expr().is_some_and(|name| name.is_ident_ref_to("_apply_decs_2311"))
    {
        call.args.resize(SUPERCLASS, Expr::undefined(DUMMY_SP).as_arg());
        call.args.push(ThisExpr { span: DUMMY_SP }.make_member("__proto__".into()).as_arg());
    }
}
