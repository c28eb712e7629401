//! Writes the handle, the messages and the traits of a process or an entity.
//!
//! Code that depends on a user's type carries the span of that type or of its function. The
//! compiler then reports a missing trait at the user's line.

use proc_macro2::{Span, TokenStream};
use quote::{ToTokens, format_ident, quote, quote_spanned};
use syn::ext::IdentExt;
use syn::spanned::Spanned;
use syn::{Ident, Visibility};

use crate::parse::{Actor, Flavor, Function, Options, Parameter, Role, later};

pub(crate) fn all(actor: &Actor) -> TokenStream {
    let handle = format_ident!("{}Handle", actor.name);
    let handle_type = handle_type(actor, &handle);
    let actor_impl = actor_impl(actor, &handle);
    let hooks_impl = match actor.flavor {
        Flavor::Child => process_impl(actor),
        Flavor::Entity => entity_impl(actor),
    };
    let callable = || methods(actor).chain(jobs(actor));
    let messages = callable().map(|method| message(actor, method));
    let calls = callable()
        .filter(|method| method.role.name().is_some())
        .map(|method| handle_method(actor, method));
    quote! {
        #handle_type

        #[allow(non_camel_case_types, unused_qualifications, unused_variables, clippy::all)]
        #[allow(clippy::use_self)]
        const _: () = {
            #actor_impl
            #hooks_impl
            #(#messages)*

            #[allow(dead_code, missing_docs, private_bounds, unreachable_pub)]
            impl #handle {
                #(#calls)*
            }
        };
    }
}

fn methods(actor: &Actor) -> impl Iterator<Item = &Function> {
    actor.functions.iter().filter(|function| {
        matches!(function.role, Role::Method(_) | Role::Reply(_) | Role::Receive | Role::Gap)
    })
}

fn jobs(actor: &Actor) -> impl Iterator<Item = &Function> {
    actor.functions.iter().filter(|function| matches!(function.role, Role::Job(_)))
}

/// Returns the parameters that a handle takes, and the one that a reply fills.
fn split_parameters(function: &Function) -> (&[Parameter], Option<&Parameter>) {
    match (&function.role, function.parameters.split_last()) {
        (Role::Reply(_), Some((reply, given))) => (given, Some(reply)),
        _ => (&function.parameters, None),
    }
}

/// The attribute cannot see whether the type of the actor is public. With a parameter in its
/// place, a public handle is valid in both cases.
///
/// The handle must not implement `Deref`. Rust would skip a private method, such as a user's
/// `delete`, and call the method of `Handle` with that name.
fn handle_type(Actor { flavor, ty, name, .. }: &Actor, handle: &Ident) -> TokenStream {
    let about = format!("A handle to a `{name}` on any node.");
    let (inner, bound) = match flavor {
        Flavor::Child => (quote!(::ordu::Handle), ""),
        Flavor::Entity => (quote!(::ordu::EntityHandle), "P: ::ordu::Entity"),
    };
    // An entity has no process that could hold a name or join a group.
    let recipient = (*flavor == Flavor::Child).then(|| {
        quote! {
            impl<P> ::core::convert::From<&#handle<P>> for ::ordu::Recipient {
                fn from(handle: &#handle<P>) -> Self {
                    Self::from(&handle.0)
                }
            }
        }
    });
    quote! {
        #[doc = #about]
        #[derive(::ordu::internal::serde::Serialize, ::ordu::internal::serde::Deserialize)]
        #[serde(crate = "::ordu::internal::serde", transparent, bound = #bound)]
        #[allow(private_interfaces, unreachable_pub)]
        pub struct #handle<P = #ty>(#inner<P>);

        #[allow(dead_code, unreachable_pub)]
        impl<P> #handle<P> {
            /// Returns the operations that do not depend on the kind.
            pub fn as_handle(&self) -> &#inner<P> {
                &self.0
            }
        }

        impl<P> ::core::convert::From<#inner<P>> for #handle<P> {
            fn from(handle: #inner<P>) -> Self {
                Self(handle)
            }
        }

        #recipient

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

