//! Lowers class fields when `useDefineForClassFields` is off: a field becomes an assignment, and a field without an
//! initializer is only a type declaration.
//!
//! swc has this transform only among its passes for old browsers, which would pull in many more crates.

use swc_common::Span;
use swc_ecma_ast::*;
use swc_ecma_utils::{ExprFactory, constructor::inject_after_super, default_constructor_with_span};

use crate::{corrections::Refusal, enums::count_names};

/// Rejects a class member that [`assign`] would evaluate at a different time than `tsc` does.
pub(crate) fn check(member: &ClassMember, variables: &[Id]) -> Option<Refusal> {
    let may_change =
        |name: &Expr| !is_constant(name) || name.as_ident().is_some_and(|name| variables.contains(&name.to_id()));
    let span = match member {
        ClassMember::AutoAccessor(accessor) => accessor.span,
        ClassMember::ClassProp(field) if may_change(&field.key.as_computed()?.expr) => field.span,
        _ => return None,
    };
    Some((
        span,
        "an `accessor` or a field with a computed name needs \"useDefineForClassFields\": true in tsconfig.json",
    ))
}

/// Whether a computed property name is a constant expression, or a call such as `Symbol.for(CONSTANT)`.
fn is_constant(name: &Expr) -> bool {
    let Expr::Call(CallExpr { callee: Callee::Expr(callee), args, .. }) = name.unwrap_parens() else {
        return count_names(name).is_some();
    };
    callee.as_member().is_some_and(|member| member.obj.is_ident_ref_to("Symbol"))
        && args.iter().all(|one| is_constant(&one.expr))
}

/// Replaces the fields of `class` with assignments in its constructor or in static blocks. If the constructor has
/// parameter properties, swc has already moved the field initializers after them.
pub(crate) fn assign(class: &mut Class) {
    let mut assignments = Vec::new();
    class.body.retain_mut(|member| match member {
        ClassMember::ClassProp(ClassProp { span, key, value, is_static, .. }) => {
            let (span, key) = (*span, MemberProp::from(key.clone()));
            let at_definition = match (value.take(), key) {
                (Some(value), key) if *is_static => assign_to_this(span, key, *value),
                (Some(value), key) => {
                    let (key, evaluation) = split_key(key);
                    assignments.push(assign_to_this(span, key, *value).into());
                    let Some(evaluation) = evaluation else { return false };
                    evaluation
                }
                (None, MemberProp::Computed(key)) if !key.expr.is_ident() => *key.expr,
                (None, _) => return false,
            };
            let body = BlockStmt { stmts: vec![at_definition.into_stmt()], ..BlockStmt::default() };
            *member = StaticBlock { span, body }.into();
            true
        }
        // A private field stays declared, but its initializer moves too, to preserve the evaluation order.
        ClassMember::PrivateProp(PrivateProp { span, key, value, is_static: false, .. }) => {
            assignments.extend(value.take().map(|value| assign_to_this(*span, key.clone().into(), *value).into()));
            true
        }
        _ => true,
    });
    if assignments.is_empty() {
        return;
    }
    if !class.body.iter().any(ClassMember::is_constructor) {
        class.body.push(default_constructor_with_span(class.super_class.is_some(), class.span).into());
    }
    let constructor = class.body.iter_mut().find_map(ClassMember::as_mut_constructor).expect("it was just added");
    inject_after_super(constructor, assignments);
}

/// Splits the computed key `[variable = key]`, which other passes generate, into `[variable]` and the assignment.
fn split_key(mut key: MemberProp) -> (MemberProp, Option<Expr>) {
    let assignment = key.as_mut_computed().and_then(|key| {
        let variable = key.expr.as_assign()?.left.as_ident()?.id.clone();
        Some(std::mem::replace(&mut *key.expr, variable.into()))
    });
    (key, assignment)
}

fn assign_to_this(span: Span, prop: MemberProp, value: Expr) -> Expr {
    value.make_assign_to(op!("="), MemberExpr { span, obj: ThisExpr { span }.into(), prop }.into())
}
