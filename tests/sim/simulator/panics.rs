//! Records panics in the members' tasks, so that they fail the run. In the simulation a panic ends only its own task,
//! whereas the real daemon would exit.

use std::cell::RefCell;
use std::sync::Once;

thread_local! {
    static FIRST: RefCell<Option<String>> = const { RefCell::new(None) };
}

static HOOK: Once = Once::new();

/// Installs the panic hook if necessary, and forgets any earlier panic.
pub fn clear() {
    HOOK.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let simulated = vipd_runtime::simulated::SimulatedHost::current().is_some();
            if simulated {
                FIRST.with_borrow_mut(|first| {
                    first.get_or_insert_with(|| info.to_string());
                });
            } else {
                usual(info);
            }
        }));
    });
    FIRST.set(None);
}

/// Returns the first panic since [`clear`].
pub fn take() -> Option<String> {
    FIRST.take()
}