fn actor_impl(actor: &Actor, handle: &Ident) -> TokenStream {
    let Actor { ty, options: Options { kind, env, versions, .. }, .. } = actor;
    let env = env.as_ref().map_or(quote!(()), ToTokens::to_token_stream);
    let version = versions.current();
    let state = state(actor);
    let args = args_type(actor);
    let context = context_type(actor);
    let handlers = methods(actor).map(|method| {
        let cfgs = &method.cfgs;
        let message = message_name(method);
        let constructor = match (&method.role, &method.log_entry) {
            (Role::Reply(_), _) => quote!(of_reply),
            (_, Some(_)) => quote!(of_log),
            (_, None) => quote!(of),
        };
        let handler = quote_spanned! {place(method)=>
            ::ordu::internal::manual::Handler::#constructor::<#message>()
        };
        quote!(#(#cfgs)* #handler)
    });
    quote! {
        impl ::ordu::Actor for #ty {
            const KIND: &'static str = #kind;
            const VERSION: u32 = #version;
            const STATE: Option<::ordu::internal::manual::State<Self>> = #state;
            const METHODS: &'static [::ordu::internal::manual::Handler<Self>] = &[#(#handlers),*];
            type Env = #env;
            #args
            type Context = #context;
            type Handle = #handle;
        }
    }
}

fn process_impl(actor: &Actor) -> TokenStream {
    let ty = &actor.ty;
    let default = quote_spanned!(ty.span()=> <#ty as ::ordu::internal::WithoutNew>::create());
    let default = (!has_hook(actor, &Role::New)).then(|| create(&default));
    let hooks = hooks(actor);
    quote! {
        impl ::ordu::Child for #ty {
            #default
            #(#hooks)*
        }
    }
}

fn entity_impl(actor: &Actor) -> TokenStream {
    let ty = &actor.ty;
    let has_start_hook = has_hook(actor, &Role::Start);
    let has_stop_hook = has_hook(actor, &Role::Stop);
    let hooks = hooks(actor);
    let jobs = jobs(actor).map(|job| {
        let cfgs = &job.cfgs;
        let message = message_name(job);
        quote!(#(#cfgs)* ::ordu::internal::manual::JobHandler::of::<#message>())
    });
    let Options { history, redacted, .. } = &actor.options;
    quote! {
        impl ::ordu::Entity for #ty {
            const HISTORY: u64 = #history;
            const REDACTED: &'static [&'static str] = &[#(#redacted),*];
            const HAS_START_HOOK: bool = #has_start_hook;
            const HAS_STOP_HOOK: bool = #has_stop_hook;
            const JOBS: &'static [::ordu::internal::manual::JobHandler<Self>] = &[#(#jobs),*];
            #(#hooks)*
        }
    }
}

