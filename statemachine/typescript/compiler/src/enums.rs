//! Enums whose members take their values from other files.
//!
//! `tsc` knows these values, but swc sees only one file. So the compiled enum decides two things at run time that `tsc`
//! decides at compile time: the next member's value, and whether a value is a number, which gets a reverse mapping.

use swc_common::{DUMMY_SP, Span, util::take::Take};
use swc_ecma_ast::*;
use swc_ecma_utils::ExprFactory;

/// Makes auto-incremented values explicit after an initializer that contains an identifier: `A = X, B` becomes
/// `A = X, B = X + 1`. Returns the spans of the members with such initializers.
pub(crate) fn prepare(declaration: &mut TsEnumDecl) -> Vec<Span> {
    let (mut referring, mut base) = (Vec::new(), None::<(Box<Expr>, f64)>);
    for member in &mut declaration.members {
        if let Some(value) = &member.init {
            base = (count_names(value) > Some(0)).then(|| (value.clone(), 0.0));
            referring.extend(base.is_some().then_some(member.span));
        } else if let Some((value, distance)) = &mut base {
            *distance += 1.0;
            member.init = Some(value.clone().make_bin(op!(bin, "+"), *distance).into());
        }
    }
    referring
}

/// Counts the identifiers in `value`. Returns `None` if `value` can't be a TypeScript constant expression.
pub(crate) fn count_names(value: &Expr) -> Option<usize> {
    match value {
        Expr::Lit(_) => Some(0),
        Expr::Ident(_) => Some(1),
        Expr::Member(MemberExpr { obj: inner, .. })
        | Expr::Paren(ParenExpr { expr: inner, .. })
        | Expr::Unary(UnaryExpr { arg: inner, .. }) => count_names(inner),
        Expr::Bin(BinExpr { left, right, .. }) => Some(count_names(left)? + count_names(right)?),
        _ => None,
    }
}

/// Turns `E[E["A"] = value] = "A"` into `typeof (E["A"] = value) === "string" || (E[E["A"]] = "A")`.
pub(crate) fn map_back_only_numbers(definition: &mut Expr) -> Option<()> {
    let target = definition.as_mut_assign()?.left.as_mut_simple()?.as_mut_member()?;
    let key = &mut target.prop.as_mut_computed()?.expr;
    let member = key.as_assign()?.left.as_simple()?.as_member()?.clone();
    let kind = UnaryExpr { span: DUMMY_SP, op: op!("typeof"), arg: std::mem::replace(key, member.into()) };
    *definition = kind.make_eq("string").make_bin(op!("||"), definition.take());
    Some(())
}
