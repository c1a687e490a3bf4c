//! The migrations of a service: `#[service(tables = "migrations")]`.

use std::{env, path::Path};

use proc_macro2::{TokenStream as Tokens, TokenTree};
use quote::quote;
use statemachine_wire::{
    migration_files::{MigrationFile, list},
    text::read_text,
};
use syn::{Error, LitStr, Result};

/// Generates the constant `TABLES`, and returns whether a migration may contain `-- replicator: in steps`. Editing a
/// migration triggers a rebuild through `include_bytes!`, but detecting new files takes a build script. `user_ids` is a variant
/// of `UserIds` if the service has accounts.
pub(crate) fn definition(folder: &LitStr, user_ids: Option<&Tokens>) -> Result<(Tokens, bool)> {
    let path = Path::new(&env::var("CARGO_MANIFEST_DIR").unwrap_or_default()).join(folder.value());
    let migrations = list(&path).map_err(|why| Error::new(folder.span(), why))?;
    let mut has_steps = false;
    let migrations = migrations.iter().map(|MigrationFile { number, name, path }| {
        let sql = read_text(path).map_err(|why| Error::new(folder.span(), format!("can't read {name}: {why}")))?;
        has_steps |= sql.to_ascii_lowercase().lines().any(|line| line.contains("replicator") && line.contains("steps"));
        let path = path.display().to_string();
        Ok(quote!({
            const _: &[u8] = ::core::include_bytes!(#path);
            (#number, #name, #sql)
        }))
    });
    let migrations = migrations.collect::<Result<Vec<_>>>()?;
    let accounts = match user_ids {
        Some(variant) => quote!(::core::option::Option::Some(::service::sql::UserIds::#variant)),
        None => quote!(::core::option::Option::None),
    };
    let constant = quote! {
        const TABLES: ::core::option::Option<fn() -> ::service::sql::Definition> =
            ::core::option::Option::Some(|| ::service::sql::Definition::embedded(&[#(#migrations),*], #accounts));
    };
    Ok((constant, has_steps))
}

/// Generates the wasm exports `rsm_plan`, which requests fuel for the migrations, and `rsm_where`, which names the SQL
/// statement that ran out of fuel.
pub(crate) fn exports(state: &syn::Type) -> Tokens {
    quote! {
        #[cfg(target_arch = "wasm32")]
        const _: () = {
            #[unsafe(no_mangle)]
            extern "C" fn rsm_where() -> i32 {
                ::service::sql::TrapSite::current(::core::option::Option::None).into_address()
            }

            #[unsafe(no_mangle)]
            extern "C" fn rsm_plan(is_swap: i32) -> i32 {
                let migrations = <#state as ::service::Service>::TABLES.map_or(0, |tables| tables().migrations.len());
                ::service::sql::plan_setup(is_swap, migrations)
            }
        };
    }
}

/// Whether `code` may use `self`. By hygiene, a macro defined elsewhere can use `self` only if it is passed in.
pub(crate) fn mentions_self(code: Tokens) -> bool {
    code.into_iter().any(|token| match token {
        TokenTree::Ident(name) => name == "self",
        TokenTree::Group(group) => mentions_self(group.stream()),
        // A format string can capture `self`.
        TokenTree::Literal(literal) => literal.to_string().contains("{self"),
        TokenTree::Punct(_) => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_migrations_with_one_number_are_refused() {
        let error = list(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/migrations/twice")).unwrap_err();
        assert!(error.contains("01_a.sql") && error.contains("1_b.sql"), "{error}");
    }

    #[test]
    fn migration_in_utf16_is_decoded() {
        let code = definition(&syn::parse_quote!("../tests/migrations/utf16"), None).unwrap().0.to_string();
        assert!(code.contains(r#""create table städte (name text);\r\n""#), "{code}");
    }

    #[test]
    fn self_is_found_in_groups_and_format_strings() {
        assert!(mentions_self(quote!({ f([self.a]) })));
        assert!(mentions_self(quote!(format!("{self:?}"))));
        assert!(!mentions_self(quote!(Self::f("select itself"))));
    }
}
