//! The derive `Merge`.

use proc_macro2::TokenStream;
use quote::{ToTokens, format_ident, quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{Data, DeriveInput, Error, Field, Generics, Ident, Member, Result, Type, parse_quote};

pub(crate) fn derive(input: &DeriveInput) -> Result<TokenStream> {
    let Data::Struct(data) = &input.data else {
        let advice = "only a struct can derive `Merge`; to keep the latest value of an enum, put \
                      it into an `ordu::merge::Register`";
        return Err(Error::new_spanned(&input.ident, advice));
    };
    let mut merged = Vec::new();
    for (member, field) in data.fields.members().zip(&data.fields) {
        if !is_fixed(field)? {
            merged.push((member, &field.ty));
        }
    }
    let merge = merge_impl(input, &merged);
    let map_value = (merged.len() == data.fields.len()).then(|| map_value_impl(input, &merged));
    Ok(quote!(#merge #map_value))
}

fn is_fixed(field: &Field) -> Result<bool> {
    let mut is_fixed = false;
    for attribute in field.attrs.iter().filter(|attribute| attribute.path().is_ident("merge")) {
        attribute.parse_nested_meta(|option| {
            is_fixed = option.path.is_ident("fixed");
            if is_fixed { Ok(()) } else { Err(option.error("the only option is `fixed`")) }
        })?;
    }
    Ok(is_fixed)
}

fn merge_impl(input: &DeriveInput, fields: &[(Member, &Type)]) -> TokenStream {
    let name = &input.ident;
    let mut generics = input.generics.clone();
    // Without parameters, the error of a field points at that field.
    if !generics.params.is_empty() {
        add_bounds(&mut generics, name, fields, &quote!(::ordu::Merge));
    }
    let (parameters, arguments, bounds) = generics.split_for_impl();
    let merges = fields.iter().map(|(member, ty)| {
        let merge = quote_spanned!(ty.span()=> <#ty as ::ordu::Merge>::merge);
        quote!(#merge(&mut self.#member, other.#member);)
    });
    quote! {
        impl #parameters ::ordu::internal::merge::HasHistory for #name #arguments #bounds {}

        #[automatically_derived]
        impl #parameters ::ordu::Merge for #name #arguments #bounds {
            #[allow(unused_variables)]
            fn merge(&mut self, other: Self) {
                #(#merges)*
            }
        }
    }
}

fn map_value_impl(input: &DeriveInput, fields: &[(Member, &Type)]) -> TokenStream {
    let name = &input.ident;
    let map_value = quote!(::ordu::merge::MapValue);
    let mut generics = input.generics.clone();
    add_bounds(&mut generics, name, fields, &map_value);
    let serialize = parse_quote!(for<'any> Self: ::ordu::internal::serde::Serialize);
    generics.make_where_clause().predicates.push(serialize);
    let (parameters, arguments, bounds) = generics.split_for_impl();
    let members = Vec::from_iter(fields.iter().map(|(member, _)| member));
    let names = members.iter().map(|member| member.to_token_stream().to_string());
    let others = Vec::from_iter((0..fields.len()).map(|at| format_ident!("other_{at}")));
    quote! {
        #[automatically_derived]
        #[allow(unused_variables)]
        impl #parameters #map_value for #name #arguments #bounds {
            fn place(&mut self, placement: ::ordu::internal::merge::Placement) {
                #(#map_value::place(&mut self.#members, placement.within(#names));)*
            }

            fn join(
                &mut self,
                other: ::core::option::Option<Self>,
                sides: ::ordu::internal::merge::Sides<'_>,
            ) {
                use ::core::option::Option::{None, Some};
                if let Some(Self { #(#members: #others),* }) = other {
                    #(#map_value::join(&mut self.#members, Some(#others), sides);)*
                } else {
                    #(#map_value::join(&mut self.#members, None, sides);)*
                }
            }

            fn is_blank(&self) -> bool {
                true #(&& #map_value::is_blank(&self.#members))*
            }
        }
    }
}

/// `for<'any>` makes the implementation conditional, where a plain bound would be an error. A field
/// that contains the struct `name` itself gets no bound, because that would never resolve.
fn add_bounds(
    generics: &mut Generics,
    name: &Ident,
    fields: &[(Member, &Type)],
    bound: &TokenStream,
) {
    for (_, ty) in fields {
        let mut tokens = ty.to_token_stream().into_iter().map(|token| token.to_string());
        if !tokens.any(|token| *name == token || token == "Self") {
            generics.make_where_clause().predicates.push(parse_quote!(for<'any> #ty: #bound));
        }
    }
}
