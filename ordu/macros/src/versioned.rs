//! The derive `Versioned`.
//!
//! Serde derives the plain encoding for a private copy of the type, as for a type of another crate.
//! The type itself gets no function that could write a value without its version.

use proc_macro2::{TokenStream, TokenTree};
use quote::{format_ident, quote, quote_spanned};
use syn::visit_mut::VisitMut;
use syn::{Attribute, Data, DeriveInput, Error, Fields, Meta, Result, Type, parse_quote};

use crate::parse::ReplaceSelf;
use crate::versions::Versions;

pub(crate) fn derive(input: &DeriveInput) -> Result<TokenStream> {
    let versions = options(input)?;
    check_shape(input)?;
    let name = &input.ident;
    let text = name.to_string();
    let copy = plain_copy(input);
    let constant = versions.expand(&quote!(#name));
    let checks = check_earlier_types(input, &versions);
    let serialize = match versions.conversions() {
        0 => quote!(serialize_current),
        _ => quote!(serialize_compatible),
    };
    Ok(quote! {
        #[allow(dead_code, unused_qualifications, clippy::all, clippy::use_self)]
        const _: () = {
            use ::core::result::Result as __Result;
            use ::ordu::internal::serde as __serde;

            #copy
            #checks

            impl ::ordu::internal::manual::Versioned for #name {
                const NAME: &'static str = #text;
                const VERSIONS: ::ordu::internal::manual::Versions<Self> = #constant;

                fn serialize_plain<S: __serde::Serializer>(
                    &self,
                    to: S,
                ) -> __Result<S::Ok, S::Error> {
                    __Plain::serialize(self, to)
                }

                fn deserialize_plain<'de, D: __serde::Deserializer<'de>>(
                    from: D,
                ) -> __Result<Self, D::Error> {
                    __Plain::deserialize(from)
                }
            }

            impl __serde::Serialize for #name {
                fn serialize<S: __serde::Serializer>(&self, to: S) -> __Result<S::Ok, S::Error> {
                    ::ordu::internal::manual::Versioned::#serialize(self, to)
                }
            }

            impl<'de> __serde::Deserialize<'de> for #name {
                fn deserialize<D: __serde::Deserializer<'de>>(from: D) -> __Result<Self, D::Error> {
                    ::ordu::internal::manual::Versioned::deserialize_versioned(from)
                }
            }
        };
    })
}

fn options(input: &DeriveInput) -> Result<Versions> {
    let mut versions = Versions::default();
    for attribute in input.attrs.iter().filter(|attribute| attribute.path().is_ident("ordu")) {
        attribute.parse_nested_meta(|meta| {
            if versions.parse_option(&meta)? {
                return Ok(());
            }
            Err(meta.error("use `version`, `oldest` or `removed`"))
        })?;
    }
    versions.check()?;
    Ok(versions)
}

fn check_shape(input: &DeriveInput) -> Result<()> {
    if !input.generics.params.is_empty() {
        let advice =
            "a version is one type: remove the parameters, or wrap each instance in a type";
        return Err(Error::new_spanned(&input.generics, advice));
    }
    let is_newtype = match &input.data {
        Data::Struct(data) => matches!(data.fields, Fields::Unnamed(_)) && data.fields.len() == 1,
        Data::Enum(_) | Data::Union(_) => false,
    };
    // The version of the inner value would look like that of the outer one.
    if is_newtype || ["transparent", "untagged"].iter().any(|name| has_serde_option(input, name)) {
        let advice = "this type is encoded like its content; use named fields, or a tagged enum";
        return Err(Error::new_spanned(&input.ident, advice));
    }
    Ok(())
}

/// An earlier type receives its bytes without their version, and would take them for version 1.
fn check_earlier_types(input: &DeriveInput, versions: &Versions) -> TokenStream {
    let name = &input.ident;
    let mut ty = quote!(#name);
    let checks = (0..versions.conversions()).map(|_| {
        ty = quote_spanned!(name.span()=> <#ty as ::ordu::Upgrade>::Previous);
        quote_spanned! {name.span()=>
            const _: () = {
                #[allow(unused_imports)]
                use ::ordu::internal::Unversioned as _;
                assert!(
                    <::ordu::internal::VersionOf<#ty>>::NUMBER == 1,
                    "remove `version` from the earlier types; only the latest type has the number"
                );
            };
        }
    });
    checks.collect()
}

fn plain_copy(input: &DeriveInput) -> TokenStream {
    let name = &input.ident;
    let text = name.to_string();
    let own: Type = parse_quote!(#name);
    let mut copy = input.clone();
    copy.ident = format_ident!("__Plain");
    ReplaceSelf(&own).visit_derive_input_mut(&mut copy);
    KeepSerde.visit_derive_input_mut(&mut copy);
    let rename = (!has_serde_option(input, "rename")).then(|| quote!(#[serde(rename = #text)]));
    let path = (!has_serde_option(input, "crate")).then(|| quote!(#[serde(crate = "__serde")]));
    quote! {
        #[derive(__serde::Serialize, __serde::Deserialize)]
        #[serde(remote = #text)]
        #rename
        #path
        #copy
    }
}

fn has_serde_option(input: &DeriveInput, option: &str) -> bool {
    let is_option = |token| matches!(token, TokenTree::Ident(name) if name == option);
    input.attrs.iter().any(|attribute| match &attribute.meta {
        Meta::List(list) if list.path.is_ident("serde") => {
            list.tokens.clone().into_iter().any(is_option)
        }
        Meta::List(_) | Meta::Path(_) | Meta::NameValue(_) => false,
    })
}

/// Removes the attributes of other derives.
struct KeepSerde;

impl VisitMut for KeepSerde {
    fn visit_attributes_mut(&mut self, attributes: &mut Vec<Attribute>) {
        attributes.retain(|attribute| attribute.path().is_ident("serde"));
    }
}
