//! Finds what the bundler must know about a script: its imports, its exports and its SQL statements.

use std::collections::BTreeSet;

use super::{
    resolve::Syntax,
    row_use::RowUse,
    tokens::{Kind, Token},
};

/// The methods that execute a statement. Without one, `` sql`…` `` may be only a fragment.
const EXECUTING: [&str; 4] = ["run", "all", "one", "first"];

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Import<'a> {
    pub(super) specifier: &'a str,
    pub(super) line: usize,
    pub(super) syntax: Syntax,
    /// Whether it is a call of `require` or `import`, which may never be executed.
    pub(super) is_call: bool,
    /// The names that the script may use of the imported module.
    pub(super) names: BTreeSet<&'a str>,
}

/// Whether the script is an ES module by its statements.
pub(super) fn has_module_syntax(tokens: &[Token<'_>]) -> bool {
    (0..tokens.len()).any(|at| begins_declaration(tokens, at))
}

/// Whether the token at this index begins an `import` or `export` statement.
fn begins_declaration(tokens: &[Token<'_>], at: usize) -> bool {
    let is_expression = tokens.get(at + 1).is_none_or(|next| next.is("(") || next.is("."));
    tokens[at].depth == 0 && (is_name(tokens, at, "import") || is_name(tokens, at, "export")) && !is_expression
}

/// Whether the token at this index is `name`, and no property of that name.
fn is_name(tokens: &[Token<'_>], at: usize, name: &str) -> bool {
    let follows_dot = |back: usize| at.checked_sub(back).is_some_and(|before| tokens[before].is("."));
    tokens[at].is(name) && (!follows_dot(1) || follows_dot(2)) // Three dots spread a value.
}

/// Returns the imports whose specifiers are literals.
pub(super) fn imports<'a>(tokens: &[Token<'a>]) -> Vec<Import<'a>> {
    let import_at = |at: usize| match &tokens[at..] {
        [word, open, quoted, close, ..] if open.is("(") && quoted.kind == Kind::Quoted && close.is(")") => {
            let mut calls = [("require", Syntax::Require), ("import", Syntax::Import)].into_iter();
            let (_, syntax) = calls.find(|(name, _)| is_name(tokens, at, name))?;
            Some(Import { specifier: quoted.text, line: word.line, syntax, is_call: true, names: BTreeSet::new() })
        }
        _ if begins_declaration(tokens, at) => declared_import(tokens, at),
        _ => None,
    };
    (0..tokens.len()).filter_map(import_at).collect()
}

/// Reads `import "a"`, `import … from "a"` or `export … from "a"`.
fn declared_import<'a>(tokens: &[Token<'a>], at: usize) -> Option<Import<'a>> {
    let rest = &tokens[at + 1..];
    if tokens[at].is("export") && !rest[0].is("{") && !rest[0].is("*") {
        return None;
    }
    let is_end =
        |token: &Token<'_>| token.kind == Kind::Quoted || ["import", "export", ";"].iter().any(|end| token.is(end));
    let end = rest.iter().position(|token| token.depth == 0 && is_end(token))?;
    let (clause, quoted) = (&rest[..end], &rest[end]);
    if quoted.kind != Kind::Quoted || clause.last().is_some_and(|last| !last.is("from")) {
        return None;
    }
    let listed = clause.windows(2).filter(|pair| pair[1].depth == 1 && (pair[0].is("{") || pair[0].is(",")));
    let mut names: BTreeSet<&str> = listed.map(|pair| pair[1].text).collect();
    if clause.first().is_some_and(|first| first.kind == Kind::Word) {
        names.insert("default");
    }
    if let [.., star, _, namespace, _] = clause
        && star.is("*")
    {
        names.extend(properties(tokens, namespace.text));
    }
    Some(Import { specifier: quoted.text, line: quoted.line, syntax: Syntax::Import, is_call: false, names })
}

/// Returns each `NAME` of `object.NAME`, and of `object, "NAME"` as in calls of `Object.defineProperty`.
pub(super) fn properties<'a>(tokens: &[Token<'a>], object: &str) -> Vec<&'a str> {
    let is_property = |three: &&[Token<'a>]| match three[2].kind {
        Kind::Word => three[1].is("."),
        Kind::Quoted => three[1].is(",") || three[1].is("["),
        _ => false,
    };
    tokens.windows(3).filter(|three| three[0].is(object)).filter(is_property).map(|three| three[2].text).collect()
}

