//! Generates the code for the methods that nodes call and clients don't: `#[webhook]` and `#[logged_in]`.

use proc_macro2::TokenStream as Tokens;
use quote::quote;
use syn::Type;

use crate::methods::{Kind, Method};

/// Generates the match arm that reads a method's argument, checks that a node has sent it, and calls the method.
pub(crate) fn arm(method: &Method) -> Option<Tokens> {
    let (text, name, cx) = (method.text(), &method.name, method.context());
    let result = quote!(::service::__private::Returned(self.#name(#cx argument)).result());
    let (field, call) = match method.kind {
        Kind::Webhook { unsigned } => (
            quote!(webhook: ::service::Webhook),
            quote! {
                if let ::core::option::Option::Some(argument) = cx.admit_webhook(#text, #unsigned, given.webhook) {
                    let result = #result;
                    cx.answer_webhook(result);
                }
            },
        ),
        Kind::LoggedIn => (
            quote!(profile: ::service::Profile),
            quote! {
                if let ::core::option::Option::Some(argument) = cx.admit_profile(&*self, given.profile) {
                    match #result {
                        ::core::result::Result::Ok(value) => cx.reply(&value),
                        ::core::result::Result::Err(error) => cx.refuse(&error),
                    }
                }
            },
        ),
        _ => return None,
    };
    Some(quote! {
        #text => {
            #[derive(::service::__private::serde::Deserialize)]
            #[serde(crate = "::service::__private::serde")]
            struct __Arguments { #field }
            let given: __Arguments = arguments.next_value()?;
            #call
            ::core::result::Result::Ok(())
        }
    })
}

/// Generates the code that adds a `#[webhook]` or `#[logged_in]` method to the service's `Interface`.
pub(crate) fn described(method: &Method) -> Option<Tokens> {
    let text = method.text();
    match method.kind {
        Kind::Webhook { unsigned } => Some(quote!(interface.webhook(#text, #unsigned);)),
        Kind::LoggedIn => Some(quote!(interface.logged_in(#text);)),
        _ => None,
    }
}

/// Returns the signature and the body of the function with which unit tests call a method. `returns` is the owned form
/// of the method's result.
pub(crate) fn test_function(method: &Method, returns: &Type) -> Option<(Tokens, Tokens)> {
    let (text, name) = (method.text(), &method.name);
    match method.kind {
        Kind::Webhook { .. } => Some((
            quote!(fn #name(&mut self, webhook: ::service::Webhook) -> ::service::Response),
            quote!(self.call_webhook(#text, &webhook)),
        )),
        Kind::LoggedIn => Some((
            quote! {
                fn #name(&mut self, user: &::service::User, profile: ::service::Profile) -> #returns
                where for<'de> #returns: ::service::__private::serde::Deserialize<'de>
            },
            quote! {
                #[allow(unused_imports)]
                use ::service::__private::Plain as _;
                self.call_logged_in(#text, user, &profile, ::service::__private::Returned::<#returns>::IS_RESULT)
            },
        )),
        _ => None,
    }
}
