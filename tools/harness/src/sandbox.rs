//! A machine that refuses io_uring, as containers do.

use std::io;

use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};

/// Makes the system call with this number fail with `errno`, for the calling thread and for all threads and processes
/// that it starts from now on.
pub fn refuse(call: i64, errno: i32) -> io::Result<()> {
    let install = || -> Result<(), seccompiler::Error> {
        let refused = SeccompAction::Errno(errno.cast_unsigned());
        let machine = std::env::consts::ARCH.try_into()?;
        let filter = SeccompFilter::new(
            [(call, vec![])].into(),
            SeccompAction::Allow,
            refused,
            machine,
        )?;
        seccompiler::apply_filter(&BpfProgram::try_from(filter)?)
    };
    install().map_err(io::Error::other)
}