/// Returns the line and the text of each SQL statement that is complete in the source. Its parameters are `?`.
pub(super) fn statements(tokens: &[Token<'_>]) -> Vec<(usize, String, RowUse)> {
    let statement_at = |at: usize| {
        let [tag, template, rest @ ..] = &tokens[at..] else { return None };
        let (true, Kind::Template(parts)) = (tag.is("sql"), &template.kind) else { return None };
        let (inner, after) = rest.split_at(rest.iter().position(|token| token.depth <= template.depth)?);
        let is_executed = matches!(after, [dot, method, ..] if dot.is(".") && EXECUTING.contains(&method.text));
        if !is_executed || inner.iter().any(|token| token.is("sql")) {
            return None;
        }
        Some((template.line, unescape(&parts.join("?"))?, RowUse::of(&after[1..], tokens)))
    };
    (0..tokens.len()).filter_map(statement_at).collect()
}

/// Returns the value of a template's raw text. None if it has an escape that is rare in SQL.
fn unescape(raw: &str) -> Option<String> {
    let (mut text, mut characters) = (String::new(), raw.chars());
    while let Some(character) = characters.next() {
        text.push(match (character == '\\').then(|| characters.next()).flatten() {
            None => character,
            Some('n') => '\n',
            Some('t') => '\t',
            Some(escaped) if escaped.is_ascii_punctuation() => escaped,
            Some(_) => return None,
        });
    }
    Some(text)
}

/// Returns the line of a TypeScript `namespace` that has values. Sucrase would remove them along with the types.
pub(super) fn namespace_with_values(tokens: &[Token<'_>]) -> Option<usize> {
    let has_values = |at: &usize| {
        let [word, name, open, rest @ ..] = &tokens[*at..] else { return false };
        let is_declared = at.checked_sub(1).is_some_and(|before| tokens[before].is("declare"));
        let is_namespace = word.is("namespace") && word.depth == 0 && name.kind == Kind::Word && open.is("{");
        let mut members = rest.iter().take_while(|token| token.depth > 0).filter(|token| token.depth == 1);
        let is_value =
            |token: &Token<'_>| ["const", "let", "var", "function", "class", "enum"].iter().any(|one| token.is(one));
        is_namespace && !is_declared && members.any(is_value)
    };
    (0..tokens.len()).find(has_values).map(|at| tokens[at].line)
}

#[cfg(test)]
mod tests {
    use super::{super::tokens::tokens, *};

    #[test]
    fn imports_are_found_with_their_lines_and_names() {
        let script = r#"import "a"
            import b, { c as d, e } from 'b'; import * as f from "f"
            export { g }
            export * from "h"
            export const from = "no", i = [...require("i"), f.j, k.require("no"), require(l), import("m")]
            // import "no"
            export default "no"; import.meta"#;
        let found: Vec<String> = imports(&tokens(script))
            .iter()
            .map(|import| format!("{} {} {} {:?}", import.line, import.specifier, import.is_call, import.names))
            .collect();
        let expected = [
            "1 a false {}",
            r#"2 b false {"c", "default", "e"}"#,
            r#"2 f false {"j"}"#,
            "4 h false {}",
            "5 i true {}",
            "5 m true {}",
        ];
        assert_eq!(found, expected);
        assert!(has_module_syntax(&tokens(script)));
        assert!(!has_module_syntax(&tokens("exports.import = { export: import('a') }")));
    }

    #[test]
    fn only_complete_statements_are_found() {
        let script = r"sql`select \`a\` from t where b = ${f({ c })} and d = ${`e`}`.all(T);
            const fragment = sql`where a = 1`; sql`select ${sql.list(ids)}`.all();
            f(sql`delete from t`
              .run())";
        let expected = [(1, "select `a` from t where b = ? and d = ?".to_owned()), (3, "delete from t".to_owned())];
        assert_eq!(statements(&tokens(script)), expected.map(|(line, sql)| (line, sql, RowUse::Unknown)));
    }

    #[test]
    fn namespaces_may_have_only_types() {
        let types = "namespace A { export type B = { const: 1 } }\ndeclare namespace C { const d: 1 }\n";
        assert_eq!(namespace_with_values(&tokens(types)), None);
        assert_eq!(
            namespace_with_values(&tokens(&format!("{types}export namespace E {{ export const f = 1 }}"))),
            Some(3)
        );
    }
}
