//! Rejects a service that would show private data: its events to everybody, or a password to the readers of the log.

use proc_macro2::TokenStream as Tokens;
use quote::quote;
use statemachine_wire::passwords::check_name;
use syn::{Error, Path, Result};

use crate::methods::{Kind, Method, unraw};

/// Checks that a service with `events` says who may get them.
pub(crate) fn check_topics(events: &[Path], methods: &[Method]) -> Result<()> {
    let Some(event) = events.first() else { return Ok(()) };
    if methods.iter().any(|method| method.kind == Kind::Topics) {
        return Ok(());
    }
    let why = "a service with events must say who may get them. If all are public, add the method `#[topics] fn \
               may_follow(&self, _topic: String) -> bool { true }`. See \"Private events\" in the changelog";
    Err(Error::new_spanned(event, why))
}

/// Checks the names of the logged arguments, and generates `Service::check_arguments`, which checks their fields. The
/// arguments of an internal query are logged with the handler's request.
pub(crate) fn check_arguments(methods: &[Method], fit_for_log: &[String]) -> Result<Tokens> {
    let fit_for_log: Vec<&str> = fit_for_log.iter().map(String::as_str).collect();
    let mut checks = Vec::new();
    for request in methods.iter().filter(|method| method.kind == Kind::Request || method.is_internal) {
        for (argument, kind) in &request.arguments {
            let (method, name) = (request.text(), unraw(argument));
            check_name(&method, &name, &fit_for_log).map_err(|why| Error::new(argument.span(), why))?;
            checks.push(quote!(::service::__private::check_argument::<#kind>(#method, #name, &[#(#fit_for_log),*])?;));
        }
    }
    Ok(quote! {
        fn check_arguments() -> ::core::result::Result<(), ::std::string::String> {
            #(#checks)*
            ::core::result::Result::Ok(())
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the error of `#[service(app = "a", OPTIONS)]` on a block with `methods`. Empty if there is none.
    fn error_of(options: &Tokens, methods: &Tokens) -> String {
        let expanded =
            crate::expand(&syn::parse_quote!(app = "a", #options), &mut syn::parse_quote!(impl A { #methods }));
        expanded.err().map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn service_with_events_needs_topics() {
        assert!(error_of(&quote!(events(Said)), &quote!()).contains("add the method `#[topics]"));
        assert_eq!(
            error_of(
                &quote!(events(Said)),
                &quote!(
                    #[topics]
                    fn may(&self, topic: String) -> bool {
                        true
                    }
                )
            ),
            ""
        );
    }

    #[test]
    fn only_a_request_needs_its_password_to_be_fit_for_the_log() {
        let request = quote!(
            fn join(&mut self, password: String) {}
        );
        assert!(error_of(&quote!(), &request).contains(r#"add "join.password" to"#));
        assert_eq!(error_of(&quote!(fit_for_log = ["join.password"]), &request), "");
        assert_eq!(
            error_of(
                &quote!(),
                &quote!(
                    fn is_weak(&self, password: String) {}
                )
            ),
            ""
        );
    }
}
