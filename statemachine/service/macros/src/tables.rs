//! The migrations of a service: `#[service(tables = "migrations")]`.

use std::{
    collections::BTreeMap,
    env, fs,
    path::{Path, PathBuf},
};

use proc_macro2::{TokenStream as Tokens, TokenTree};
use quote::quote;
use syn::{Error, LitStr, Result};

use crate::encoding::read_text;

/// Generates the constant `TABLES`. The compiler builds the module again when one of the files changes. It can't watch
/// the folder for new ones: that takes a build script.
pub(crate) fn definition(folder: &LitStr) -> Result<Tokens> {
    let path = Path::new(&env::var("CARGO_MANIFEST_DIR").unwrap_or_default()).join(folder.value());
    let migrations = list(&path).map_err(|why| Error::new(folder.span(), why))?;
    let migrations = migrations.iter().map(|(number, (name, path))| {
        let sql = read_text(path).map_err(|why| Error::new(folder.span(), format!("can't read {name}: {why}")))?;
        let path = path.display().to_string();
        Ok(quote!({
            const _: &[u8] = ::core::include_bytes!(#path);
            (#number, #name, #sql)
        }))
    });
    let migrations = migrations.collect::<Result<Vec<_>>>()?;
    Ok(quote! {
        const TABLES: ::core::option::Option<fn() -> ::service::sql::Definition> =
            ::core::option::Option::Some(|| ::service::sql::Definition::embedded(&[#(#migrations),*]));
    })
}

/// Generates the export that names the statement in which a call has run out of fuel.
pub(crate) fn where_export() -> Tokens {
    quote! {
        #[cfg(target_arch = "wasm32")]
        const _: () = {
            #[unsafe(no_mangle)]
            extern "C" fn rsm_where() -> i32 {
                ::service::sql::TrapSite::current(::core::option::Option::None).into_address()
            }
        };
    }
}

/// Returns the names and paths of a folder's migrations, by their numbers.
fn list(folder: &Path) -> std::result::Result<BTreeMap<u64, (String, PathBuf)>, String> {
    let unreadable = |error| format!("can't read the folder of migrations {}: {error}", folder.display());
    let mut migrations = BTreeMap::new();
    for entry in fs::read_dir(folder).map_err(unreadable)? {
        let entry = entry.map_err(unreadable)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some(number) = number(&name)? else { continue };
        if let Some((other, _)) = migrations.insert(number, (name.clone(), entry.path())) {
            return Err(format!("the migrations {other} and {name} have the same number"));
        }
    }
    Ok(migrations)
}

/// Returns the number of a migration. None for other files, such as a README or those of editors.
fn number(name: &str) -> std::result::Result<Option<u64>, String> {
    let lower = name.to_ascii_lowercase();
    let Some(stem) = lower.strip_suffix(".sql").filter(|_| !name.starts_with('.')) else { return Ok(None) };
    if stem.ends_with(".down") {
        return Err(format!("{name} would run like any other migration: remove it, as going back needs no file"));
    }
    let digits = stem.split_once('_').map_or(stem, |(digits, _)| digits);
    match digits.parse::<i64>() {
        Ok(number) if digits.bytes().all(|byte| byte.is_ascii_digit()) => Ok(Some(number as u64)),
        _ => Err(format!("the name of the migration {name} must begin with its number, as in 001_orders.sql")),
    }
}

/// Whether code may use `self`. Macros that are defined elsewhere can't, unless they get it as an argument.
pub(crate) fn mentions_self(code: Tokens) -> bool {
    code.into_iter().any(|token| match token {
        TokenTree::Ident(name) => name == "self",
        TokenTree::Group(group) => mentions_self(group.stream()),
        // A format string can capture it.
        TokenTree::Literal(literal) => literal.to_string().contains("{self"),
        TokenTree::Punct(_) => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_numbered_sql_files_are_migrations() {
        for (name, expected) in [("001_a.sql", Some(1)), ("20260101_b_c.SQL", Some(20_260_101)), ("7.sql", Some(7))] {
            assert_eq!(number(name), Ok(expected));
        }
        for other in ["README.md", ".#001_a.sql", "001_a.sql~"] {
            assert_eq!(number(other), Ok(None));
        }
        for wrong in ["orders.sql", "v1_a.sql", "+1_a.sql", "1-a.sql", "001_a.down.sql"] {
            assert!(number(wrong).unwrap_err().contains(wrong));
        }
    }

    #[test]
    fn two_migrations_with_one_number_are_refused() {
        let error = list(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/migrations/twice")).unwrap_err();
        assert!(error.contains("01_a.sql") && error.contains("1_b.sql"), "{error}");
    }

    #[test]
    fn migration_in_utf16_is_decoded() {
        let code = definition(&syn::parse_quote!("../tests/migrations/utf16")).unwrap().to_string();
        assert!(code.contains(r#""create table städte (name text);\r\n""#), "{code}");
    }

    #[test]
    fn self_is_found_in_groups_and_format_strings() {
        assert!(mentions_self(quote!({ f([self.a]) })));
        assert!(mentions_self(quote!(format!("{self:?}"))));
        assert!(!mentions_self(quote!(Self::f("select itself"))));
    }
}
