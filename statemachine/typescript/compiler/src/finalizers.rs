//! Finds clean-up code around an `await`, such as a `finally` block, which doesn't run if a workflow is stopped there.
//!
//! For example, `try { await send() } finally { unlock() }` never unlocks if its run is cancelled before `send`. The
//! author can mark the code as intended with the comment `// harmless` next to the `finally`.

use statemachine_wire::compiler::Finalizer;
use swc_common::{Span, Spanned};
use swc_ecma_ast::*;
use swc_ecma_visit::{Visit, VisitWith};

use crate::{compile::File, imports::property_of};

/// Returns all `.finally()` calls, and the `finally` blocks and `using` declarations that span an `await`. Skips code
/// that is marked `// harmless`.
pub(crate) fn find(file: &File<'_>, program: &Program) -> Vec<Finalizer> {
    let mut finder = Finder { file, found: Vec::new(), waits: 0, is_async: false };
    program.visit_with(&mut finder);
    finder.found.sort_by_key(|finalizer| finalizer.line);
    finder.found
}

struct Finder<'a> {
    file: &'a File<'a>,
    found: Vec<Finalizer>,
    /// Number of suspension points (`await`, `for await`, async `yield`) visited so far in the current function.
    waits: usize,
    is_async: bool,
}

impl Finder<'_> {
    fn text(&self, span: Span) -> &str {
        self.file.source.text.get(self.file.range(span)).unwrap_or_default()
    }

    fn add(&mut self, keyword: &str, at: Span, action: String) {
        let line = self.file.line(at.lo);
        let text = |line: usize| line.checked_sub(1).and_then(|at| self.file.source.text.lines().nth(at));
        let beside = [line.saturating_sub(1), line + 1].into_iter().filter_map(text);
        let mut lines = beside.filter(|text| text.trim_start().starts_with('/')).chain(text(line));
        if line > 0 && !lines.any(has_mark) {
            self.found.push(Finalizer { line, keyword: keyword.to_owned(), action });
        }
    }

    fn add_using(&mut self, using: &UsingDecl) {
        let method = if using.is_await { "asyncDispose" } else { "dispose" };
        for resource in &using.decls {
            let name = resource.name.as_ident().map_or("resource", |name| &name.sym);
            self.add("using", using.span, format!("() => {name}[Symbol.{method}]()"));
        }
    }

    fn read_call(&mut self, method: Option<&MemberExpr>, arguments: &[ExprOrSpread]) {
        if let (Some(method), [action]) = (method.filter(|method| property_of(method) == Some("finally")), arguments) {
            self.add("finally", method.prop.span(), self.text(action.span()).to_owned());
        }
    }

    /// Visits a nested function, whose suspension points don't count for the enclosing function.
    fn visit_apart(&mut self, is_async: bool, function: &impl VisitWith<Self>) {
        let outer = (self.waits, std::mem::replace(&mut self.is_async, is_async));
        function.visit_children_with(self);
        (self.waits, self.is_async) = outer;
    }
}

fn has_mark(line: &str) -> bool {
    let mut comments = line.split("//").skip(1).chain(line.split("/*").skip(1));
    comments.any(|comment| comment.trim_start_matches([' ', '\t', '*']).to_ascii_lowercase().starts_with("harmless"))
}

impl Visit for Finder<'_> {
    fn visit_function(&mut self, function: &Function) {
        self.visit_apart(function.is_async, function);
    }

    fn visit_arrow_expr(&mut self, function: &ArrowExpr) {
        self.visit_apart(function.is_async, function);
    }

    fn visit_await_expr(&mut self, wait: &AwaitExpr) {
        self.waits += 1;
        wait.visit_children_with(self);
    }

    fn visit_yield_expr(&mut self, wait: &YieldExpr) {
        self.waits += usize::from(self.is_async);
        wait.visit_children_with(self);
    }

    fn visit_for_of_stmt(&mut self, each: &ForOfStmt) {
        let before = self.waits;
        self.waits += usize::from(each.is_await);
        each.visit_children_with(self);
        if let Some(using) = each.left.as_using_decl().filter(|using| using.is_await || self.waits > before) {
            self.add_using(using);
        }
    }

    fn visit_try_stmt(&mut self, attempt: &TryStmt) {
        let before = self.waits;
        attempt.visit_children_with(self);
        if let Some(block) = attempt.finalizer.as_ref().filter(|_| self.waits > before) {
            self.add("finally", block.span, format!("async () => {}", self.text(block.span)));
        }
    }

    fn visit_stmts(&mut self, statements: &[Stmt]) {
        let before = self.waits;
        for statement in statements.iter().rev() {
            let using = statement.as_decl().and_then(Decl::as_using);
            if let Some(using) = using.filter(|using| using.is_await || self.waits > before) {
                self.add_using(using);
            }
            statement.visit_with(self);
        }
    }

    fn visit_call_expr(&mut self, call: &CallExpr) {
        self.read_call(call.callee.as_expr().and_then(|callee| callee.as_member()), &call.args);
        call.visit_children_with(self);
    }

    fn visit_opt_call(&mut self, call: &OptCall) {
        let chained = call.callee.as_opt_chain().and_then(|chain| chain.base.as_member());
        self.read_call(chained.or(call.callee.as_member()), &call.args);
        call.visit_children_with(self);
    }

    fn visit_ts_type(&mut self, _: &TsType) {}
}
