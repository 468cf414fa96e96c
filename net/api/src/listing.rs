//! Responses that contain a list, and the parameters that select a page of it.

use serde::{Deserialize, Deserializer};

use crate::parameter::{Query, integer};
#[cfg(feature = "openapi")]
use crate::schema::PageSize;
use crate::verbatim::Verbatim;

/// Default number of entries per page of a listing.
pub const PAGE_SIZE_DEFAULT: usize = 1_000;

/// Maximum number of entries per page of a listing.
pub const PAGE_SIZE_MAX: usize = 10_000;

/// Declares a query with the pagination parameters, after any optional filters.
macro_rules! page {
    ($(#[$description:meta])* $name:ident { $($(#[$meaning:meta])* $filter:ident),* }) => {
        $(#[$description])*
        #[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
        #[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
        #[serde(default, deny_unknown_fields)]
        pub struct $name {
            $($(#[$meaning])* pub $filter: Option<String>,)*
            /// The page starts after this name: the `next_page_token` of the previous page.
            #[serde(rename = "page_token")]
            pub after: Option<String>,
            /// Maximum number of entries per page.
            #[serde(rename = "page_size", deserialize_with = "page_size")]
            #[cfg_attr(feature = "openapi", param(inline, value_type = PageSize))]
            pub size: usize,
        }

        impl Default for $name {
            fn default() -> Self {
                Self {
                    $($filter: None,)*
                    after: None,
                    size: PAGE_SIZE_DEFAULT,
                }
            }
        }

        impl Query for $name {
            fn page_size(&self) -> Option<usize> {
                Some(self.size)
            }
        }
    };
}

page! {
    /// Pagination parameters: `?page_size=N&page_token=NAME`. Entries are sorted by name, and the token
    /// is the last name on the previous page.
    Page {}
}

page! {
    /// Like [`Page`], for the topics or groups of a tenant.
    TenantPage {
        /// By default the caller's tenant. Only operators and monitors may name another one.
        tenant
    }
}

fn page_size<'de, D: Deserializer<'de>>(value: D) -> Result<usize, D::Error> {
    integer(value, "page_size", 1, PAGE_SIZE_MAX)
}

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
