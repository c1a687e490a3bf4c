//! Finds the fields into which a statement's rows are read, so that the build can compare them with its columns.
//!
//! This knows a type that is written in the call, or in a constant of the same file. Other types are checked when the
//! statement runs.

use serde::Serialize;

use super::tokens::Token;

/// The same as `RowUse` of the crate `service`.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum RowUse {
    Unknown,
    AllColumns,
    Fields(Vec<(String, bool)>),
}

impl RowUse {
    /// `call` begins with the name of the method that executes the statement.
    pub(super) fn of(call: &[Token<'_>], file: &[Token<'_>]) -> Self {
        let fields = match call {
            [method, open, ..] if method.is("run") || !open.is("(") => None,
            [_, _, close, ..] if close.is(")") => return Self::AllColumns,
            [_, _, name, close, ..] if close.is(")") => constant(name.text, file).and_then(fields),
            _ => call.get(2..).and_then(fields),
        };
        fields.map_or(Self::Unknown, Self::Fields)
    }
}

/// Returns the tokens from a constant's value on. A name in lower case could be that of a parameter too.
fn constant<'f, 'a>(name: &str, file: &'f [Token<'a>]) -> Option<&'f [Token<'a>]> {
    let mut assignments = (1..file.len() - 1).filter(|at| file[*at].is(name) && file[at + 1].is("="));
    let only = assignments.next().filter(|_| assignments.next().is_none() && name.starts_with(char::is_uppercase))?;
    (file[only - 1].is("const") && file[only].depth == 0).then(|| &file[only + 2..])
}

/// Reads `{…}`, `t.object({…})` or `t.object("Name", {…})`.
fn fields(tokens: &[Token<'_>]) -> Option<Vec<(String, bool)>> {
    let open = tokens.iter().take(7).position(|token| token.is("{"))?;
    let before = Vec::from_iter(tokens[..open].iter().map(|token| token.text));
    let (depth, rest) = (tokens[open].depth, &tokens[open + 1..]);
    let (inner, after) = rest.split_at(rest.iter().position(|token| token.depth <= depth)?);
    match before[..] {
        [] => {}
        ["t", ".", "object", "("] | ["t", ".", "object", "(", _, ","]
            if after.get(1)?.is(")") && !after.get(2)?.is(".") => {}
        _ => return None,
    }
    let field = |tokens: &[Token<'_>]| match tokens {
        [name, colon, kind @ ..] if colon.is(":") && !name.text.contains('\\') => {
            let is_required = kind.first()?.is("t") && !kind.iter().any(|token| token.is("optional"));
            Some((name.text.to_owned(), is_required))
        }
        _ => None,
    };
    inner
        .split(|token| token.is(",") && token.depth == depth + 1)
        .filter(|field| !field.is_empty())
        .map(field)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{super::tokens::tokens, *};

    #[test]
    fn fields_are_found_only_where_they_are_certain() {
        let file = tokens(
            r#"const A = t.object("A", { a: t.list(t.int), b: t.int.optional(), c: C, }); const B = t.object({ a: t.int }).nullable();"#,
        );
        let of = |call| serde_json::to_string(&RowUse::of(&tokens(call), &file)).unwrap();
        assert_eq!(of("all(A)"), r#"{"fields":[["a",true],["b",false],["c",false]]}"#);
        assert_eq!(of("one({ id: t.int })"), r#"{"fields":[["id",true]]}"#);
        assert_eq!(of("first()"), r#""all_columns""#);
        for unknown in ["run()", "all(B)", "all(C)", "all({ a: t.int, ...b })", "one(t.list({ a: t.int }))"] {
            assert_eq!(of(unknown), r#""unknown""#, "{unknown}");
        }
    }
}
