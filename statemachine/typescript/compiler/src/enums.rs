//! Enums whose members take their values from other files.
//!
//! `tsc` knows these values, while swc sees one file. So the compiled enum decides when it runs what `tsc` decides
//! before: the value of the next member, and whether a value is a number, which maps back to its name.

use swc_common::{DUMMY_SP, Span, util::take::Take};
use swc_ecma_ast::*;
use swc_ecma_utils::ExprFactory;

/// Writes out the values of the members that count on from a name. Returns the members whose values have names.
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

/// Returns the number of names in an expression. None if it can't be a constant of TypeScript.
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
