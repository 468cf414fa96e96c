//! Runs a test on both tokio and monoio.

use std::future::Future;

/// Runs `test` on a single-threaded monoio runtime.
pub fn on_monoio<F: Future>(test: F) -> F::Output {
    monoio::RuntimeBuilder::<monoio::IoUringDriver>::new()
        .enable_timer()
        .build()
        .unwrap()
        .block_on(test)
}

pub fn on_tokio<F: Future>(test: F) -> F::Output {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
        .block_on(test)
}

/// Generates a tokio test and a monoio test from one generic function. The argument is evaluated
/// separately for each.
macro_rules! on_both_runtimes {
    ($(#[$attribute:meta])* $name:ident($($argument:expr)?)) => {
        mod $name {
            use corelog_client::{monoio::Monoio, tokio::Tokio};

            #[test]
            $(#[$attribute])*
            fn on_tokio() {
                crate::runtimes::on_tokio(super::$name::<Tokio>($($argument)?));
            }

            #[test]
            $(#[$attribute])*
            fn on_monoio() {
                crate::runtimes::on_monoio(super::$name::<Monoio>($($argument)?));
            }
        }
    };
}
pub(crate) use on_both_runtimes;
