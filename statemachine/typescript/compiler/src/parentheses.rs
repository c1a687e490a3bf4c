//! Adds the parentheses that swc's transforms need, and preserves all parentheses in the source.
//!
//! swc's `fixer` strips all parentheses and adds back the necessary pairs, but misses some: it prints
//! `ms / -(60 * 1000)` as `ms / -60 * 1000`. So the source's parentheses are disguised as calls while `fixer` runs.

use swc_common::util::take::Take as _;
use swc_ecma_ast::*;
use swc_ecma_transforms_base::fixer::fixer;
use swc_ecma_visit::{VisitMut, VisitMutWith as _};

/// The callee of the calls that stand for parentheses. No variable can have this name.
const MARK: &str = "()";

pub(crate) fn complete(program: &mut Program) {
    program.visit_mut_with(&mut Hide);
    program.mutate(fixer(None));
    program.visit_mut_with(&mut Restore);
}

struct Hide;

impl VisitMut for Hide {
    fn visit_mut_expr(&mut self, expression: &mut Expr) {
        expression.visit_mut_children_with(self);
        if let Expr::Paren(ParenExpr { span, expr }) = expression {
            let callee = Callee::Expr(Ident::new_no_ctxt(MARK.into(), *span).into());
            *expression =
                CallExpr { span: *span, callee, args: vec![expr.take().into()], ..CallExpr::default() }.into();
        }
    }
}

struct Restore;

impl VisitMut for Restore {
    fn visit_mut_expr(&mut self, expression: &mut Expr) {
        expression.visit_mut_children_with(self);
        if let Expr::Call(CallExpr { span, callee: Callee::Expr(callee), args, .. }) = expression
            && callee.is_ident_ref_to(MARK)
        {
            *expression = ParenExpr { span: *span, expr: args[0].expr.take() }.into();
        }
    }
}
