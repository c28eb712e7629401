//! Writes the handle, the messages and the traits of a process.
//!
//! Code that depends on a user's type carries the span of that type or of its function. The
//! compiler then reports a missing trait at the user's line.

use proc_macro2::{Span, TokenStream};
use quote::{ToTokens, format_ident, quote, quote_spanned};
use syn::Ident;
use syn::ext::IdentExt;
use syn::spanned::Spanned;

use crate::parse::{Function, Options, Parameter, Process, Role, later};

pub(crate) fn all(process: &Process) -> TokenStream {
    let handle = format_ident!("{}Handle", process.name);
    let (handle_type, implementation) = (handle_type(process, &handle), traits(process, &handle));
    let messages = methods(process).map(|method| message(process, method));
    let calls = methods(process).filter(|method| method.role != Role::Receive).map(handle_method);
    quote! {
        #handle_type

        #[allow(non_camel_case_types, unused_qualifications, unused_variables, clippy::all)]
        #[allow(clippy::use_self)]
        const _: () = {
            #implementation
            #(#messages)*

            #[allow(dead_code, missing_docs, unreachable_pub)]
            impl #handle {
                #(#calls)*
            }
        };
    }
}

fn methods(process: &Process) -> impl Iterator<Item = &Function> {
    process.functions.iter().filter(|of| matches!(of.role, Role::Method(_) | Role::Receive))
}

/// The attribute cannot see whether the type of the process is public. With a parameter in its
/// place, a public handle is valid in both cases.
///
/// The handle must not implement `Deref`. Rust would skip a private method, such as a user's
/// `delete`, and call the method of `Handle` with that name.
fn handle_type(Process { ty, name, .. }: &Process, handle: &Ident) -> TokenStream {
    let about = format!("A handle to a `{name}` on any node.");
    quote! {
        #[doc = #about]
        #[derive(::ordu::manual::serde::Serialize, ::ordu::manual::serde::Deserialize)]
        #[serde(crate = "::ordu::manual::serde", transparent, bound = "")]
        #[allow(private_interfaces, unreachable_pub)]
        pub struct #handle<P = #ty>(::ordu::Handle<P>);

        #[allow(dead_code, unreachable_pub)]
        impl<P> #handle<P> {
            /// Returns the operations that all handles have, such as `terminate` and `delete`.
            pub fn as_handle(&self) -> &::ordu::Handle<P> {
                &self.0
            }
        }

        impl<P> ::core::convert::From<::ordu::Handle<P>> for #handle<P> {
            fn from(handle: ::ordu::Handle<P>) -> Self {
                Self(handle)
            }
        }

        impl<P> ::core::convert::From<&#handle<P>> for ::ordu::Recipient {
            fn from(handle: &#handle<P>) -> Self {
                Self::from(&handle.0)
            }
        }

        impl<P> ::core::clone::Clone for #handle<P> {
            fn clone(&self) -> Self {
                Self(self.0.clone())
            }
        }

        impl<P> ::core::fmt::Debug for #handle<P> {
            fn fmt(&self, f: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result {
                ::core::fmt::Debug::fmt(&self.0, f)
            }
        }
    }
}

