//! The options `version`, `oldest` and `removed`, which the attributes and the derive share.

use proc_macro2::TokenStream;
use quote::{ToTokens, quote, quote_spanned};
use syn::meta::ParseNestedMeta;
use syn::parse::Parse;
use syn::{Error, LitInt, LitStr, Result, Token, bracketed};

/// Limits the generated code, which grows with the square of this number.
const CONVERSIONS_MAX: u32 = 64;

#[derive(Default)]
pub(crate) struct Versions {
    version: Option<Number>,
    oldest: Option<Number>,
    removed: Vec<LitStr>,
}

struct Number {
    value: u32,
    literal: LitInt,
}

impl Number {
    fn parse(meta: &ParseNestedMeta<'_>) -> Result<Self> {
        let literal: LitInt = meta.value()?.parse()?;
        match literal.base10_parse()? {
            0 => Err(Error::new_spanned(literal, "the first version is 1")),
            value => Ok(Self { value, literal }),
        }
    }
}

impl Versions {
    /// Returns `false` for another option.
    pub(crate) fn parse_option(&mut self, meta: &ParseNestedMeta<'_>) -> Result<bool> {
        match meta.path.require_ident()?.to_string().as_str() {
            "version" => self.version = Some(Number::parse(meta)?),
            "oldest" => self.oldest = Some(Number::parse(meta)?),
            "removed" => self.removed.extend(parse_paths(meta)?),
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Refuses numbers that do not fit together.
    pub(crate) fn check(&self) -> Result<()> {
        if let Some(oldest) = self.oldest.as_ref().filter(|oldest| self.current() < oldest.value) {
            return Err(Error::new_spanned(&oldest.literal, "`oldest` can be at most `version`"));
        }
        if let Some(version) =
            self.version.as_ref().filter(|_| CONVERSIONS_MAX < self.conversions())
        {
            let advice = format!("a type reads {CONVERSIONS_MAX} earlier versions; raise `oldest`");
            return Err(Error::new_spanned(&version.literal, advice));
        }
        Ok(())
    }

    /// Returns the first option that has a meaning only for a stored value.
    pub(crate) fn option_of_state(&self) -> Option<TokenStream> {
        let oldest = self.oldest.as_ref().map(|oldest| oldest.literal.to_token_stream());
        oldest.or_else(|| self.removed.first().map(ToTokens::to_token_stream))
    }

    pub(crate) fn current(&self) -> u32 {
        self.version.as_ref().map_or(1, |version| version.value)
    }

    fn oldest(&self) -> u32 {
        self.oldest.as_ref().map_or(1, |oldest| oldest.value)
    }

    pub(crate) fn conversions(&self) -> u32 {
        self.current() - self.oldest()
    }

    /// Returns a constant of the type `ordu::internal::manual::Versions<ty>`.
    pub(crate) fn expand(&self, ty: &TokenStream) -> TokenStream {
        let oldest = self.oldest();
        let removed = &self.removed;
        let Some(version) = self.version.as_ref().filter(|_| 0 < self.conversions()) else {
            return quote! {
                ::ordu::internal::manual::Versions::only(#oldest).with_removed(&[#(#removed),*])
            };
        };
        // A missing conversion shows at the number.
        let span = version.literal.span();
        let conversions = (1..=self.conversions()).rev().map(|steps| {
            let mut value = quote_spanned!(span=> stored.decode()?);
            for _ in 0..steps {
                value = quote_spanned!(span=> ::ordu::Upgrade::upgrade(#value));
            }
            quote_spanned!(span=> |stored| ::core::result::Result::Ok(#value))
        });
        quote_spanned! {span=>
            ::ordu::internal::manual::Versions::<#ty>::since(#oldest, &[#(#conversions),*])
                .with_removed(&[#(#removed),*])
        }
    }
}

/// Reads the value of an option such as `removed = ["token", "lines.note"]`.
pub(crate) fn parse_paths(meta: &ParseNestedMeta<'_>) -> Result<Vec<LitStr>> {
    let paths;
    let list = meta.value()?;
    bracketed!(paths in list);
    let paths = paths.parse_terminated(<LitStr as Parse>::parse, Token![,])?;
    paths.into_iter().map(checked_path).collect()
}

fn checked_path(path: LitStr) -> Result<LitStr> {
    let text = path.value();
    if text.split('.').any(str::is_empty) || text.rsplit('.').next() == Some("*") {
        let advice = "write the path to a field, such as \"token\" or \"users.*.token\"";
        return Err(Error::new_spanned(path, advice));
    }
    Ok(path)
}
