//! A timer with microsecond resolution. The tokio timer rounds up to milliseconds, which would
//! inflate the measured broker latency.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Instant;

use corelog_tools::Error;
use rustix::io::Errno;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

const NEVER: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 0,
};

/// A reusable timer backed by a `timerfd`.
#[derive(Debug)]
pub struct PreciseTimer {
    timer: AsyncFd<OwnedFd>,
}

impl PreciseTimer {
    /// Creates a timer on the current runtime.
    pub fn new() -> Result<Self, Error> {
        let to_error = |error: io::Error| Error::io("failed to create a timer", &error);
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)
            .map_err(|error| to_error(error.into()))?;
        // SAFETY: an `OwnedFd` stays open and refers to the same file until it is dropped, and the
        // `AsyncFd` takes ownership of it.
        #[allow(unsafe_code)]
        let timer = unsafe { AsyncFd::register_with_interest(timer, Interest::READABLE) };
        let timer = timer.map_err(|error| to_error(error.into()))?;
        Ok(Self { timer })
    }

    /// Waits until `deadline`.
    pub async fn sleep_until(&self, deadline: Instant) -> Result<(), Error> {
        let to_error = |error: io::Error| Error::io("failed to wait for a timer", &error);
        let remaining = deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            return Ok(());
        }
        let value = Timespec {
            tv_sec: i64::try_from(remaining.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: i64::from(remaining.subsec_nanos()),
        };
        let one_shot = Itimerspec {
            it_interval: NEVER,
            it_value: value,
        };
        timerfd_settime(self.timer.get_ref(), TimerfdTimerFlags::empty(), &one_shot)
            .map_err(|error| to_error(error.into()))?;
        loop {
            let mut ready = self.timer.readable().await.map_err(to_error)?;
            let mut expirations = [0_u8; 8];
            match rustix::io::read(self.timer.get_ref(), &mut expirations) {
                Ok(_) => return Ok(()),
                Err(Errno::AGAIN) => ready.clear_ready(),
                Err(Errno::INTR) => {}
                Err(error) => return Err(to_error(error.into())),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn timer_never_fires_early_and_is_reusable() {
        corelog_tools::block_on(async {
            let timer = PreciseTimer::new().unwrap();
            for micros in [0, 50, 3_000] {
                let deadline = Instant::now() + Duration::from_micros(micros);
                timer.sleep_until(deadline).await.unwrap();
                assert!(Instant::now() >= deadline);
            }
            Ok(())
        })
        .unwrap();
    }
}
