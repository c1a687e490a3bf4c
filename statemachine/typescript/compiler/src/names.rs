//! Renames variables so that the author's identifiers don't collide with identifiers that swc has generated.

use swc_ecma_ast::*;
use swc_ecma_transforms_base::hygiene::{Config, hygiene_with_config};
use swc_ecma_utils::replace_ident;
use swc_ecma_visit::{VisitMut, VisitMutWith};

use crate::compile::File;

pub(crate) fn separate(file: &File<'_>, program: &mut Program) {
    let config = Config { keep_class_names: true, top_level_mark: file.top_level, ignore_eval: true };
    program.mutate(hygiene_with_config(config));
    program.visit_mut_with(&mut BlockFunctions { file, in_scope: Vec::new() });
}

/// Renames the parameter of the function that swc generates for a namespace. Otherwise a class with the namespace's
/// name would shadow the parameter, through which the class's methods access the namespace's other exports.
pub(crate) fn rename_namespace_object(call: &mut CallExpr) -> Option<()> {
    let function = &mut call.callee.as_mut_expr()?.unwrap_parens_mut().as_mut_fn_expr()?.function;
    let old = function.params.first().filter(|_| function.span.is_dummy())?.pat.as_ident()?.to_id();
    let new = Ident::new_private(format!("{}$$namespace", old.0).into(), function.span);
    replace_ident(function, old, &new);
    Some(())
}

/// Restores the original names of block-scoped functions. swc renames these functions as if they were hoisted out of
/// their blocks, which strict mode doesn't do, and renaming changes their `name` property.
struct BlockFunctions<'a> {
    file: &'a File<'a>,
    in_scope: Vec<Ident>,
}

impl VisitMut for BlockFunctions<'_> {
    fn visit_mut_block_stmt(&mut self, block: &mut BlockStmt) {
        let cases = block.stmts.iter().filter_map(Stmt::as_switch).flat_map(|switch| &switch.cases);
        let statements = block.stmts.iter().chain(cases.flat_map(|case| &case.cons));
        let outer = self.in_scope.len();
        self.in_scope.extend(statements.filter_map(|one| Some(one.as_decl()?.as_fn_decl()?.ident.clone())));
        block.visit_mut_children_with(self);
        self.in_scope.truncate(outer);
    }

    fn visit_mut_ident(&mut self, name: &mut Ident) {
        // The span of a variable's declaration includes its type.
        let written = |name: &Ident| {
            let text = self.file.source.text.get(self.file.range(name.span))?;
            text.split(|next| !Ident::is_valid_continue(next)).next().filter(|word| !word.is_empty())
        };
        if self.in_scope.iter().any(|function| function.sym == name.sym && written(function) == written(name))
            && let Some(original) = written(name)
                .filter(|original| name.sym.strip_prefix(original).is_some_and(|rest| rest.parse::<u32>().is_ok()))
        {
            name.sym = original.into();
        }
    }

    fn visit_mut_ts_type(&mut self, _: &mut TsType) {}
}
