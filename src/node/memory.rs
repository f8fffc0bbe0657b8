//! Keeps this process's memory out of swap and core dumps.

use std::io;

use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{DumpableBehavior, Resource, Rlimit, getrlimit, set_dumpable_behavior, setrlimit};

/// Locks this process's memory into RAM, because paging it back in would delay a failover by milliseconds. Pages are
/// locked on first access, so locking does not increase memory use. Does nothing unless the limit on locked memory is
/// infinite (`LimitMEMLOCK=infinity`), because allocations beyond a finite limit would fail.
pub fn lock_memory() -> io::Result<()> {
    if getrlimit(Resource::Memlock).current.is_some() {
        return Ok(());
    }
    Ok(mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT)?)
}

/// Disables core dumps, because this process's memory contains the private key and the AWS credentials. `RLIMIT_CORE`
/// alone is not enough: the kernel ignores that limit when it pipes core dumps to a program (core(5)). We therefore
/// mark the process as not dumpable too. This also prevents other processes of the same user from reading our memory
/// (ptrace(2)).
pub fn disable_core_dumps() -> io::Result<()> {
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    // Skip setrlimit(2) if the limit is already 0. vipd's unit sets LimitCORE=0, and its system call filter forbids the
    // call.
    let none = Rlimit { current: Some(0), maximum: Some(0) };
    if getrlimit(Resource::Core) == none { Ok(()) } else { Ok(setrlimit(Resource::Core, none)?) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn core_dumps_can_be_disabled() {
        disable_core_dumps().unwrap();
        let behavior = rustix::process::dumpable_behavior().unwrap();
        assert_eq!(behavior, DumpableBehavior::NotDumpable);
        assert_eq!(getrlimit(Resource::Core), Rlimit { current: Some(0), maximum: Some(0) });
        // The call must also succeed if the limit is already set, as it is under vipd's unit.
        disable_core_dumps().unwrap();
    }
}
