//! The attribute `#[ordu::ordered_key]`. It is no derive, because it must see the other derives.
//!
//! Serde derives the parts of the key for a private copy of the type, in which each field is
//! written as a key. So the type's own serde options cannot disturb the order.

use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::punctuated::Punctuated;
use syn::{Attribute, Data, DeriveInput, Error, Fields, Meta, Result, Token, parse_quote};

/// The options of serde that the copy keeps. They only name the parts.
const NAMING_OPTIONS: [&str; 4] = ["alias", "rename", "rename_all", "rename_all_fields"];

pub(crate) fn expand(options: &TokenStream, input: &DeriveInput) -> Result<TokenStream> {
    if !options.is_empty() {
        return Err(Error::new_spanned(options, "`#[ordu::ordered_key]` has no options"));
    }
    let name = &input.ident;
    if !arguments(&input.attrs, "derive")?.iter().any(|derive| is_named(derive, "PartialOrd")) {
        let advice = "derive `PartialOrd` below `#[ordu::ordered_key]`, because a map cannot \
                      follow an implementation of your own";
        return Err(Error::new_spanned(name, advice));
    }
    let mut copy = input.clone();
    copy.ident = format_ident!("__Parts");
    keep_names(&mut copy.attrs)?;
    for field in fields(&mut copy.data, input)?.into_iter().flatten() {
        keep_names(&mut field.attrs)?;
        field.attrs.push(parse_quote! {
            #[serde(serialize_with = "__Key::serialize_key", deserialize_with = "__Key::deserialize_key")]
        });
        let ty = &field.ty;
        copy.generics.make_where_clause().predicates.push(parse_quote!(#ty: __Key));
    }
    let remote = name.to_string();
    let (parameters, arguments, bounds) = copy.generics.split_for_impl();
    Ok(quote! {
        #[allow(dead_code, unused_qualifications, clippy::all, clippy::use_self)]
        const _: () = {
            use ::core::result::Result as __Result;
            use ::ordu::collections::OrderedKey as __Key;
            use ::ordu::internal::serde as __serde;

            #[derive(__serde::Serialize, __serde::Deserialize)]
            #[serde(remote = #remote, crate = "__serde", bound = "")]
            #copy

            impl #parameters __Key for #name #arguments #bounds {
                fn serialize_key<__S: __serde::Serializer>(
                    &self,
                    to: __S,
                ) -> __Result<__S::Ok, __S::Error> {
                    __Parts::serialize(self, to)
                }

                fn deserialize_key<'de, __D: __serde::Deserializer<'de>>(
                    from: __D,
                ) -> __Result<Self, __D::Error> {
                    __Parts::deserialize(from)
                }
            }
        };
    })
}

/// Returns the fields of a struct, or those of each variant.
fn fields<'a>(data: &'a mut Data, input: &DeriveInput) -> Result<Vec<&'a mut Fields>> {
    let variants = match data {
        Data::Struct(data) => return Ok(vec![&mut data.fields]),
        Data::Enum(data) => &mut data.variants,
        Data::Union(_) => return Err(Error::new_spanned(input, "use a struct or an enum")),
    };
    let mut all = Vec::new();
    for variant in variants {
        keep_names(&mut variant.attrs)?;
        if let Some((_, discriminant)) = &variant.discriminant {
            let advice = "a map sorts variants in the order of their declaration; remove this";
            return Err(Error::new_spanned(discriminant, advice));
        }
        all.push(&mut variant.fields);
    }
    Ok(all)
}

/// Removes all `attributes` but `cfg`, and those that name the part.
fn keep_names(attributes: &mut Vec<Attribute>) -> Result<()> {
    let mut options = arguments(attributes, "serde")?;
    options.retain(|option| NAMING_OPTIONS.iter().any(|name| is_named(option, name)));
    attributes.retain(|attribute| attribute.path().is_ident("cfg"));
    attributes.push(parse_quote!(#[serde(#(#options),*)]));
    Ok(())
}

/// Returns what stands in the parentheses of all attributes with this `name`.
fn arguments(attributes: &[Attribute], name: &str) -> Result<Vec<Meta>> {
    let mut all = Vec::new();
    let mut unread = Vec::from_iter(attributes.iter().map(|attribute| attribute.meta.clone()));
    while let Some(meta) = unread.pop() {
        let inner = || {
            meta.require_list()?.parse_args_with(Punctuated::<Meta, Token![,]>::parse_terminated)
        };
        if is_named(&meta, name) {
            all.extend(inner()?);
        } else if is_named(&meta, "cfg_attr") {
            unread.extend(inner()?.into_iter().skip(1));
        }
    }
    Ok(all)
}

fn is_named(meta: &Meta, name: &str) -> bool {
    meta.path().segments.last().is_some_and(|last| last.ident == name)
}
