//! Captures the panic of a simulated host, with its source location, as evidence of a violation.

use std::sync::{Mutex, PoisonError};

static LAST: Mutex<Option<String>> = Mutex::new(None);

/// Installs a panic hook that stores the first panic message instead of printing it.
pub fn install_hook() {
    std::panic::set_hook(Box::new(|panic| {
        let place = panic.location().map(ToString::to_string);
        let what = panic.payload_as_str().unwrap_or_default();
        let text = format!("{what} at {}", place.unwrap_or_default());
        let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
        match &*last {
            // A second panic can abort the process before the first one is reported.
            Some(first) => eprintln!("panic: {first}; then: {text}"),
            None => *last = Some(text),
        }
    }));
}

/// Takes the first panic message since the previous call.
pub(crate) fn take() -> Option<String> {
    LAST.lock().unwrap_or_else(PoisonError::into_inner).take()
}
