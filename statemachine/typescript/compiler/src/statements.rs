//! Finds the SQL statements whose full text is known at build time, and the fields that their rows are read into. The
//! build prepares each statement, and checks the fields against its columns.
//!
//! A row type is recognised only if it is written in the call, or in a top-level constant of the same file. Other
//! statements and types are checked at run time.

use statemachine_wire::compiler::{RowUse, Statement};
use swc_common::Spanned;
use swc_ecma_ast::*;

use crate::{compile::File, imports::property_of};

/// The name of each field, and whether it is certain to be required.
type Fields = Vec<(String, bool)>;

pub(crate) struct Statements<'a> {
    file: &'a File<'a>,
    constants: Vec<(Id, Fields)>,
}

impl<'a> Statements<'a> {
    pub(crate) fn new(file: &'a File<'a>, program: &Program) -> Self {
        let variables = program.as_module().into_iter().flat_map(|module| &module.body).filter_map(|item| match item {
            ModuleItem::Stmt(statement) => statement.as_decl()?.as_var(),
            ModuleItem::ModuleDecl(declaration) => declaration.as_export_decl()?.decl.as_var(),
        });
        let constants = variables.filter(|group| group.kind == VarDeclKind::Const).flat_map(|group| &group.decls);
        let constants = constants.filter_map(|one| Some((one.name.as_ident()?.to_id(), fields(one.init.as_ref()?)?)));
        Self { file, constants: constants.collect() }
    }

    /// Extracts the statement from a call such as `` sql`…`.all(Type) ``. Templates that aren't executed immediately
    /// are skipped, because they may be SQL fragments.
    pub(crate) fn read(&self, call: &CallExpr) -> Option<Statement> {
        let callee = call.callee.as_expr()?.as_member()?;
        let TaggedTpl { tag, tpl, .. } = callee.obj.unwrap_parens().as_tagged_tpl()?;
        let is_sql = tag.is_ident_ref_to("sql") || tag.as_member().and_then(property_of) == Some("sql");
        if !is_sql || tpl.exprs.iter().any(|value| self.mentions_sql(value)) {
            return None;
        }
        let rows = match (property_of(callee)?, call.args.first()) {
            ("run", _) => RowUse::Unknown,
            ("all" | "one" | "first", None) => RowUse::AllColumns,
            ("all" | "one" | "first" | "json", Some(kind)) => {
                let name = kind.expr.as_ident().map(Ident::to_id);
                let constant = self.constants.iter().find(|(known, _)| Some(known) == name.as_ref());
                let known = constant.map(|(_, fields)| fields.clone()).or_else(|| fields(&kind.expr));
                known.map_or(RowUse::Unknown, RowUse::Fields)
            }
            _ => return None,
        };
        let parts = tpl.quasis.iter().map(|part| part.cooked.as_ref()?.as_str()).collect::<Option<Vec<_>>>()?;
        Some(Statement { sql: parts.join("?"), line: self.file.line(tpl.span.lo), rows })
    }

    /// Whether an interpolated value may be a nested SQL fragment, judging by its source text.
    fn mentions_sql(&self, value: &Expr) -> bool {
        self.file.source.text.get(self.file.range(value.span())).is_none_or(|text| text.contains("sql"))
    }
}

/// Extracts the fields from a row type of the form `{…}`, `t.object({…})` or `t.object("Name", {…})`.
fn fields(kind: &Expr) -> Option<Fields> {
    let object = match kind {
        Expr::Call(call) => {
            let callee = call.callee.as_expr()?.as_member()?;
            let is_object = callee.obj.is_ident_ref_to("t") && property_of(callee) == Some("object");
            call.args.last().filter(|_| is_object)?.expr.as_object()?
        }
        other => other.as_object()?,
    };
    let field = |property: &PropOrSpread| {
        let KeyValueProp { key, value } = property.as_prop()?.as_key_value()?;
        let name = key.as_ident().map(|name| name.sym.as_str()).or_else(|| key.as_str()?.value.as_str())?;
        Some((name.to_owned(), is_required(value)))
    };
    object.props.iter().map(field).collect()
}

/// Whether a type expression starts with `t` and has no `.optional` or `.union`, so that it is certainly required.
fn is_required(kind: &Expr) -> bool {
    match kind {
        Expr::Call(call) => call.callee.as_expr().is_some_and(|callee| is_required(callee)),
        Expr::Member(member) => {
            !matches!(property_of(member), None | Some("optional" | "union")) && is_required(&member.obj)
        }
        other => other.is_ident_ref_to("t"),
    }
}
