//! Generates the code for the `#[routes]` function, and the functions by which it calls `#[internal]` methods.

use proc_macro2::{Span, TokenStream as Tokens};
use quote::{format_ident, quote};
use syn::{Error, ExprArray, Ident, Result, Type};

use crate::{
    calls::owned_result,
    methods::{Kind, Method},
};

/// The end of an error for routes in the form of 0.8.
pub(crate) const UPGRADE_STEP: &str = "See \"Routes\" in the changelog";

/// Generates the items of the trait `Service` for routes, and the trait `HallRoute` for a service `Hall`. `settings` are
/// the lists in `routes(…)`. None if the service has no routes.
pub(crate) fn expand(
    settings: Option<&[(Ident, ExprArray)]>,
    methods: &[Method],
    state: &Type,
) -> Result<Option<(Tokens, Tokens)>> {
    let handler = methods.iter().find(|method| method.kind == Kind::Routes).map(|method| &method.name);
    let internal: Vec<_> = methods.iter().filter(|method| method.is_internal).collect();
    let with_paths = settings.filter(|settings| settings.iter().any(|(key, _)| key == "paths"));
    let (Some(settings), Some(handler), Type::Path(path)) = (with_paths, handler, state) else {
        let why = "routes need both #[service(routes(paths = [\"/api\"]))] and a function that is marked #[routes]";
        let is_unused = settings.is_none() && handler.is_none() && internal.is_empty();
        return if is_unused { Ok(None) } else { Err(Error::new(Span::call_site(), why)) };
    };
    internal.iter().flat_map(|method| &method.arguments).try_for_each(|(_, kind)| check_order(kind))?;
    let settings = settings.iter().map(|(key, list)| quote!(settings.#key = #list.map(<str>::to_owned).into();));
    let names = internal.iter().map(|method| method.text());
    let items = quote! {
        fn route_settings() -> ::core::option::Option<::service::http::wire::RouteSettings> {
            let mut settings = ::service::http::wire::RouteSettings::default();
            #(#settings)*
            #(settings.methods.push(#names.to_owned());)*
            ::core::option::Option::Some(settings)
        }

        fn route(
            &self, _: &mut ::service::Context, run: &::std::rc::Rc<::service::http::Run>, request: ::service::HttpRequest,
        ) -> ::core::option::Option<::service::Response> {
            #[allow(unused_imports)]
            use ::service::__private::Plain as _;
            ::service::__private::poll_handler(self, run, async |cx| {
                ::service::Response::of_result(::service::__private::Returned(Self::#handler(cx, request).await).result())
            })
        }
    };
    let name = &path.path.segments.last().expect("a path has a segment").ident;
    let (route, doc) =
        (format_ident!("{name}Route"), format!("Calls the internal methods of [`{name}`] in its routes."));
    let (signatures, functions): (Vec<_>, Vec<_>) = internal.iter().map(|method| function(method, state)).unzip();
    let calls = quote! {
        #[doc = #doc]
        #[allow(async_fn_in_trait, dead_code, private_interfaces)]
        pub trait #route { #(#signatures;)* }

        #[allow(private_interfaces)]
        impl #route for ::service::Route<#state> { #(#functions)* }
    };
    Ok(Some((items, calls)))
}

/// Rejects an argument that each run of the handler would encode differently, so that no run recognises the call.
fn check_order(kind: &Type) -> Result<()> {
    let text = quote!(#kind).to_string();
    if text.split(|c: char| !c.is_alphanumeric() && c != '_').any(|word| matches!(word, "HashMap" | "HashSet")) {
        let why = "the arguments of an #[internal] method need a fixed order: use BTreeMap or BTreeSet";
        return Err(Error::new_spanned(kind, why));
    }
    Ok(())
}

/// Returns the documented signature and the definition of the function by which a handler calls `method`.
fn function(method: &Method, state: &Type) -> (Tokens, Tokens) {
    let (name, doc, text, returns) = (&method.name, &method.doc, method.text(), owned_result(method, state));
    let (names, types): (Vec<_>, Vec<_>) = method.arguments.iter().map(|(name, kind)| (name, kind)).unzip();
    let call = if method.kind == Kind::Request { quote!(call_request) } else { quote!(call_query) };
    let signature = quote!(async fn #name(&self #(, #names: #types)*) -> #returns);
    let function = quote! {
        #signature {
            #[allow(unused_imports)]
            use ::service::__private::Plain as _;
            #[derive(::service::__private::serde::Serialize)]
            #[serde(crate = "::service::__private::serde")]
            struct __Arguments { #(#[serde(serialize_with = "::service::__private::serialize_argument")] #names: #types),* }
            self.#call(::service::__private::InternalCall {
                method: #text,
                arguments: __Arguments { #(#names),* },
                returns_result: ::service::__private::Returned::<#returns>::IS_RESULT,
            })
            .await
        }
    };
    (quote!(#[doc = #doc] #signature), function)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_of_0_8_and_unordered_arguments_fail_with_the_remedy() {
        let handler = "#[routes] async fn routes(cx: &Route<Self>, request: HttpRequest) {}";
        for (more, methods, remedy) in [
            (", passwords = []", handler, UPGRADE_STEP),
            ("", "#[routes] fn write(&mut self, request: HttpRequest) {}", UPGRADE_STEP),
            ("", &format!("{handler} #[internal] fn a(&self, b: Vec<HashSet<u8>>) {{}}"), "BTreeSet"),
        ] {
            let mut item = syn::parse_str(&format!("impl A {{ {methods} }}")).unwrap();
            let arguments = syn::parse_str(&format!(r#"app = "a", routes(paths = ["/"]{more})"#));
            let error = arguments.and_then(|arguments| crate::expand(&arguments, &mut item)).unwrap_err();
            assert!(error.to_string().contains(remedy), "{error}");
        }
    }
}
