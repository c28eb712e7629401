//! The attribute `#[ordu::ordered_key]`. It is no derive, because it must see the other derives.

use proc_macro2::TokenStream;
use quote::quote;
use syn::punctuated::Punctuated;
use syn::{Attribute, Data, DeriveInput, Error, Field, Meta, Result, Token, parse_quote};

/// The options of serde that leave the order of the serialized parts alone. Even `transparent`
/// does not, because it would hide a `Reverse`.
const HARMLESS_OPTIONS: [&str; 8] = [
    "alias",
    "bound",
    "crate",
    "default",
    "deny_unknown_fields",
    "rename",
    "rename_all",
    "rename_all_fields",
];

pub(crate) fn expand(options: &TokenStream, input: &DeriveInput) -> Result<TokenStream> {
    if !options.is_empty() {
        return Err(Error::new_spanned(options, "`#[ordu::ordered_key]` has no options"));
    }
    let name = &input.ident;
    let derives = arguments(&input.attrs, "derive")?;
    for needed in ["PartialOrd", "Serialize", "Deserialize"] {
        if !derives.iter().any(|derive| is_named(derive, needed)) {
            let advice = format!(
                "derive `{needed}` below `#[ordu::ordered_key]`, because a map cannot follow an \
                 implementation of your own"
            );
            return Err(Error::new_spanned(name, advice));
        }
    }
    check_serde(&input.attrs)?;
    let mut generics = input.generics.clone();
    for Field { attrs, ty, .. } in fields(input)? {
        check_serde(attrs)?;
        generics
            .make_where_clause()
            .predicates
            .push(parse_quote!(#ty: ::ordu::collections::OrderedKey));
    }
    let (parameters, arguments, bounds) = generics.split_for_impl();
    Ok(quote!(impl #parameters ::ordu::collections::OrderedKey for #name #arguments #bounds {}))
}

fn fields(input: &DeriveInput) -> Result<Vec<&Field>> {
    let variants = match &input.data {
        Data::Struct(data) => return Ok(data.fields.iter().collect()),
        Data::Enum(data) => &data.variants,
        Data::Union(_) => return Err(Error::new_spanned(input, "use a struct or an enum")),
    };
    for variant in variants {
        check_serde(&variant.attrs)?;
        if let Some((_, discriminant)) = &variant.discriminant {
            let advice = "a map sorts variants in the order of their declaration; remove this";
            return Err(Error::new_spanned(discriminant, advice));
        }
    }
    Ok(variants.iter().flat_map(|variant| &variant.fields).collect())
}

fn check_serde(attributes: &[Attribute]) -> Result<()> {
    for option in arguments(attributes, "serde")? {
        if !HARMLESS_OPTIONS.iter().any(|name| is_named(&option, name)) {
            let advice = "this option can change the order of the stored keys; remove it";
            return Err(Error::new_spanned(option, advice));
        }
    }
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
