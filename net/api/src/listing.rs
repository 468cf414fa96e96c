//! Responses that contain a list.

use crate::verbatim::Verbatim;

/// A response with a list, which may be one page of a longer one.
pub trait Listing {
    /// An element of the list.
    type Item: Clone;

    /// The name of the list in JSON.
    const FIELD: &'static str;

    /// The elements in this response.
    fn items(&self) -> &[Self::Item];

    /// The query parameter `page_token` of the next page, or `None` on the last one.
    fn next_page_token(&self) -> Option<&str> {
        None
    }
}

impl<L: Listing> Verbatim<L> {
    /// The elements in this response, each with its JSON.
    pub fn verbatim_items(&self) -> Vec<Verbatim<L::Item>> {
        self.elements(L::FIELD, self.items())
    }
}

/// Implements [`Listing`], given the field with the list and, if there are pages, the field with the token.
macro_rules! listing {
    ($response:ty, $field:ident: $item:ty $(, $token:ident)?) => {
        impl $crate::listing::Listing for $response {
            type Item = $item;

            const FIELD: &'static str = stringify!($field);

            fn items(&self) -> &[$item] {
                &self.$field
            }

            $(fn next_page_token(&self) -> Option<&str> {
                self.$token.as_deref()
            })?
        }
    };
}
pub(crate) use listing;
