//! Finds each `cx.waitFor` without `always` that is written directly into a `Promise.race`, `any`, `all` or `allSettled`.
//!
//! Such a wait isn't all that its run waits for, so its step would fail. Waits in helpers, variables and callbacks with
//! a block may be alone, so only the runtime checks them (`runtime/workflows/signals.js`).

use swc_ecma_ast::*;
use swc_ecma_visit::{Visit, VisitWith};

use crate::{compile::File, imports::property_of};

/// Returns the lines of these waits, ascending.
pub(crate) fn find(file: &File<'_>, program: &Program) -> Vec<usize> {
    let mut finder = Finder { file, contexts: Vec::new(), waits: Vec::new() };
    program.visit_with(&mut finder);
    let waits = finder.waits.iter().filter(|(receiver, _)| finder.contexts.contains(receiver));
    let mut lines: Vec<_> = waits.map(|(_, line)| *line).collect();
    lines.sort_unstable();
    lines.dedup();
    lines
}

struct Finder<'a> {
    file: &'a File<'a>,
    /// The names that the file gives to a run's `cx`: the first parameter of a workflow's function, and each variable of
    /// the type `WorkflowContext`. Other objects may have a method `waitFor` too.
    contexts: Vec<String>,
    /// The receiver's name and the line of each `waitFor` in a combinator.
    waits: Vec<(String, usize)>,
}

impl Finder<'_> {
    /// Reads a list of promises: `[a, b]`, `[a, ...list]` or `items.map((item) => a)`.
    fn read_list(&mut self, list: &Expr) {
        let list = list.unwrap_parens();
        if let Expr::Array(ArrayLit { elems, .. }) = list {
            for element in elems.iter().flatten() {
                if element.spread.is_some() {
                    self.read_list(&element.expr);
                } else if elems.len() > 1 {
                    self.read_promise(&element.expr);
                }
            }
        } else if let Some((_, "map", [callback])) = list.as_call().and_then(method_call)
            && let Expr::Arrow(function) = &*callback.expr
            && let ArrowFunctionBody::Expr(promise) = &*function.body
        {
            self.read_promise(promise);
        }
    }

    /// Reads `cx.waitFor(…)`, which `.then`, `.catch` and `.finally` may follow.
    fn read_promise(&mut self, promise: &Expr) {
        match promise.unwrap_parens().as_call().and_then(method_call) {
            Some((receiver, "then" | "catch" | "finally", _)) => self.read_promise(receiver),
            Some((Expr::Ident(receiver), "waitFor", arguments)) if lacks_always(arguments) => {
                self.waits.push((receiver.sym.to_string(), self.file.line(receiver.span.lo)));
            }
            _ => {}
        }
    }
}

/// Returns the receiver, the method and the arguments of `receiver.method(arguments)`.
fn method_call(call: &CallExpr) -> Option<(&Expr, &str, &[ExprOrSpread])> {
    let member = call.callee.as_expr()?.as_member()?;
    Some((member.obj.unwrap_parens(), property_of(member)?, &call.args))
}

/// Whether the `arguments` of a `waitFor` certainly have no other option than `timeoutMs`.
fn lacks_always(arguments: &[ExprOrSpread]) -> bool {
    let is_timeout = |option: &PropOrSpread| match option.as_prop().map(|option| &**option) {
        Some(Prop::Shorthand(name)) => name.sym == "timeoutMs",
        Some(Prop::KeyValue(option)) => option.key.as_ident().is_some_and(|name| name.sym == "timeoutMs"),
        _ => false,
    };
    match arguments {
        [signal] => signal.spread.is_none(),
        [_, options] => options.expr.as_object().is_some_and(|options| options.props.iter().all(is_timeout)),
        _ => false,
    }
}

fn first_parameter(function: &Expr) -> Option<&BindingIdent> {
    match function {
        Expr::Arrow(arrow) => arrow.params.first()?.as_ident(),
        Expr::Fn(FnExpr { function, .. }) => function.params.first()?.pat.as_ident(),
        _ => None,
    }
}

impl Visit for Finder<'_> {
    fn visit_binding_ident(&mut self, variable: &BindingIdent) {
        let type_name =
            variable.type_ann.as_ref().and_then(|kind| kind.type_ann.as_ts_type_ref()?.type_name.as_ident());
        if type_name.is_some_and(|name| name.sym == "WorkflowContext") {
            self.contexts.push(variable.id.sym.to_string());
        }
    }

    fn visit_call_expr(&mut self, call: &CallExpr) {
        if call.callee.as_expr().is_some_and(|function| function.is_ident_ref_to("workflow")) {
            let context = call.args.last().and_then(|function| first_parameter(&function.expr));
            self.contexts.extend(context.map(|context| context.id.sym.to_string()));
        }
        if let Some((receiver, "race" | "any" | "all" | "allSettled", [list])) = method_call(call)
            && receiver.is_ident_ref_to("Promise")
        {
            self.read_list(&list.expr);
        }
        call.visit_children_with(self);
    }

    fn visit_ts_type(&mut self, _: &TsType) {}
}
