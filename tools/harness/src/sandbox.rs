//! A machine that refuses system calls, as containers and older kernels do.

use std::io;

use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule,
};

/// Makes the system call with this number fail with `errno`, for the calling thread and for all threads and processes
/// that it starts from now on.
pub fn refuse(call: i64, errno: i32) -> io::Result<()> {
    install(call, vec![], errno).map_err(io::Error::other)
}

/// Like [`refuse`], but only if the argument with this index has this value.
pub fn refuse_argument(call: i64, (index, value): (u8, u64), errno: i32) -> io::Result<()> {
    let rule = SeccompCondition::new(index, SeccompCmpArgLen::Dword, SeccompCmpOp::Eq, value)
        .and_then(|condition| SeccompRule::new(vec![condition]))
        .map_err(io::Error::other)?;
    install(call, vec![rule], errno).map_err(io::Error::other)
}

fn install(call: i64, rules: Vec<SeccompRule>, errno: i32) -> Result<(), seccompiler::Error> {
    let refused = SeccompAction::Errno(errno.cast_unsigned());
    let machine = std::env::consts::ARCH.try_into()?;
    let rules = [(call, rules)].into();
    let filter = SeccompFilter::new(rules, SeccompAction::Allow, refused, machine)?;
    seccompiler::apply_filter(&BpfProgram::try_from(filter)?)
}