fn traits(process: &Process, handle: &Ident) -> TokenStream {
    let Process { ty, options: Options { kind, env, version, .. }, functions, .. } = process;
    let env = env.as_ref().map_or(quote!(()), ToTokens::to_token_stream);
    let (version, state) = (version.iter(), state(process));
    let handlers = methods(process).map(|method| {
        let (cfgs, message) = (&method.cfgs, message_name(method));
        quote!(#(#cfgs)* ::ordu::manual::Handler::of::<#message>())
    });
    let has_new = functions.iter().any(|function| function.role == Role::New);
    let default = quote_spanned!(ty.span()=> <#ty as ::ordu::manual::WithoutNew>::create());
    let default = (!has_new).then(|| create(&quote!(()), &default));
    let hooks = functions.iter().filter_map(|function| {
        let (cfgs, hook) = (&function.cfgs, hook(process, function)?);
        Some(quote!(#(#cfgs)* #hook))
    });
    quote! {
        impl ::ordu::Process for #ty {
            const KIND: &'static str = #kind;
            #(const VERSION: u32 = #version;)*
            const STATE: Option<::ordu::manual::State<Self>> = #state;
            const METHODS: &'static [::ordu::manual::Handler<Self>] = &[#(#handlers),*];
            type Env = #env;
            type Handle = #handle;
            #default
            #(#hooks)*
        }
    }
}

fn state(Process { ty, options, functions, .. }: &Process) -> TokenStream {
    if options.is_stateless {
        return quote!(None);
    }
    let upgrade = options.version.as_ref().map(|of| quote_spanned!(of.span()=> .with_upgrade()));
    let merge = functions.iter().filter(|of| of.role == Role::Merge).map(|of| &of.name);
    quote_spanned! {ty.span()=>
        Some(::ordu::manual::State::<#ty>::new() #upgrade #(.with_merge(<#ty>::#merge))*)
    }
}

fn create(args: &TokenStream, value: &TokenStream) -> TokenStream {
    quote! {
        type Args = #args;

        async fn create(
            value: Self::Args,
            cx: &mut ::ordu::Context<Self>,
        ) -> ::core::result::Result<Self, ::ordu::StartError> {
            ::ordu::manual::IntoStart::into_start(#value)
        }
    }
}

fn hook(process: &Process, function: &Function) -> Option<TokenStream> {
    let receiver = (function.role != Role::New).then(|| quote!(self));
    let arguments = receiver.into_iter().chain(function.parameters.iter().map(|_| quote!(value)));
    let call = call(process, function, arguments);
    Some(match function.role {
        Role::New => {
            let args = function.parameters.first().map(|args| args.ty.to_token_stream());
            create(&args.unwrap_or(quote!(())), &call)
        }
        Role::Start => quote! {
            async fn start(
                &mut self,
                cx: &mut ::ordu::Context<Self>,
            ) -> ::core::result::Result<(), ::ordu::StartError> {
                ::ordu::manual::IntoStart::into_start(#call)
            }
        },
        Role::Stop => quote! {
            async fn stop(&mut self, value: ::ordu::StopReason, cx: &mut ::ordu::Context<Self>) {
                #call
            }
        },
        Role::Inspect => quote!(fn inspect(&self) -> Option<String> { #call }),
        Role::Method(_) | Role::Merge | Role::Receive => return None,
    })
}

/// Returns a span that errors show at `function`, and that resolves names like generated code.
fn place(function: &Function) -> Span {
    Span::call_site().located_at(function.name.span())
}

/// Calls a function of the user, with the variable `cx` if the function takes the context.
fn call(
    Process { ty, .. }: &Process,
    function: &Function,
    arguments: impl Iterator<Item = TokenStream>,
) -> TokenStream {
    let arguments = arguments.chain(function.takes_context.then(|| quote!(cx)));
    let (name, span) = (&function.name, place(function));
    let wait = function.is_async.then(|| quote_spanned!(span=> .await));
    quote_spanned!(span=> <#ty>::#name(#(#arguments),*) #wait)
}

fn message_name(method: &Function) -> Ident {
    format_ident!("{}_arguments", method.name)
}

fn reply_type(Function { output, .. }: &Function) -> TokenStream {
    later(output).map_or_else(|| output.to_token_stream(), ToTokens::to_token_stream)
}

fn message(process: &Process, method: &Function) -> TokenStream {
    let (ty, cfgs, message) = (&process.ty, &method.cfgs, message_name(method));
    let name = if let Role::Method(name) = &method.role { name.as_str() } else { "" };
    let none = method.parameters.is_empty().then(|| quote!(none: ::ordu::manual::NoArguments));
    let transparent = (method.role == Role::Receive || none.is_some()).then(|| quote!(transparent));
    let fields = method.parameters.iter().map(|Parameter { name, ty, serde }| {
        // A parameter keeps its name in messages when a release stops using it.
        let text = name.unraw().to_string();
        let rename = text.strip_prefix('_').map(|text| quote!(#[serde(rename = #text)]));
        quote!(#(#serde)* #rename #name: #ty)
    });
    let arguments = method.parameters.iter().map(|Parameter { name, .. }| quote!(self.#name));
    let mut body = call(process, method, [quote!(process)].into_iter().chain(arguments));
    if later(&method.output).is_none() {
        body = quote!(::ordu::Later::now(#body));
    }
    let (reply, only_reads) = (reply_type(method), method.only_reads);
    quote_spanned! {place(method)=>
        #(#cfgs)*
        #[derive(::ordu::manual::serde::Serialize, ::ordu::manual::serde::Deserialize)]
        #[serde(crate = "::ordu::manual::serde", #transparent)]
        struct #message { #(#fields),* #none }

        #(#cfgs)*
        impl ::ordu::manual::Method<#ty> for #message {
            const NAME: &'static str = #name;
            const ONLY_READS: bool = #only_reads;
            type Reply = #reply;

            async fn run(
                self,
                process: &mut #ty,
                cx: &mut ::ordu::Context<#ty>,
            ) -> ::ordu::Later<#reply> {
                #body
            }
        }
    }
}

fn handle_method(method: &Function) -> TokenStream {
    let Function { name, visibility, docs, cfgs, parameters, .. } = method;
    let names = parameters.iter().map(|parameter| &parameter.name);
    let none = parameters.is_empty().then(|| quote!(none: ::ordu::manual::NoArguments {}));
    let parameters = parameters.iter().map(|Parameter { name, ty, .. }| quote!(#name: #ty));
    let (message, reply) = (message_name(method), reply_type(method));
    quote! {
        #(#docs)*
        #(#cfgs)*
        #visibility fn #name(&self, #(#parameters),*) -> ::ordu::Call<#reply> {
            self.0.call(#message { #(#names),* #none })
        }
    }
}
