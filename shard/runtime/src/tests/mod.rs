//! Tests of the runtime with real files, sockets and threads.
#![allow(clippy::unwrap_used, clippy::panic, clippy::duplicate_mod)]

use std::marker::PhantomData;

use crate::reactor::Reactor;
use crate::ring::Operation;
use crate::timers::Sleep;

/// Instantiates all tests for one backend.
macro_rules! suite {
    ($name:ident, $backend:ident) => {
        #[path = "."]
        mod $name {
            mod disk;
            mod network;
            mod readiness;
            mod threads;
            mod tls;

            use super::pattern;
            use crate::{CoreOptions, IoBackend, run_core};

            const BACKEND: IoBackend = IoBackend::$backend;

            fn core_options() -> CoreOptions {
                CoreOptions {
                    io_memory_bytes: 1 << 20,
                    ring_depth: 64,
                    io_backend: BACKEND,
                    ..CoreOptions::default()
                }
            }

            /// Runs `main` on a new core.
            fn on_a_core<F, T>(main: impl FnOnce() -> F + Send + 'static) -> T
            where
                F: Future<Output = T> + 'static,
                T: Send + 'static,
            {
                run_core(core_options(), main).unwrap().join().unwrap()
            }
        }
    };
}

suite!(on_io_uring, IoUring);
suite!(on_epoll, Epoll);

#[test]
fn handles_into_thread_local_tables_are_not_send() {
    // The inherent function takes precedence over the trait's, but exists only for `Send` types.
    struct Probe<T>(PhantomData<T>);
    impl<T: Send> Probe<T> {
        fn is_send() -> bool {
            true
        }
    }
    trait Fallback {
        fn is_send() -> bool {
            false
        }
    }
    impl<T> Fallback for Probe<T> {}

    assert!(Probe::<usize>::is_send());
    assert!(!Probe::<Operation>::is_send());
    assert!(!Probe::<Sleep>::is_send());
    assert!(!Probe::<Reactor>::is_send());
}

fn pattern(length: usize) -> Vec<u8> {
    (0..length).map(|index| (index * 31 % 251) as u8).collect()
}