/// Declares `Args` for each `new`. There can be several under different `cfg`s.
fn args_type(actor: &Actor) -> TokenStream {
    if !has_hook(actor, &Role::New) {
        return quote! { type Args = (); };
    }
    let constructors = actor.functions.iter().filter(|function| function.role == Role::New);
    let declarations = constructors.map(|Function { cfgs, parameters, .. }| {
        // As for a function child, several parameters travel as a tuple, and one as itself.
        let types = parameters.iter().map(|parameter| &parameter.ty);
        let args = if parameters.len() == 1 { quote!(#(#types)*) } else { quote!((#(#types),*)) };
        quote! { #(#cfgs)* type Args = #args; }
    });
    declarations.collect()
}

fn context_type(Actor { flavor, ty, .. }: &Actor) -> TokenStream {
    let context = format_ident!("{}", flavor.context());
    quote!(::ordu::#context<#ty>)
}

fn has_hook(actor: &Actor, role: &Role) -> bool {
    actor.functions.iter().any(|function| function.role == *role)
}

fn hooks(actor: &Actor) -> impl Iterator<Item = TokenStream> {
    actor.functions.iter().filter_map(|function| {
        let cfgs = &function.cfgs;
        let hook = hook(actor, function)?;
        Some(quote!(#(#cfgs)* #hook))
    })
}

fn state(actor: &Actor) -> TokenStream {
    let Actor { ty, options, functions, .. } = actor;
    if options.is_stateless {
        return quote!(None);
    }
    let versions = options.versions.expand(&ty.to_token_stream());
    let derived = (actor.flavor == Flavor::Child).then(|| {
        quote! {
            #[allow(unused_imports)]
            use ::ordu::internal::merge::WithoutMerge as _;
            let state = state.with_merge(::ordu::internal::merge::Probe::<#ty>::MERGE);
        }
    });
    let hooks = functions.iter().filter(|hook| hook.role == Role::Merge).map(|hook| {
        let cfgs = &hook.cfgs;
        let call = call(actor, hook, [quote!(winner), quote!(loser)].into_iter());
        quote! {
            #(#cfgs)*
            let state = state.with_merge_hook(|winner, loser, cx| {
                ::std::boxed::Box::pin(async move { #call })
            });
        }
    });
    let state = quote_spanned! {ty.span()=>
        ::ordu::internal::manual::State::<#ty>::new().with_versions(#versions)
    };
    quote!({
        let state = #state;
        #derived
        #(#hooks)*
        Some(state)
    })
}

fn create(value: &TokenStream) -> TokenStream {
    quote! {
        async fn create(
            value: Self::Args,
            cx: &mut ::ordu::Context<Self>,
        ) -> ::core::result::Result<Self, ::ordu::StartError> {
            ::ordu::internal::IntoStart::into_start(#value)
        }
    }
}

fn hook(actor: &Actor, function: &Function) -> Option<TokenStream> {
    let receiver = (function.role != Role::New).then(|| quote!(self));
    let count = function.parameters.len();
    let values = (0..count)
        .map(syn::Index::from)
        .map(|index| if count == 1 { quote!(value) } else { quote!(value.#index) });
    let arguments = receiver.into_iter().chain(values);
    let call = call(actor, function, arguments);
    let context = context_type(actor);
    Some(match function.role {
        Role::New => create(&call),
        Role::Start => quote! {
            async fn start(
                &mut self,
                cx: &mut #context,
            ) -> ::core::result::Result<(), ::ordu::StartError> {
                ::ordu::internal::IntoStart::into_start(#call)
            }
        },
        Role::Stop if actor.flavor == Flavor::Entity => quote! {
            async fn stop(&mut self, cx: &mut #context) {
                #call
            }
        },
        Role::Stop => quote! {
            async fn stop(&mut self, value: ::ordu::StopReason, cx: &mut #context) {
                #call
            }
        },
        Role::Inspect => quote!(fn inspect(&self) -> Option<String> { #call }),
        Role::Method(_)
        | Role::Merge
        | Role::Receive
        | Role::Gap
        | Role::Reply(_)
        | Role::Job(_) => {
            return None;
        }
    })
}

/// Returns a span that errors show at `function`, and that resolves names like generated code.
fn place(function: &Function) -> Span {
    Span::call_site().located_at(function.name.span())
}

/// Calls a function of the user, with the variable `cx` if the function takes the context.
fn call(
    Actor { ty, .. }: &Actor,
    function: &Function,
    arguments: impl Iterator<Item = TokenStream>,
) -> TokenStream {
    let arguments = arguments.chain(function.takes_context.then(|| quote!(cx)));
    let name = &function.name;
    let span = place(function);
    let wait = function.is_async.then(|| quote_spanned!(span=> .await));
    quote_spanned!(span=> <#ty>::#name(#(#arguments),*) #wait)
}

fn message_name(method: &Function) -> Ident {
    format_ident!("{}_arguments", method.name)
}

fn reply_type(Function { output, .. }: &Function) -> TokenStream {
    later(output).map_or_else(|| output.to_token_stream(), ToTokens::to_token_stream)
}

/// Returns the condition that the arguments and the reply of `method` can be encoded.
///
/// All code for the method assumes it, so a missing derive causes one error, where the kind lists
/// its methods, instead of one for each use. `for<'any>` keeps the compiler from checking it early.
fn data_bounds(method: &Function) -> TokenStream {
    // With an attribute such as `with`, a type needs no traits of its own.
    let parameters = method.parameters.iter().filter(|parameter| parameter.serde.is_empty());
    let has_reply = matches!(method.role, Role::Method(_)) && method.log_entry.is_none();
    let types = parameters.map(|parameter| parameter.ty.to_token_stream());
    let types = types.chain(has_reply.then(|| reply_type(method)));
    quote!(where #(for<'any> #types: ::ordu::Data),*)
}

fn message(actor: &Actor, method: &Function) -> TokenStream {
    let cfgs = &method.cfgs;
    let message = message_name(method);
    let (given, _) = split_parameters(method);
    let none = given.is_empty().then(|| quote!(none: ::ordu::internal::NoArguments));
    let transparent = (method.role == Role::Receive || none.is_some()).then(|| quote!(transparent));
    let fields = given.iter().map(|Parameter { name, ty, serde, .. }| {
        // A parameter keeps its name in messages when a release stops using it.
        let text = name.unraw().to_string();
        let rename = text.strip_prefix('_').map(|text| quote!(#[serde(rename = #text)]));
        quote!(#(#serde)* #rename #name: #ty)
    });
    // Only the derive understands serde's attributes, but it is several times slower to compile.
    let (ignorable_field, ignorable_functions) = ignorable_field(method).unzip();
    let needs_derive = transparent.is_some()
        || ignorable_field.is_some()
        || given.iter().any(|given| !given.serde.is_empty());
    let derive = needs_derive.then(|| quote!(::ordu::internal::serde::Deserialize));
    let deserialize_impl = (!needs_derive).then(|| deserialize_impl(method));
    let method_impl = method_impl(actor, method);
    let bounds = data_bounds(method);
    quote_spanned! {place(method)=>
        #(#cfgs)*
        #[derive(::ordu::internal::serde::Serialize, #derive)]
        #[serde(crate = "::ordu::internal::serde", #transparent)]
        struct #message #bounds { #(#fields),* #none #ignorable_field }

        #ignorable_functions
        #deserialize_impl

        #(#cfgs)*
        #method_impl
    }
}

/// Returns the list that each call of `method` carries, if it has ignorable arguments.
fn ignorable_value(method: &Function) -> Option<TokenStream> {
    let paths = &method.paths.ignorable;
    let (given, _) = split_parameters(method);
    (!paths.is_empty() && !given.is_empty())
        .then(|| quote!(::ordu::internal::Ignorable(&[#(#paths),*])))
}

/// Returns the last field of the arguments, which has that list, and the functions that it names.
/// A receiver keeps its own list, so that the arguments of an equal release encode as they came.
fn ignorable_field(method: &Function) -> Option<(TokenStream, TokenStream)> {
    let value = ignorable_value(method)?;
    let cfgs = &method.cfgs;
    let message = message_name(method);
    let default = format!("{message}::ignorable");
    let read = format!("{message}::read_ignorable");
    let field = quote! {
        , #[serde(rename = "$ignorable", default = #default, deserialize_with = #read)]
        __ignorable: ::ordu::internal::Ignorable
    };
    let functions = quote! {
        #(#cfgs)*
        impl #message {
            fn ignorable() -> ::ordu::internal::Ignorable {
                #value
            }

            fn read_ignorable<'de, __D: ::ordu::internal::serde::Deserializer<'de>>(
                from: __D,
            ) -> ::core::result::Result<::ordu::internal::Ignorable, __D::Error> {
                from.deserialize_ignored_any(::ordu::internal::serde::de::IgnoredAny)?;
                ::core::result::Result::Ok(Self::ignorable())
            }
        }
    };
    Some((field, functions))
}

/// Returns the constant with the names that the arguments of a method can have.
fn accepted_names(method: &Function) -> Option<TokenStream> {
    let mut names = method.accepted_names().filter(|_| method.role.name().is_some())?;
    names.extend(ignorable_value(method).map(|_| "$ignorable".to_owned()));
    Some(quote!(const PARAMETERS: Option<&'static [&'static str]> = Some(&[#(#names),*]);))
}

fn removed_paths(method: &Function) -> Option<TokenStream> {
    let paths = &method.paths.removed;
    (!paths.is_empty()).then(|| quote!(const REMOVED: &'static [&'static str] = &[#(#paths),*];))
}

/// Implements `Deserialize` for the arguments of `method`, with code that all methods share.
fn deserialize_impl(method: &Function) -> TokenStream {
    let cfgs = &method.cfgs;
    let message = message_name(method);
    let struct_name = message.unraw().to_string();
    let (given, _) = split_parameters(method);
    let fields = given.iter().filter_map(Parameter::field);
    let names = given.iter().map(|parameter| &parameter.name);
    let pairs = names.clone().rfold(quote!(()), |rest, name| quote!((#name, #rest)));
    let bounds = data_bounds(method);
    let read = quote_spanned!(place(method)=> ::ordu::internal::deserialize_parameters);
    quote_spanned! {place(method)=>
        #(#cfgs)*
        impl<'de> ::ordu::internal::serde::Deserialize<'de> for #message #bounds {
            fn deserialize<__D: ::ordu::internal::serde::Deserializer<'de>>(
                __from: __D,
            ) -> ::core::result::Result<Self, __D::Error> {
                match #read(__from, #struct_name, &[#(#fields),*]) {
                    ::core::result::Result::Ok(#pairs) => {
                        ::core::result::Result::Ok(Self { #(#names),* })
                    }
                    ::core::result::Result::Err(error) => ::core::result::Result::Err(error),
                }
            }
        }
    }
}

fn method_impl(actor: &Actor, method: &Function) -> TokenStream {
    let ty = &actor.ty;
    let message = message_name(method);
    let name =
        if method.role == Role::Gap { "#gap" } else { method.role.name().unwrap_or_default() };
    let (given, reply) = split_parameters(method);
    let arguments = given.iter().map(|Parameter { name, .. }| quote!(self.#name));
    let redacted = redacted_parameters(method);
    let removed = removed_paths(method);
    let bounds = data_bounds(method);
    if let Role::Job(_) = method.role {
        let output = &method.output;
        let body = call(actor, method, arguments);
        return quote_spanned! {place(method)=>
            impl ::ordu::internal::manual::JobMethod<#ty> for #message #bounds {
                const NAME: &'static str = #name;
                #redacted
                #removed
                type Output = #output;

                async fn run(self, cx: &::ordu::Job<#ty>) -> #output {
                    #body
                }
            }
        };
    }
    let error_text = quote! {
        #[allow(unused_imports)]
        use ::ordu::internal::{DebugError as _, DisplayError as _, NoError as _, OpaqueError as _};
        (&&&&::ordu::internal::Returned(reply)).error_text()
    };
    if let Some(Parameter { ty: value, .. }) = reply {
        let arguments = [quote!(actor)].into_iter().chain(arguments).chain([quote!(value)]);
        let body = call(actor, method, arguments);
        return quote_spanned! {place(method)=>
            impl ::ordu::internal::manual::ReplyMethod<#ty> for #message #bounds {
                const NAME: &'static str = #name;
                #redacted
                #removed
                type Value = #value;

                async fn run(
                    self,
                    value: #value,
                    actor: &mut #ty,
                    cx: &mut ::ordu::Turn<#ty>,
                ) -> ::core::result::Result<(), ::std::string::String> {
                    let reply = &#body;
                    ::ordu::internal::check_reply_output(reply);
                    let error = { #error_text };
                    error.map_or(::core::result::Result::Ok(()), ::core::result::Result::Err)
                }
            }
        };
    }
    let mut body = call(actor, method, [quote!(actor)].into_iter().chain(arguments));
    let is_exposed = method.is_exposed;
    let parameters = public_parameters(method);
    if let Some(entry) = &method.log_entry {
        return quote_spanned! {place(method)=>
            impl ::ordu::internal::manual::LogMethod<#ty> for #message #bounds {
                const NAME: &'static str = #name;
                const EXPOSED_PARAMETERS: Option<&'static [(&'static str, &'static str)]> =
                    #parameters;
                #removed
                type Entry = #entry;

                fn log(self, actor: &#ty) -> ::core::option::Option<&::ordu::Log<#entry>> {
                    ::core::convert::Into::into(#body)
                }
            }
        };
    }
    if later(&method.output).is_none() {
        body = quote!(::ordu::Later::now(#body));
    }
    let reply = reply_type(method);
    let only_reads = method.only_reads;
    let keeps_state = method.keeps_state;
    let names = accepted_names(method);
    let context = context_type(actor);
    quote_spanned! {place(method)=>
        impl ::ordu::internal::manual::Method<#ty> for #message #bounds {
            const NAME: &'static str = #name;
            const ONLY_READS: bool = #only_reads;
            const KEEPS_STATE: bool = #keeps_state;
            const PUBLIC_PARAMETERS: Option<&'static [(&'static str, &'static str)]> = #parameters;
            const IS_EXPOSED: bool = #is_exposed;
            #redacted
            #removed
            #names
            type Reply = #reply;

            async fn run(
                self,
                actor: &mut #ty,
                cx: &mut #context,
            ) -> ::ordu::Later<#reply> {
                #body
            }

            fn error_of(reply: &#reply) -> ::core::option::Option<::std::string::String> {
                #error_text
            }
        }
    }
}

fn redacted_parameters(method: &Function) -> Option<TokenStream> {
    let (given, reply) = split_parameters(method);
    // A caller of an older release can send a value under an alias. So unless the name is certain,
    // all arguments are left out.
    let name_of = |given: &Parameter| given.field().filter(|_| given.aliases().next().is_none());
    let given = given.iter().filter(|given| given.is_redacted);
    let mut names =
        Vec::from_iter(given.map(|given| name_of(given).unwrap_or_else(|| "..".into())));
    names.extend(reply.filter(|reply| reply.is_redacted).map(|_| "#reply".to_owned()));
    (!names.is_empty()).then(|| quote!(const REDACTED: &'static [&'static str] = &[#(#names),*];))
}

fn public_parameters(method: &Function) -> TokenStream {
    let is_private = match &method.visibility {
        Visibility::Public(_) => false,
        Visibility::Restricted(within) => within.path.is_ident("self"),
        Visibility::Inherited => true,
    };
    if !method.is_exposed && (is_private || method.log_entry.is_some()) {
        return quote!(None);
    }
    let parameters = method.parameters.iter().map(|parameter| {
        let name = parameter.field().unwrap_or_else(|| "..".to_owned());
        let ty = parameter.ty.to_token_stream().to_string().replace(' ', "").replace(',', ", ");
        quote!((#name, #ty))
    });
    quote!(Some(&[#(#parameters),*]))
}

fn handle_method(Actor { flavor, ty, .. }: &Actor, method: &Function) -> TokenStream {
    let Function { name, visibility, docs, cfgs, output, .. } = method;
    let (parameters, filled) = split_parameters(method);
    let names = parameters.iter().map(|parameter| &parameter.name);
    let none = parameters.is_empty().then(|| quote!(none: ::ordu::internal::NoArguments {}));
    let ignorable = ignorable_value(method).map(|value| quote!(, __ignorable: #value));
    let parameters = parameters.iter().map(|Parameter { name, ty, .. }| quote!(#name: #ty));
    let message = message_name(method);
    let reply = reply_type(method);
    let (call, begin) = match (flavor, &method.log_entry) {
        _ if matches!(method.role, Role::Job(_)) => {
            let outcome = quote_spanned! {output.span()=>
                <#output as ::ordu::internal::manual::JobOutput>::Outcome
            };
            (quote!(::ordu::operations::JobCall<#ty, #outcome>), quote!(job))
        }
        _ if filled.is_some() => {
            let value = filled.map(|parameter| &parameter.ty);
            (quote!(::ordu::operations::ReplyTo<#ty, #value>), quote!(reply_to))
        }
        (Flavor::Child, _) => (quote!(::ordu::Call<#reply>), quote!(call)),
        (Flavor::Entity, None) => (quote!(::ordu::EntityCall<#ty, #reply>), quote!(call)),
        (Flavor::Entity, Some(entry)) => (quote!(::ordu::LogSubscriber<#entry>), quote!(subscribe)),
    };
    let bounds = data_bounds(method);
    quote! {
        #(#docs)*
        #(#cfgs)*
        #visibility fn #name(&self, #(#parameters),*) -> #call #bounds {
            self.0.#begin(#message { #(#names),* #none #ignorable })
        }
    }
}
