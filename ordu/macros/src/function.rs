//! Makes an `async fn` a child.
//!
//! The attribute adds a struct with the name of the function, which implements the traits of a
//! child. A struct with braces is only a type, so the function keeps its name, and tests can still
//! call it.

use proc_macro2::TokenStream;
use quote::{ToTokens, quote, quote_spanned};
use syn::spanned::Spanned;
use syn::visit_mut::VisitMut;
use syn::{FnArg, ItemFn, Result, Type, parse_quote};

use crate::parse::{self, Flavor, Options, ReplaceSelf, last_segment, owned, refuse};

/// Returns the code to add, and replaces `Self` in the signature of `function`.
pub(crate) fn expand(arguments: TokenStream, function: &mut ItemFn) -> TokenStream {
    let name = function.sig.ident.clone();
    ReplaceSelf(&parse_quote!(#name)).visit_signature_mut(&mut function.sig);
    let visibility = &function.vis;
    let about = format!("The child that runs the function [`{name}()`].");
    let marker = quote! {
        #[doc = #about]
        #[derive(Debug)]
        #[allow(non_camel_case_types)]
        #visibility struct #name {}
    };
    // The type exists also after an error, so that its uses cause no further errors.
    let traits = traits(arguments, function).unwrap_or_else(syn::Error::into_compile_error);
    quote!(#marker #traits)
}

fn traits(arguments: TokenStream, ItemFn { sig, .. }: &ItemFn) -> Result<TokenStream> {
    let name = &sig.ident;
    let Options { kind, env, versions, is_stateless, .. } =
        parse::options(Flavor::Child, arguments)?;
    if is_stateless || versions.option_of_state().is_some() {
        return refuse(name, "a function has no state; use only `kind`, `env` or `version`");
    }
    if sig.asyncness.is_none() {
        return refuse(sig.fn_token, "a child is an `async fn`; add `async`");
    }
    if !sig.generics.params.is_empty() {
        return refuse(&sig.generics, "a kind is one function: remove the parameters");
    }
    let mut inputs = Vec::new();
    for input in &sig.inputs {
        let FnArg::Typed(input) = input else {
            return refuse(input, "put `#[ordu::child]` on the `impl` block, not on its method");
        };
        inputs.push(&*input.ty);
    }
    let context = inputs.pop_if(|ty| is_context(ty)).map(|ty| context_argument(ty, env.is_some()));
    let context = context.transpose()?;
    if let Some(misplaced) = inputs.iter().find(|ty| is_context(ty)) {
        return refuse(misplaced, "make the context the last parameter");
    }

    // Several parameters travel as a tuple, and one as itself.
    let types = inputs.into_iter().cloned().map(owned).collect::<Result<Vec<_>>>()?;
    let (args, values) = match &types[..] {
        [only] => (only.to_token_stream(), vec![quote!(args)]),
        all => {
            let fields = (0..all.len()).map(syn::Index::from);
            (quote!((#(#all,)*)), fields.map(|field| quote!(args.#field)).collect())
        }
    };
    let kind = kind.unwrap_or_else(|| parse::default_kind(name));
    let env = env.map_or(quote!(()), Type::into_token_stream);
    let version = versions.current();
    let call = quote!(#name(#(#values,)* #context).await);
    let result = quote_spanned! {sig.output.span()=>
        ::ordu::internal::manual::Termination::into_result(#call)
    };
    Ok(quote! {
        impl ::ordu::Actor for #name {
            const KIND: &'static str = #kind;
            const VERSION: u32 = #version;
            const STATE: ::core::option::Option<::ordu::internal::manual::State<Self>> = None;
            const METHODS: &'static [::ordu::internal::manual::Handler<Self>] = &[];
            type Env = #env;
            type Args = #args;
            type Context = ::ordu::Context<Self>;
            type Handle = ::ordu::Handle<Self>;
        }

        #[allow(unused_mut, unused_variables, clippy::all)]
        impl ::ordu::Child for #name {
            const FUNCTION: ::core::option::Option<::ordu::internal::manual::FunctionBody<Self>> =
                Some(|args, mut cx| ::std::boxed::Box::pin(async move { #result }));

            async fn create(
                _: Self::Args,
                _: &mut ::ordu::Context<Self>,
            ) -> ::core::result::Result<Self, ::ordu::StartError> {
                ::core::result::Result::Ok(Self {})
            }
        }

        impl ::ordu::internal::IsFunction for #name {}
    })
}

fn without_reference(ty: &Type) -> &Type {
    if let Type::Reference(reference) = ty { &reference.elem } else { ty }
}

fn is_context(ty: &Type) -> bool {
    last_segment(without_reference(ty)).is_some_and(|segment| segment.ident == "Context")
}

/// Passes the context as the function takes it: by value or by reference, with its type or without.
fn context_argument(ty: &Type, has_env: bool) -> Result<TokenStream> {
    let is_typed = last_segment(without_reference(ty)).is_some_and(|of| !of.arguments.is_empty());
    if has_env && !is_typed {
        return refuse(ty, "take a `Context<Self>`, which has the environment");
    }
    let value = if is_typed { quote!(cx) } else { quote!(::ordu::internal::untyped(cx)) };
    let Type::Reference(reference) = ty else { return Ok(value) };
    let mutability = reference.mutability;
    Ok(quote!(&#mutability #value))
}
