//! Generates the functions with which unit tests call a service's methods.

use proc_macro2::{Span, TokenStream as Tokens};
use quote::{format_ident, quote};
use syn::{Ident, Type, parse_quote, visit_mut::VisitMut};

use crate::{
    methods::{self, Kind, Method},
    node_calls,
};

/// Generates the trait `HallCalls` for a service `Hall`, and implements it for the test harness. The trait has a typed
/// function for each method that tests can call.
pub(crate) fn calls(methods: &[Method], state: &Type) -> Option<Tokens> {
    let Type::Path(path) = state else { return None };
    let name = &path.path.segments.last()?.ident;
    let (calls, doc) = (format_ident!("{name}Calls"), format!("Calls the methods of [`{name}`] in unit tests."));
    let (signatures, functions): (Vec<_>, Vec<_>) = methods.iter().filter_map(|method| function(method, state)).unzip();
    Some(quote! {
        #[doc = #doc]
        #[cfg(not(target_arch = "wasm32"))]
        #[allow(dead_code, private_interfaces)]
        pub trait #calls { #(#signatures;)* }

        #[cfg(not(target_arch = "wasm32"))]
        impl #calls for ::service::testing::Harness<#state> { #(#functions)* }
    })
}

/// Returns the documented signature and the definition of the test function that calls `method`.
///
/// The function needs to serialise the arguments and deserialise the result, which a service's types may not support.
/// The unused `for<'a>` in the bounds defers that check to the function's call sites.
fn function(method: &Method, state: &Type) -> Option<(Tokens, Tokens)> {
    let (name, doc, text) = (&method.name, &method.doc, method.text());
    let returns = owned_result(method, state);
    let is_request = match method.kind {
        _ if method.is_internal => return None,
        Kind::Request => true,
        Kind::Query | Kind::Topics => false,
        _ => {
            let (signature, body) = node_calls::test_function(method, &returns)?;
            return Some((quote!(#[doc = #doc] #signature), quote!(#signature { #body })));
        }
    };
    let (names, types): (Vec<_>, Vec<_>) = method.arguments.iter().map(|(name, kind)| (name, kind)).unzip();
    let keys = names.iter().map(|name| methods::unraw(name));
    // Accept `impl Into<String>` for `String` arguments, so that tests can pass string literals.
    let is_text = |kind: &Type| methods::is(kind, "String");
    let accepted =
        types.iter().map(|kind| if is_text(kind) { quote!(impl ::core::convert::Into<#kind>) } else { quote!(#kind) });
    let values =
        method.arguments.iter().map(|(name, kind)| if is_text(kind) { quote!(#name.into()) } else { quote!(#name) });
    // Mixed-site hygiene keeps this name from clashing with a method argument called `caller`.
    let caller = Ident::new("caller", Span::mixed_site());
    let signature = quote! {
        fn #name<'caller>(
            &mut self, #caller: impl ::core::convert::Into<::service::testing::Caller<'caller>> #(, #names: #accepted)*
        ) -> #returns
        where
            #(for<'a> #types: ::service::__private::serde::Serialize,)*
            for<'de> #returns: ::service::__private::serde::Deserialize<'de>
    };
    let function = quote! {
        #signature {
            #[allow(unused_imports)]
            use ::service::__private::Plain as _;
            self.call_typed(#caller.into(), ::service::testing::TypedCall {
                method: #text,
                is_request: #is_request,
                arguments: &[#((#keys, ::service::testing::json::<#types>(&#values))),*],
                returns_result: ::service::__private::Returned::<#returns>::IS_RESULT,
            })
        }
    };
    Some((quote!(#[doc = #doc] #signature), function))
}

/// Returns the type as which a caller gets the result of `method`.
pub(crate) fn owned_result(method: &Method, state: &Type) -> Type {
    let mut returns = method.returns.clone();
    methods::Named(state).visit_type_mut(&mut returns);
    Owned.visit_type_mut(&mut returns);
    returns
}

/// Replaces reference types by owned types that serde can deserialise, such as `&str` by `String`.
struct Owned;

impl VisitMut for Owned {
    fn visit_type_mut(&mut self, kind: &mut Type) {
        syn::visit_mut::visit_type_mut(self, kind);
        if let Type::Reference(reference) = kind {
            let referent = &reference.elem;
            *kind = parse_quote!(<#referent as ::service::__private::Owned>::Owned);
        }
    }
}
